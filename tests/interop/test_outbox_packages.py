"""The packages' rows and test servers, with the real forwarder and a real PostgreSQL."""

import json
import os
import pathlib
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import psycopg
import pytest
from outbox_setup import INSERT, Database
from postgres import Postgres
from processes import PATIENCE, ROOT, eventually, installed
from test_docs import examples
from wrs_client import RelayError, Task, outbox_cancel_group, outbox_row
from wrs_client.testing import Server

TEXT = (ROOT / "clients/outbox-rows.json").read_text(encoding="utf-8")
CASES = json.loads(re.sub(r"(\w)\{(\d+)\}", lambda found: found[1] * int(found[2]), TEXT))["cases"]
CONFIG = """
escapes = true

[namespaces]
jobs = { pattern = "work-queue" }
tenants = { pattern = "work-queue", queue = { groupSize = 1 } }
tiny = { pattern = "work-queue", queue = { size = 1 } }
room = { pattern = "pub-sub", history = { size = 10 } }
"""
OWN = "INSERT INTO wrs_outbox_lease (holder, expires) VALUES ('other/process', now()) ON CONFLICT (only_row) DO UPDATE SET holder = excluded.holder"


@pytest.fixture(scope="module")
def postgres(binary: str) -> Iterator[Postgres]:
    with ExitStack() as stack:
        stack.enter_context(pytest.MonkeyPatch.context()).setenv("WRS_BIN", binary)
        yield Postgres(stack, tcp=True)


@pytest.fixture(scope="module")
def config(tmp_path_factory: pytest.TempPathFactory) -> pathlib.Path:
    (file := tmp_path_factory.mktemp("config") / "wrs.toml").write_text(CONFIG)
    return file


@pytest.fixture(scope="module")
def db(postgres: Postgres, binary: str) -> Database:
    return Database(postgres).create_tables(binary)


@pytest.fixture(scope="module")
def shared_server(db: Database, config: pathlib.Path) -> Iterator[Server]:
    with Server(config, outbox=db.url()) as server:
        yield server


@pytest.fixture
def server(shared_server: Server) -> Server:
    """The tests leave their rows in the table, which must not affect the later ones."""
    shared_server.reset()
    return shared_server


def drained(server: Server, queue: str, *, delayed: bool = False) -> list[object]:
    seen: list[object] = []
    server.drain(queue, lambda task: seen.append(task.data), delayed=delayed)
    return seen


@pytest.mark.parametrize("case", CASES, ids=lambda case: json.dumps(case)[:80])
def test_the_server_refuses_the_same_rows_as_the_packages(db: Database, server: Server, case: dict[str, Any]) -> None:
    command, channel = case.get("command"), case.get("channel", "jobs:a")
    options = case.get("stored", case.get("options", {})) | ({"type": command} if command else {})
    row = channel, "" if command else case.get("data", "x"), json.dumps(options)
    if case.get("error") == "cannot store":
        with pytest.raises(psycopg.DataError):
            db.query(INSERT, *row)
        return
    [key] = db.query(f"{INSERT} RETURNING key", *row)
    if "error" in case or "absent" in case:
        with pytest.raises(RuntimeError, match=": (400|413)" if "error" in case else "404: Channel not found"):
            server.forward_outbox()
    else:
        assert drained(server, channel, delayed=True) == ([] if command else [row[1]])
        assert db.query("SELECT error FROM wrs_outbox WHERE key = %s", key) == []


def test_drain_runs_the_rows_of_its_handlers_but_no_cancelled_task(db: Database, server: Server) -> None:
    seen: list[object] = []

    def handle(task: Task) -> None:
        seen.append(task.data)
        if task.data == "order":
            db.query(INSERT, *outbox_row("jobs:a", "deadline", group=7, delay="1h"))
            db.query(INSERT, *outbox_row("jobs:a", "accept"))
        else:
            db.query(INSERT, *outbox_cancel_group("jobs:a", 7))
            db.query(INSERT, *outbox_row("room:a", "accepted"))

    db.insert("jobs:a", "order")
    server.drain("jobs:a", handle, delayed=True)
    assert seen == ["order", "accept"]
    assert [message.data for message in server.relay.history("room:a")] == ["accepted"]


def test_drain_makes_room_for_waiting_rows(db: Database, server: Server) -> None:
    db.insert("tiny:a", "1", "2")
    db.insert("tenants:a", "deadline", delay="1h")
    db.insert("tenants:a", "1", "2", "3", group="a")
    assert drained(server, "tenants:a", delayed=True) == ["1", "2", "3", "deadline"]
    assert drained(server, "tiny:a") == ["1", "2"]


