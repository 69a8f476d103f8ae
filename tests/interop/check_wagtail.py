"""Edits an unmodified Wagtail site on PostgreSQL, and compares the indexes that its tasks build with those under django-tasks-db.

WRS_TEST_PYTHON is an interpreter that has those packages. pytest collects this file only by name: `.ci/run tools wagtail`.
"""

import json
import os
import subprocess
from contextlib import ExitStack

import psycopg
from postgres import Postgres
from processes import PATIENCE, Process, eventually
from wrs_client.testing import Server

PYTHON = os.environ["WRS_TEST_PYTHON"]
PAGES = 6
SETTINGS = """
import json, os
from .dev import *

INSTALLED_APPS += ["django.contrib.postgres", "django_tasks_db", "wrs_client.django"]
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "USER": "test", "ATOMIC_REQUESTS": True, **json.loads(os.environ["DATABASE"])}}
TASKS = {"default": json.loads(os.environ["BACKEND"])}
"""
MODEL = """
from wagtail.fields import RichTextField
from wagtail.search import index

class Article(Page):
    body = RichTextField()
    content_panels = Page.content_panels + ["body"]
    search_fields = Page.search_fields + [index.SearchField("body")]
"""
LOG_IN = """
import json, os, time
from django.contrib.auth.models import User
from django.test import Client
from home.models import Article, HomePage
from wagtail.signals import page_published

client, home = Client(), HomePage.objects.get()
client.force_login(User.objects.get_or_create(username="editor", is_superuser=True)[0])

def post(path, **form):
    assert client.post(f"/admin/{path}", form).status_code == 302, path
"""
# Each page is published, and then gets a draft with another text and another link.
EDIT = LOG_IN + """
def save(path, number, word, target, **action):
    link = {"type": "LINK", "mutability": "MUTABLE", "data": {"id": target, "url": "/"}}
    block = {"key": "a", "type": "unstyled", "depth": 0, "text": word, "inlineStyleRanges": [], "entityRanges": [{"offset": 0, "length": 3, "key": 0}]}
    post(path, title=f"{word} {number}", slug=f"page-{number}", body=json.dumps({"blocks": [block], "entityMap": {"0": link}}), **action)

for number in range(int(os.environ["PAGES"])):
    save(f"pages/add/home/article/{home.pk}/", number, "walrus", home.pk, **{"action-publish": "1"})
ids = list(Article.objects.order_by("pk").values_list("pk", flat=True))
for number, pk in enumerate(ids):
    save(f"pages/{pk}/edit/", number, "pelican", ids[number - 1])
"""
PUBLISH_IN_BULK = LOG_IN + """
# A slow request gives the workers time to overtake its commit, even on a busy machine.
page_published.connect(lambda **_: time.sleep(0.5), weak=False)
post("bulk/wagtailcore/page/publish/?" + "&".join(f"id={page.pk}" for page in Article.objects.all()))
"""
REPORT = """
import json
from django.db import connection
from home.models import Article
from wagtail.models import ReferenceIndex

with connection.cursor() as cursor:
    cursor.execute("SELECT content_type_id, object_id, title::text, body::text, autocomplete::text FROM wagtailsearch_indexentry ORDER BY 1, 2")
    entries = cursor.fetchall()
references = sorted(ReferenceIndex.objects.filter(content_type__model="article").values_list("object_id", "to_object_id", "model_path"))
print(json.dumps({"found": [len(Article.objects.search(word)) for word in ("walrus", "pelican")], "entries": entries, "references": references}))
"""


def test_the_indexes_equal_those_under_django_tasks_db(stack, tmp_path):
    postgres, server = Postgres(stack), stack.enter_context(Server())
    host = psycopg.conninfo.conninfo_to_dict(postgres.url)["host"]
    subprocess.run([PYTHON, "-c", "from wagtail.bin.wagtail import main; main()", "start", "cms", tmp_path], check=True, timeout=PATIENCE)
    (tmp_path / "cms/settings/test.py").write_text(SETTINGS)
    with (tmp_path / "home/models.py").open("a") as file:
        file.write(MODEL)

    def manage(stack, database, backend, *arguments):
        variables = {"DATABASE": json.dumps({"NAME": database, "HOST": host}), "BACKEND": json.dumps(backend), "PAGES": str(PAGES)}
        return Process(stack, [PYTHON, str(tmp_path / "manage.py"), *arguments], variables | {"DJANGO_SETTINGS_MODULE": "cms.settings.test"})

    def run(*arguments):
        with ExitStack() as command:
            program = manage(command, *arguments)
            status = program.process.wait(10 * PATIENCE)
        assert status == 0, "".join(program.lines)
        return program.lines

    oracle = ("oracle", {"BACKEND": "django_tasks_db.DatabaseBackend"})
    wrs = ("wrs", {"BACKEND": "wrs_client.django.Backend", "OPTIONS": {"URL": server.url, "TOKEN": server.api_token}})
    with psycopg.connect(postgres.url, autocommit=True) as connection:
        connection.execute("CREATE DATABASE oracle")
        run(*oracle, "makemigrations", "home")
        run(*oracle, "migrate")
        connection.execute("CREATE DATABASE wrs TEMPLATE oracle")

    for script in (EDIT, PUBLISH_IN_BULK):
        run(*oracle, "shell", "-c", script)
        run(*oracle, "db_worker", "--batch", "--no-reload", "--no-startup-delay")
    expected = json.loads(run(*oracle, "shell", "-c", REPORT)[-1])
    assert (expected["found"], len(expected["references"])) == ([0, PAGES], PAGES)

    def queue():
        return server.relay.request("GET", "/channels/jobs:default")["data"]

    manage(stack, *wrs, "wrs_worker", "--processes", "2")
    eventually(lambda: server.relay.request("GET", "/channels?queues=true")["data"], lambda: "The worker has not started.", 5 * PATIENCE)
    for script in (EDIT, PUBLISH_IN_BULK):
        run(*wrs, "shell", "-c", script)
        eventually(lambda: (totals := queue()["totals"])["succeeded"] == totals["added"], queue, 5 * PATIENCE)
    assert json.loads(run(*wrs, "shell", "-c", REPORT)[-1]) == expected
