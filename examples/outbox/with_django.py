import os

import django
from django.conf import settings
from django.db import models, transaction
from psycopg.conninfo import conninfo_to_dict
from wrs_client import outbox_cancel_group, outbox_row

# These lines stand in for your project's settings.
options = conninfo_to_dict(os.environ["DATABASE_URL"])
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}})
django.setup()


class Outbox(models.Model):
    channel = models.TextField()
    data = models.TextField()
    options = models.JSONField()

    class Meta:
        app_label = "shop"
        db_table = '"wrs"."outbox"'
        managed = False


def insert(row: tuple[str, str, str]) -> None:
    channel, data, options = row
    Outbox.objects.create(channel=channel, data=data, options=options)


with transaction.atomic():
    insert(outbox_row("room:order-7", {"status": "accepted"}, name="status"))
    insert(outbox_cancel_group("jobs:deadline", "order-7"))
    insert(outbox_row("jobs:deadline", {"order": 7}, group="order-7", delay="30m"))
