"""Follows docs/outbox.md, on a real PostgreSQL."""

import json
import re
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import psycopg
import pytest
from postgres import Postgres
from processes import ROOT, Process, eventually
from reader import Reader

# These queues are full sooner than those of `wrs init`.
NAMESPACES = """
[namespaces.small]
pattern = "work-queue"
queue = { bytes = "4KiB" }

[namespaces.tenants]
pattern = "work-queue"
queue = { groupSize = 1 }
"""
INSERT = "INSERT INTO outbox (channel, data) VALUES (%s, %s)"


class Outbox:
    """The database and the wrs node, which all tests share."""

    def __init__(self, database: Postgres, reader: Reader) -> None:
        self.database, self.reader = database, reader
        self.query("CREATE TABLE orders AS SELECT 1042 AS id, false AS paid")
        with reader.follow("outbox") as guide:
            self.query(guide.next("CREATE TABLE outbox"))
            self.query(guide.next("COMMIT"))
            self._command = guide.next("python forward.py")
        self._forwarder = (reader.folder / "forward.py").read_text()
        reader.add_to_configuration(NAMESPACES)

    def query(self, statement: str, *values: object) -> list[Any]:
        """Commits a statement, and returns the first column of its result."""
        with psycopg.connect(self.database.url, autocommit=True) as connection:
            cursor = connection.execute(statement, values or None)
            return [row[0] for row in cursor] if cursor.description else []

    def insert(self, channel: str, *messages: object) -> None:
        for message in messages:
            self.query(INSERT, channel, json.dumps(message))

    def begin(self, stack: ExitStack, statement: str, *values: object) -> psycopg.Connection[Any]:
        """Runs a statement in a transaction that stays open."""
        connection = psycopg.connect(self.database.url)
        stack.callback(connection.close)
        connection.execute(statement, values)
        return connection

    def start_forwarder(self, stack: ExitStack, name: str = "forwarder", batch: int = 1000) -> Process:
        assert "LIMIT 1000" in self._forwarder
        (self.reader.folder / "forward.py").write_text(self._forwarder.replace("LIMIT 1000", f"LIMIT {batch}"))
        command = re.sub("DATABASE_URL=.*", f"DATABASE_URL='{self.database.url}'", self._command).replace("python ", f"exec '{sys.executable}' -B ")
        forwarder = self.reader.terminal(f"export PGAPPNAME={name} PYTHONPATH='{ROOT}/clients/python'\n{command}")
        stack.callback(forwarder.stop)
        return forwarder

    def wait_for(self, statement: str, expected: list[Any]) -> None:
        eventually(lambda: self.query(statement) == expected, lambda: self.query(statement))

    def wait_until_empty(self) -> None:
        self.wait_for("SELECT data FROM outbox", [])

    def tasks(self, queue: str) -> list[Any]:
        return [json.loads(task["data"]) for task in self.reader.api("GET", f"/channels/{queue}/tasks?state=ready")]


@pytest.fixture(scope="module")
def outbox(binary: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Outbox]:
    with ExitStack() as stack:
        yield Outbox(Postgres(stack), Reader(stack, binary, tmp_path_factory.mktemp("outbox")))


def test_a_late_commit_is_published_and_a_rollback_is_not(stack: ExitStack, outbox: Outbox) -> None:
    late, rolled_back = (outbox.begin(stack, INSERT, "jobs:mail", data) for data in "12")
    outbox.insert("jobs:mail", 3)
    outbox.start_forwarder(stack)
    outbox.wait_until_empty()
    assert [task.get("group") for task in outbox.reader.api("GET", "/channels/jobs:mail/tasks?state=ready")] == ["customer-42", None]
    rolled_back.rollback()
    late.commit()
    outbox.wait_until_empty()
    assert outbox.tasks("jobs:mail") == [{"order": 1042}, 3, 1]


