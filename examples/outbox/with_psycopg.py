import os

import psycopg
from wrs_client import outbox_cancel_group, outbox_row

INSERT = "INSERT INTO wrs.outbox (channel, data, options) VALUES (%s, %s, %s)"

with psycopg.connect(os.environ["DATABASE_URL"]) as db, db.transaction():
    db.execute(INSERT, outbox_row("room:order-7", {"status": "accepted"}, name="status"))
    db.execute(INSERT, outbox_cancel_group("jobs:deadline", "order-7"))
    db.execute(INSERT, outbox_row("jobs:deadline", {"order": 7}, group="order-7", delay="30m"))
