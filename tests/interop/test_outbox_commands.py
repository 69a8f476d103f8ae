"""Rows that cancel a group or recheck rights, and the list of the rows that stay, on a real PostgreSQL."""

import base64
import json
import pathlib
import signal
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from outbox_setup import API_TOKEN, INSERT, Database, Deployment, Node, unique
from postgres import Postgres
from processes import PATIENCE
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect
from wrs_client import sign_token

SECRETS = {"WRS_JWT_SECRET": API_TOKEN * 2, "WRS_AUTHORIZE_SECRET": "whsec_" + base64.b64encode(bytes(range(32))).decode()}
type Row = tuple[str, str, str]


@pytest.fixture(scope="module")
def setup(binary: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Database, Node]]:
    with ExitStack() as stack:
        db = Database(Postgres(stack, tcp=True)).create_tables(binary)
        yield db, Deployment(stack, binary, tmp_path_factory.mktemp("node"), WRS_OUTBOX=db.url(), **SECRETS).nodes[0]


@pytest.fixture
def db(setup: tuple[Database, Node]) -> Iterator[Database]:
    yield setup[0]
    setup[0].query("DELETE FROM wrs_outbox")


@pytest.fixture
def node(setup: tuple[Database, Node]) -> Node:
    return setup[1]


def task(queue: str, data: str, group: str, **options: object) -> Row:
    return queue, data, json.dumps({"group": group} | options)


def cancel(queue: str, group: str, **options: object) -> Row:
    return queue, "", json.dumps({"type": "cancel-group", "group": group} | options)


def commit(db: Database, *rows: Row) -> None:
    with db.connect() as connection:
        connection.cursor().executemany(INSERT, rows)


def test_a_cancel_keeps_its_place_and_applies_once(db: Database, node: Node) -> None:
    queue = unique("jobs")
    rows = [cancel(queue, "a"), task(queue, "first", "a"), task(queue, "old", "b"), task(queue, "other", "c"), cancel(queue, "b"), task(queue, "new", "b")]
    with db.connect() as connection:
        connection.cursor().executemany(INSERT, rows)
        connection.execute("CREATE TEMPORARY TABLE copy AS SELECT key, channel, data, options FROM wrs_outbox ORDER BY id")
        connection.commit()
        db.wait_until_empty()
        tasks = node.tasks(queue)
        assert [each["data"] for each in tasks] == ["first", "other", "new"]
        # A restored database has the rows again.
        connection.execute("INSERT INTO wrs_outbox (key, channel, data, options) SELECT * FROM copy")
    db.wait_until_empty()
    assert [each["cursor"] for each in node.tasks(queue)] == [each["cursor"] for each in tasks]


def test_many_cancels_and_a_large_group(db: Database, node: Node) -> None:
    queue, groups = unique("jobs"), [str(number) for number in range(1100)]
    commit(db, *(task(queue, "x", group) for group in [*groups, *["large"] * 1500]))
    db.wait_until_empty()
    commit(db, *(row for group in [*groups, "large"] for row in (cancel(queue, group), task(queue, group, group))))
    db.wait_until_empty()
    assert sorted(node.stored(queue)) == sorted([*groups, "large"])


def test_a_cancel_deletes_the_waiting_rows_of_its_group_and_passes_those_of_others(db: Database, node: Node) -> None:
    tenants, small, large = unique("tenants"), unique("small"), "x" * 3000
    twice = (small, "encoded twice", json.dumps(json.dumps({"Group": "b"})))
    commit(db, *(task(tenants, data, "a") for data in "123"), task(small, large, "a"), task(small, large, "c"), twice, task(small, "stays", "c"))
    db.wait_for("SELECT count(*) FROM wrs_outbox WHERE lane <> ''", [5])
    waiting = node.get("/outbox")["data"]["waiting"]
    assert [(row["channel"], row["group"], row["reason"]) for row in waiting] == [(small, None, "queue-full"), (tenants, "a", "group-full")]

    commit(db, cancel(tenants, "a"), task(tenants, "4", "a"), cancel(small, "b"))
    db.wait_for("SELECT left(data, 5) FROM wrs_outbox ORDER BY id", ["xxxxx", "stays"])
    assert node.stored(tenants) == ["4"]
    # This one makes the room that the rows before it wait for.
    commit(db, cancel(small, "a"))
    db.wait_until_empty()
    assert node.stored(small) == [large, "stays"]
    node.server.logged("outbox-rows-cancelled")


def test_a_refused_command_never_runs(db: Database, node: Node) -> None:
    queue = unique("jobs")
    commit(db, task(queue, "stays", "a"), cancel(queue, "a", delay="1h"), cancel(queue, "a b"), cancel(unique("log"), "a"), (queue, "", '{"type":"cancel-group"}'))
    commit(db, (queue, "", '{"cancel":"a"}'), (queue, r"\x7b7d", "{}"), (queue, "", '{"run_at":"2030-01-01T00:00:00Z"}'), ("none:1", "", "{}"))
    db.wait_for("SELECT count(*) FROM wrs_outbox WHERE lane <> ''", [8])
    listed = node.get("/outbox")["data"]
    causes = ['no option "delay"', "The group", "not a work queue", 'needs the option "group"', '"cancel" is not supported', "as bytes", 'Did you mean "at"']
    assert [cause in row["error"] for cause, row in zip(causes, reversed(listed["refused"]), strict=True)] == [True] * len(causes), listed
    assert (listed["pending"], listed["foreign"], [row["reason"] for row in listed["waiting"]]) == (False, False, ["no-channel"])

    db.query("DELETE FROM wrs_outbox WHERE NOT options ? 'delay'; UPDATE wrs_outbox SET options = options - 'delay', error = NULL")
    db.wait_for("SELECT error LIKE '%never runs%' FROM wrs_outbox", [True])
    assert node.stored(queue) == ["stays"]
    assert not [row for row in node.get("/refusals")["data"] if row["address"] == "100::1"]


def test_a_recheck_ends_the_access_after_the_messages_before_it(stack: ExitStack, db: Database, node: Node) -> None:
    members = {"ada", "bob"}

    class Backend(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            asked = json.loads(self.rfile.read(int(self.headers["content-length"])))["data"]
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps({"may": {name: ["receive"] for name in asked["channels"] if asked["user"] in members}}).encode())

    backend = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Backend))
    threading.Thread(target=backend.serve_forever, daemon=True).start()
    stack.callback(backend.shutdown)
    config = pathlib.Path(node.command[-1])
    config.write_text(f'{config.read_text()}\n[namespaces.ride]\npattern = "pub-sub"\nauthorize = {{ url = "http://127.0.0.1:{backend.server_port}/" }}\n')
    node.server.process.send_signal(signal.SIGHUP)
    node.server.logged("config-reloaded")
    url = f"{node.url.replace('http', 'ws')}/channels/ride:7/connect?token="
    ada, bob = (stack.enter_context(connect(url + sign_token(SECRETS["WRS_JWT_SECRET"], user), open_timeout=PATIENCE)) for user in ("ada", "bob"))

    members.clear()
    commit(db, ("ride:7", "delivered", "{}"), ("ride:7", "", '{"type":"recheck","user":"ada"}'), ("ride:7", "next position", "{}"))
    assert [ada.recv(PATIENCE), bob.recv(PATIENCE), bob.recv(PATIENCE)] == ["delivered", "delivered", "next position"]
    commit(db, ("ride:7", "", '{"type":"recheck"}'))
    for socket in ada, bob:
        with pytest.raises(ConnectionClosed, match="4403"):
            socket.recv(PATIENCE)
    db.wait_until_empty()