def test_kills_between_a_publish_and_its_delete_lose_and_repeat_nothing(stack: ExitStack, outbox: Outbox) -> None:
    outbox.insert("jobs:kills", *range(10))
    # A locked row stops a forwarder exactly between the two steps.
    first_lock, _ = (outbox.begin(stack, "SELECT FROM outbox WHERE data = %s FOR UPDATE", data) for data in "25")
    blocked = "SELECT application_name FROM pg_stat_activity WHERE wait_event_type = 'Lock'"
    active = outbox.start_forwarder(stack, "active")
    outbox.wait_for(blocked, ["active"])
    standby = outbox.start_forwarder(stack, "standby")
    outbox.wait_for("SELECT state FROM pg_stat_activity WHERE application_name = 'standby' AND query LIKE '%advisory%'", ["idle"])
    assert outbox.query(blocked) == ["active"]
    assert outbox.tasks("jobs:kills") == [0, 1, 2]

    active.stop()
    # PostgreSQL would otherwise finish the dead forwarder's DELETE.
    outbox.query("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'active'")
    outbox.wait_for(blocked, ["standby"])
    first_lock.rollback()
    outbox.wait_for("SELECT count(*) FROM outbox", [5])
    outbox.wait_for(blocked, ["standby"])
    assert outbox.tasks("jobs:kills") == list(range(6))

    outbox.reader.server.stop()
    outbox.database.crash()
    eventually(standby.process.poll, lambda: "a forwarder that has lost its lock must exit with an error")
    outbox.database.start()
    # The smaller limit makes the remaining rows take several batches.
    outbox.start_forwarder(stack, batch=3).logged("Cannot publish to 'jobs:kills'")
    outbox.reader.start_wrs()
    outbox.wait_until_empty()
    assert outbox.tasks("jobs:kills") == list(range(10))


def test_a_refused_row_blocks_only_its_channel(stack: ExitStack, outbox: Outbox) -> None:
    outbox.insert("small:1", 1, "x" * 5000, 3)
    for channel in ("unknown:1", "not a/name", ""):
        outbox.insert(channel, "refused")
    outbox.start_forwarder(stack).logged("Cannot publish to 'small:1'")
    outbox.insert("jobs:others", 4)
    outbox.wait_for("SELECT count(*) FROM outbox", [5])
    assert (outbox.tasks("small:1"), outbox.tasks("jobs:others")) == ([1], [4])
    outbox.query("DELETE FROM outbox WHERE jsonb_typeof(data) = 'string'")
    outbox.wait_until_empty()
    assert outbox.tasks("small:1") == [1, 3]


def test_a_full_group_blocks_only_itself_and_keeps_its_order(stack: ExitStack, outbox: Outbox) -> None:
    for number, group in enumerate(["a", "a", "a", "a", "b", "b", None, "c"]):
        outbox.query("INSERT INTO outbox (channel, data, task_group) VALUES ('tenants:1', %s, %s)", str(number), group)
    # The rows of the full group fill a whole batch.
    outbox.start_forwarder(stack, batch=3).logged("The group 'b' of 'tenants:1' is full")
    outbox.wait_for("SELECT data FROM outbox ORDER BY number", [1, 2, 3, 5])
    assert outbox.tasks("tenants:1") == [0, 4, 6, 7]
    outbox.reader.api("PATCH", "/channels/tenants:1", json={"queue": {"groupSize": 10}})
    outbox.wait_until_empty()
    assert [json.loads(task["data"]) for task in outbox.reader.api("GET", "/channels/tenants:1/tasks?state=blocked&group=a")] == [1, 2, 3]


def test_long_numbers_are_not_rounded(stack: ExitStack, outbox: Outbox) -> None:
    data = '{"rate": 1.000000000000000001, "amount": 12345678901234.5678}'
    outbox.query(INSERT, "jobs:exact", data)
    outbox.start_forwarder(stack)
    outbox.wait_until_empty()
    assert [task["data"] for task in outbox.reader.api("GET", "/channels/jobs:exact/tasks?state=ready")] == [data]
