"""What becomes of an outbox's rows, on a real PostgreSQL. Each kind of deployment is shared by its tests, which leave the table empty."""

import base64
import json
import time
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from outbox_setup import (
    API_TOKEN,
    INSERT,
    IS_NIGHTLY,
    Database,
    Deployment,
    Node,
    glommio,
    unique,
)
from postgres import Postgres
from processes import PATIENCE, eventually
from websockets.sync.client import connect
from wrs_client import outbox_row

# More than a forwarder reads at once.
WAITING_ROWS = 100_000 if IS_NIGHTLY else 2500
HOUR_MS = 3_600_000
EVERYWHERE = pytest.mark.parametrize("deployment", ["node", "cluster", "relays", pytest.param("glommio", marks=pytest.mark.nightly)], indirect=True)
WITH_QUEUES = pytest.mark.parametrize("deployment", ["node", "cluster"], indirect=True)


@pytest.fixture(scope="module")
def deployments(binary: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    """Starts each kind when it is first needed."""
    with ExitStack() as stack:
        postgres, started = Postgres(stack, tcp=True), dict[str, tuple[Database, Deployment]]()

        def get(kind: str) -> tuple[Database, Deployment]:
            if kind not in started:
                server, database = glommio() if kind == "glommio" else binary, Database(postgres)
                database.create_tables(server)
                folder = tmp_path_factory.mktemp(kind)
                started[kind] = database, Deployment(stack, server, folder, kind.replace("glommio", "node"), WRS_OUTBOX=database.url())
            return started[kind]

        yield get


@pytest.fixture
def deployment(request: pytest.FixtureRequest, deployments: Any) -> Any:
    return deployments(request.param)


@pytest.fixture
def db(deployment: tuple[Database, Deployment]) -> Iterator[Database]:
    yield deployment[0]
    deployment[0].query("DELETE FROM wrs_outbox")


@pytest.fixture
def wrs(deployment: tuple[Database, Deployment]) -> Deployment:
    return deployment[1]


@pytest.fixture
def node(wrs: Deployment) -> Node:
    return wrs.nodes[-1]


def insert_many(db: Database, channel: str, count: int, **options: object) -> list[str]:
    db.query("INSERT INTO wrs_outbox (channel, data, options) SELECT %s, n, %s FROM generate_series(1, %s::int) n", channel, json.dumps(options), count)
    return [str(number + 1) for number in range(count)]


@EVERYWHERE
def test_a_late_commit_is_published_and_a_rollback_is_not(stack: ExitStack, db: Database, node: Node) -> None:
    channel = unique("log")
    late, rolled_back = (stack.enter_context(db.connect()) for _ in range(2))
    late.execute(INSERT, (channel, "late", "{}"))
    rolled_back.execute(INSERT, (channel, "rolled back", "{}"))
    db.insert(channel, "early")
    db.wait_until_empty()
    assert node.stored(channel) == ["early"]
    with late.transaction(force_rollback=True):
        late.execute(INSERT, (channel, "rolled back to a savepoint", "{}"))
    with late.transaction():
        late.execute(INSERT, (channel, "after a savepoint", "{}"))
    rolled_back.rollback()
    late.commit()
    db.wait_until_empty()
    assert node.stored(channel) == ["early", "late", "after a savepoint"]


@EVERYWHERE
def test_data_arrives_unchanged(db: Database, node: Node) -> None:
    channel = unique("log")
    texts = ['{"b": 1.000000000000000001,  "a":1e2, "a": 2}', "", " two\r\nlines\t", '"\\u0041\\', "null", "grüße 🙂 \x01\u2028", "same", "same"]
    db.insert(channel, *texts)
    db.query(INSERT, *outbox_row(channel, bytes(range(256)), name="blob", user=7))
    db.wait_until_empty()
    *messages, last = node.history(channel)
    assert [message["data"] for message in messages] == texts
    assert (last["type"], base64.b64decode(last["data"]), last["name"], last["user"]) == ("binary", bytes(range(256)), "blob", "7")


@EVERYWHERE
def test_subscribers_of_every_node_get_a_message_without_a_history(stack: ExitStack, db: Database, wrs: Deployment) -> None:
    # Without a history, a channel is local to its relay.
    channel = unique("live" if wrs.has_queues else "log")
    sockets = [stack.enter_context(connect(f"{node.url.replace('http', 'ws')}/connect?auth={API_TOKEN}", open_timeout=PATIENCE)) for node in wrs.nodes]
    for socket in sockets:
        socket.send(json.dumps({"op": "subscribe", "channel": channel}))
        while json.loads(socket.recv(PATIENCE)).get("event") != "open":
            pass
    db.insert(channel, "1", "2")
    db.insert(channel, "3")
    for socket in sockets:
        assert [json.loads(socket.recv(PATIENCE))["data"] for _ in range(3)] == ["1", "2", "3"]


@EVERYWHERE
def test_a_key_is_random_unless_the_row_has_its_own(db: Database, node: Node) -> None:
    channel = unique("log")
    for text in "first", "second":
        # A restored or second database repeats the numbers of rows.
        db.query("TRUNCATE wrs_outbox RESTART IDENTITY")
        db.insert(channel, "random")
        db.insert(channel, text, key="invoice-7")
        db.wait_until_empty()
    assert node.request("POST", "/messages", json={"messages": [{"channels": [channel], "data": "third", "key": "invoice-7"}]}).ok
    assert node.stored(channel) == ["random", "first", "random"]


@WITH_QUEUES
def test_a_deadline_moves_and_keeps_its_trace(db: Database, node: Node) -> None:
    queue, now, trace = unique("jobs"), datetime.now(UTC).replace(microsecond=0), f"00-{'1' * 32}-{'2' * 16}-01"
    for days in 2, 1, 3:
        when = now + timedelta(days=days)
        db.query(INSERT, *outbox_row(queue, days, group=7, at=when, replace=True, traceparent=trace))
        db.wait_until_empty()
        [task] = node.tasks(queue)
        assert (task["data"], task["group"], task["due"]) == (str(days), "7", when.timestamp() * 1000)
    assert node.request("POST", f"/channels/{queue}/tasks/{task['cursor']}/run").ok
    assert node.request("POST", f"/channels/{queue}/leases?wait=30s").json()["data"][0]["traceparent"] == trace


@WITH_QUEUES
def test_a_delay_counts_from_the_insert(db: Database, node: Node) -> None:
    queue = unique("jobs")
    with db.connect() as connection:
        connection.execute("SELECT pg_sleep(0.5)")
        before = time.time() * 1000
        connection.execute(INSERT, outbox_row(queue, "later", delay="1h"))
        connection.execute(INSERT, outbox_row(queue, "over", delay="100ms"))
        connection.execute("SELECT pg_sleep(0.5)")
    db.wait_until_empty()
    later, over = node.tasks(queue)
    # These bounds hold however slow the machine is. They allow 200 ms for the clocks of different nodes.
    assert before + HOUR_MS - 200 <= later["due"] <= later["time"] + HOUR_MS - 300
    assert over["state"] == "ready"


@WITH_QUEUES
def test_with_a_delay_a_replacement_keeps_the_earlier_time(db: Database, node: Node) -> None:
    queue = unique("jobs")
    for delay in "1h", "1d":
        db.insert(queue, delay, group="7", delay=delay, replace=True)
        db.wait_until_empty()
    [task] = node.tasks(queue)
    assert task["data"] == "1d" and task["due"] < time.time() * 1000 + 2 * HOUR_MS


@EVERYWHERE
def test_a_row_is_refused_like_a_post_and_holds_up_nothing(db: Database, wrs: Deployment, node: Node) -> None:
    channel = unique("log")
    refused: list[tuple[str, str, dict[str, object]]] = [
        ("not a/name", "", {}),
        (channel, "x" * (2**20 + 1), {}),
        (channel, "not Base64", {"type": "binary"}),
        (channel, "", {"delay": "1s"}),
        (channel, "", {"name": "open"}),
        (channel, "", {"key": "k" * 129}),
        (channel, "", {"user": ["ada"]}),
    ]
    if wrs.has_queues:
        of_tasks: list[dict[str, object]] = [{"delay": "soon"}, {"delay": 5}, {"delay": "400d"}, {"at": "tomorrow"}, {"delay": "1s", "at": "2020-01-01T00:00:00Z"}]
        of_tasks += [{"replace": True}, {"group": "a b"}]
        refused += [(unique("jobs"), "", options) for options in of_tasks]
    # A row cannot choose another destination, or pass itself off as a retry.
    reserved = ['{"channels":["log:other"]}', '{"data":"other"}', '{"resent":1}', "[]", '"text"']
    rows = [(name, data, json.dumps(options)) for name, data, options in refused] + [(channel, "", options) for options in reserved]
    with db.connect() as connection:
        for number, row in enumerate(rows):
            connection.cursor().executemany(INSERT, [row, (channel, str(number), "{}")])
    db.wait_for("SELECT count(*) FROM wrs_outbox WHERE error IS NULL", [0])
    assert node.stored(channel) == [str(number) for number in range(len(rows))]
    errors = db.query("SELECT error FROM wrs_outbox ORDER BY id")
    assert len(errors) == len(rows)
    for (name, data, options), error in zip(refused, errors, strict=False):
        response = node.request("POST", "/messages", json={"messages": [{"channels": [name], "data": data} | options]})
        result = response.json()["data"][0] if response.ok else response.json() | {"status": response.status_code}
        assert error.startswith(f"{result['status']} {result.get('code') or ''}".strip()), options
    for each in wrs.nodes:
        each.wait_for_metrics(refused_rows=len(rows), backlog_rows=0)

    db.query("UPDATE wrs_outbox SET data = 'corrected', error = NULL WHERE length(data) > 100")
    db.query("UPDATE wrs_outbox SET error = NULL WHERE channel = 'not a/name'")
    db.wait_for("SELECT error FROM wrs_outbox ORDER BY id", [errors[0], *errors[2:]])
    assert node.stored(channel)[len(rows) :] == ["corrected"]


@EVERYWHERE
def test_a_missing_namespace_holds_up_only_its_channel(db: Database, wrs: Deployment, node: Node) -> None:
    waiting, other = unique("log2"), unique("log")
    texts = insert_many(db, waiting, WAITING_ROWS)
    db.insert(other, "passes")
    db.wait_for("SELECT count(*) FROM wrs_outbox", [WAITING_ROWS])
    assert node.stored(other) == ["passes"]
    node.wait_for_metrics(backlog_rows=WAITING_ROWS, waiting_rows=WAITING_ROWS, refused_rows=0)
    eventually(lambda: node.metric("oldest_seconds") > 0, lambda: "the backlog has no age")

    wrs.add_history_namespace("log2")
    # The channel could take this row at once.
    node.server.logged("config-reloaded")
    db.insert(waiting, "last")
    db.wait_until_empty(10 * PATIENCE)
    assert node.stored(waiting) == [*texts, "last"]
    node.wait_for_metrics(backlog_rows=0, waiting_rows=0, oldest_seconds=0)


@WITH_QUEUES
def test_a_full_group_holds_up_only_itself(db: Database, node: Node) -> None:
    queue = unique("tenants")
    texts = insert_many(db, queue, WAITING_ROWS, group="acme")
    db.insert(queue, "other group", group="globex")
    db.insert(queue, "no group")
    db.wait_for("SELECT count(*) FROM wrs_outbox", [WAITING_ROWS - 1])
    assert node.stored(queue) == ["1", "other group", "no group"]
    assert node.request("PATCH", f"/channels/{queue}", json={"queue": {"groupSize": -1}}).ok
    db.insert(queue, "last", group="acme")
    db.wait_until_empty(10 * PATIENCE)
    assert node.stored(queue)[3:] == [*texts[1:], "last"]


@WITH_QUEUES
@pytest.mark.parametrize("groups", [[None] * 5, ["a", "b", "c", None, "a"]], ids=["no groups", "groups"])
def test_a_small_row_does_not_overtake_one_that_waits_for_room(db: Database, node: Node, groups: list[str | None]) -> None:
    queue, texts, leased = unique("small"), ["a" * 3000, "b" * 3000, "c", "d" * 3000, "e"], list[str]()
    with db.connect() as connection:
        connection.cursor().executemany(INSERT, [outbox_row(queue, text, group=group) for text, group in zip(texts, groups, strict=True)])
    eventually(lambda: db.query("SELECT count(*) FROM wrs_outbox")[0] < len(texts), lambda: "nothing was published")
    while len(leased) < len(texts):
        [task] = node.request("POST", f"/channels/{queue}/leases?wait=60s").json()["data"]
        leased.append(task["data"])
        assert node.request("POST", f"/channels/{queue}/leases/{task['lease']}/ack").ok
    assert [text[0] for text in leased] == [text[0] for text in texts]
