"""Follows docs/outbox.md, on a real PostgreSQL. Only its address, and the names and passwords of its roles, are put in."""

import json
import pathlib
import sys
from contextlib import ExitStack

from outbox_setup import PASSWORD, Database
from postgres import Postgres, program
from processes import ROOT
from reader import Reader


def follow_outbox(stack: ExitStack, reader: Reader) -> tuple[Database, str, str]:
    """Sets up the outbox. Returns its database, the guide's transaction, and its statements for refused rows."""
    db = Database(Postgres(stack, tcp=True))
    db.query(f"CREATE ROLE shop LOGIN PASSWORD '{PASSWORD}'; GRANT CREATE ON SCHEMA public TO shop")

    def local(code: str) -> str:
        return code.replace(":PASSWORD@localhost:5432/shop", f":{PASSWORD}@localhost:{db.postgres.port}/{db.name}").replace("'PASSWORD'", f"'{PASSWORD}'")

    with reader.follow("outbox") as guide:
        reader.run(f"export DATABASE_URL='{db.postgres.url}&dbname={db.name}'\n{guide.next('wrs outbox schema').replace('psql', program('psql'))}")
        db.query(local(guide.next("CREATE ROLE")))
        reader.run(local(guide.next("secrets/outbox")))
        setting = guide.next("outbox-file")
        reader.configure(lambda text: setting + text)
        statements = guide.next("COMMIT"), guide.next("SET error = NULL")
    # The backend is not the owner of the outbox.
    reader.run(f"export DATABASE_URL='{db.url().replace(db.role, 'shop', 1).replace('postgres:', 'postgresql:')}'")
    return db, *statements


def test_the_samples_publish_with_their_transactions(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    reader = Reader(stack, binary, tmp_path)
    db, transaction, retry = follow_outbox(stack, reader)
    assert "is usable" in reader.run("wrs check --config wrs.toml")
    db.query("SET ROLE shop; CREATE TABLE lots AS SELECT 7 AS id, 100 AS price")
    db.query(f"SET ROLE shop; {transaction}")
    reader.run(f"PYTHONPATH='{ROOT}/clients/python' '{sys.executable}' bid.py")
    (modules := tmp_path / "node_modules").mkdir()
    (modules / "pg").symlink_to(ROOT / "tests/interop/node_modules/pg")
    (modules / "wrs-client").symlink_to(ROOT / "clients/js")
    reader.run("node bid.mjs")
    db.wait_until_empty()

    bids = [(json.loads(each["data"])["price"], each.get("name"), each.get("user")) for each in reader.api("GET", "/channels/room:lot-7/messages")]
    assert bids == [(120, None, None), (130, "bid", "ada"), (140, "bid", "bob")]
    assert db.query("SELECT price FROM lots") == [140]
    [task] = reader.api("GET", "/channels/jobs:close/tasks?state=delayed")
    assert (task["data"], task["group"]) == ('{"lot":7}', "7")

    db.insert("room:lot-7", "corrected", name="not a name")
    db.wait_for("SELECT error IS NOT NULL FROM wrs_outbox", [True])
    assert db.query("UPDATE wrs_outbox SET options = '{}'; " + retry) == []
    db.wait_until_empty()
    assert reader.api("GET", "/channels/room:lot-7/messages")[-1]["data"] == "corrected"