def test_a_row_that_gets_no_room_raises_and_stays_out_of_the_next_test(db: Database, server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    db.insert("tenants:a", "1", "2", "3", group="a")
    eventually(lambda: server.relay.request("GET", "/outbox")["data"]["pending"] is False, lambda: server.log)
    with monkeypatch.context() as patch, pytest.raises(RuntimeError, match="tenants:a: The group is full"):
        patch.setattr("wrs_client._outbox_watch.WAIT_SECONDS", 0.2)
        server.forward_outbox()
    server.reset()
    assert drained(server, "tenants:a") == []


@pytest.mark.parametrize(("channel", "error"), [("jobs:a", "run_at"), ("nowhere:a", "Add its namespace")])
def test_a_row_that_cannot_be_forwarded_raises_once(db: Database, server: Server, channel: str, error: str) -> None:
    db.insert(channel, "lost", **({"run_at": "soon"} if channel == "jobs:a" else {}))
    with pytest.raises(RuntimeError, match=f"for {channel}: .*{error}"):
        drained(server, "jobs:a")
    db.insert("jobs:a", "next")
    assert drained(server, "jobs:a") == ["next"]


def test_reset_forgets_a_refused_row(db: Database, server: Server) -> None:
    db.insert("jobs:a", "refused", name="not a name")
    db.insert("jobs:a", "earlier")
    server.reset()
    assert drained(server, "jobs:a") == []


def test_a_cancel_without_a_namespace_raises(db: Database, server: Server) -> None:
    [key] = db.query(f"{INSERT} RETURNING key", *outbox_cancel_group("nowhere:b", 7))
    try:
        with pytest.raises(RuntimeError, match="nowhere:b: .*Add its namespace"):
            server.forward_outbox()
    finally:
        db.query("DELETE FROM wrs_outbox WHERE key = %s", key)


def test_a_restarted_server_forwards(db: Database, server: Server) -> None:
    server.restart()
    # This saves the wait for the lease of the killed process.
    db.query("UPDATE wrs_outbox_lease SET expires = now()")
    db.insert("jobs:a", "after")
    assert drained(server, "jobs:a") == ["after"]


def test_a_table_that_cannot_be_used_raises(postgres: Postgres, binary: str, config: pathlib.Path) -> None:
    db = Database(postgres)
    with Server(config, outbox=db.url()) as server, pytest.raises(RelayError, match="wrs_outbox"):
        server.forward_outbox()
    db.create_tables(binary).query(OWN)
    db.insert("jobs:a", "of the owner")
    with Server(config, outbox=db.url()) as server, pytest.raises(RuntimeError, match="belongs to another wrs"):
        server.forward_outbox()
    assert db.query("SELECT data FROM wrs_outbox") == ["of the owner"]


def test_only_the_option_turns_the_outbox_on(db: Database, config: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WRS_TEST_OUTBOX", db.url())
    with pytest.raises(ValueError, match="outbox"):
        Server(config, outbox="")
    with Server(config) as server:
        with pytest.raises(RuntimeError, match="outbox=URL"):
            server.forward_outbox()
        with pytest.raises(RelayError, match="no outbox"):
            server.relay.request("GET", "/outbox")


def test_the_sample_of_the_manual_passes_and_releases_the_lease(postgres: Postgres, binary: str, tmp_path: pathlib.Path) -> None:
    db = Database(postgres).create_tables(binary)
    db.query(f"GRANT ALL ON wrs_outbox TO {db.role}; CREATE SCHEMA wrs; GRANT USAGE ON SCHEMA wrs TO {db.role}")
    for table in "outbox", "outbox_lease":
        db.query(f"ALTER TABLE wrs_{table} SET SCHEMA wrs; ALTER TABLE wrs.wrs_{table} RENAME TO {table}")
    [sample] = examples("testing.md", "python", "Test code that uses the outbox")
    (tmp_path / "conftest.py").write_text(examples("testing.md", "python", "pytest")[0])
    (tmp_path / "test_orders.py").write_text(sample)
    (tmp_path / "wrs.toml").write_text(examples("outbox.md", "toml")[0] + CONFIG)
    env = os.environ | {"TEST_DATABASE_URL": db.url(), "PYTHONPATH": str(ROOT / "clients/python")}
    subprocess.run([sys.executable, "-m", "pytest", "-q"], cwd=tmp_path, env=env, check=True, timeout=3 * PATIENCE)
    assert db.query("SELECT expires <= now() FROM wrs.outbox_lease") == [True]


def test_the_test_server_of_node(postgres: Postgres, binary: str, config: pathlib.Path) -> None:
    db = Database(postgres).create_tables(binary)
    db.query(f"ALTER ROLE {db.role} SUPERUSER")
    script = ROOT / "tests/interop/outbox_test_server.mjs"
    subprocess.run([installed("node"), script, config, db.url()], check=True, timeout=3 * PATIENCE)
