"""Follows docs/outbox.md, on a real PostgreSQL. Only its address, and the names and passwords of its roles, are put in."""

import json
import pathlib
import sys
from contextlib import ExitStack

from outbox_setup import PASSWORD, Database
from postgres import Postgres, program
from processes import ROOT
from reader import Reader


def follow_outbox(stack: ExitStack, reader: Reader) -> tuple[Database, str, str, str]:
    """Sets up the outbox. Returns its database, the guide's transactions with a bid and with commands, and its statements for refused rows."""
    db = Database(Postgres(stack, tcp=True), table="wrs.outbox")
    db.query(f"CREATE ROLE shop LOGIN PASSWORD '{PASSWORD}'; GRANT CREATE ON SCHEMA public TO shop")

    def local(code: str) -> str:
        return code.replace(":PASSWORD@localhost:5432/shop", f":{PASSWORD}@localhost:{db.postgres.port}/{db.name}").replace("'PASSWORD'", f"'{PASSWORD}'")

    with reader.follow("outbox") as guide:
        reader.run(f"export DATABASE_URL='{db.postgres.url}&dbname={db.name}'\n{guide.next('wrs outbox schema').replace('psql', program('psql'))}")
        db.query(local(guide.next("CREATE ROLE")))
        reader.run(local(guide.next("secrets/outbox")))
        setting = guide.next("outbox-file")
        reader.configure(lambda text: setting + text)
        statements = guide.next("COMMIT"), guide.next("cancel-group"), guide.next("SET error = NULL")
    # The backend is not the owner of the outbox.
    reader.run(f"export DATABASE_URL='{db.url().replace(db.role, 'shop', 1).replace('postgres:', 'postgresql:')}'")
    return db, *statements


def test_the_samples_publish_with_their_transactions(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    reader = Reader(stack, binary, tmp_path)
    db, bid, commands, retry = follow_outbox(stack, reader)
    assert "is usable" in reader.run("wrs check --config wrs.toml")
    db.query("SET ROLE shop; CREATE TABLE lots AS SELECT 7 AS id, 100 AS price")

    def deadlines_after(transaction: str) -> list[tuple[str, str, int]]:
        db.query(f"SET ROLE shop; {transaction}")
        db.wait_until_empty()
        return [(task["data"], task["group"], task["due"]) for task in reader.api("GET", "/channels/jobs:close/tasks?state=delayed")]

    [first], [second] = deadlines_after(bid), deadlines_after(bid)
    assert first[:2] == second[:2] == ('{"lot":7}', "7") and second[2] > first[2]
    reader.run(f"PYTHONPATH='{ROOT}/clients/python' '{sys.executable}' bid.py")
    db.wait_until_empty()
    bids = [(json.loads(each["data"])["price"], each.get("name"), each.get("user")) for each in reader.api("GET", "/channels/room:lot-7/messages")]
    assert bids == [(120, None, None), (120, None, None), (130, "bid", "ada")]
    assert db.query("SELECT price FROM lots") == [130]

    assert deadlines_after(commands) == []
    assert len(reader.api("GET", "/channels/room:lot-7/messages")) == len(bids)

    db.insert("room:lot-7", "corrected", name="not a name")
    db.wait_for("SELECT error IS NOT NULL FROM wrs.outbox", [True])
    assert db.query("UPDATE wrs.outbox SET options = '{}'; " + retry) == []
    db.wait_until_empty()
    assert reader.api("GET", "/channels/room:lot-7/messages")[-1]["data"] == "corrected"

    # JDBC passes a string as varchar, and ORMs read the id back.
    db.query("SET ROLE shop; INSERT INTO wrs.outbox (channel, data, options) VALUES ('room:lot-7', 'cast', '{}'::varchar::jsonb) RETURNING id")
    db.wait_until_empty()
    for statement in (
        "SELECT data FROM wrs.outbox",
        "UPDATE wrs.outbox SET data = ''",
        "DELETE FROM wrs.outbox",
        "INSERT INTO wrs.outbox (channel, data, lane) VALUES ('room:lot-7', '', 'error')",
        "SELECT FROM wrs.outbox_lease",
    ):
        assert db.query(f"DO $$ BEGIN SET ROLE shop; EXECUTE $s${statement}$s$; RAISE 'allowed'; EXCEPTION WHEN insufficient_privilege THEN END $$") == []
