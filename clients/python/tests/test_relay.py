"""The Python package against a real server. clients/js/test/relay.test.mjs has the same cases for Node.js."""

import asyncio
import base64
import contextlib
import datetime
import json
import os
import queue
import signal
import socket
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import jwt
import pytest
import wrs_client
from standardwebhooks import Webhook
from support import (
    PACKAGE,
    PATIENCE,
    Line,
    LossyLine,
    Process,
    eventually,
    unique,
    until,
)
from websockets.sync.client import connect
from wrs_client import (
    AsyncRelay,
    Nack,
    Relay,
    RelayError,
    Release,
    SignatureError,
    sign_token,
)

API_TOKEN = "0123456789abcdef0123456789abcdef"
SECRET = "a secret of at least thirty-two bytes"
NAMESPACES = {
    "room": {"pattern": "pub-sub", "history": True, "closable": True},
    "short": {"pattern": "pub-sub", "history": {"size": 2}},
    "live": {"pattern": "pub-sub"},
    "device": {"pattern": "pub-sub", "history": {"size": 1}, "wildcards": True},
    "hall": {"pattern": "pub-sub", "history": True, "presence": True},
    "jobs": {"pattern": "work-queue", "queue": {"backoff": "10ms", "attempts": 2}},
}
HOOK_SECRET = "whsec_" + base64.b64encode(b"a secret of at least 24 bytes").decode()


@pytest.fixture(scope="module")
def port(binary, tmp_path_factory):
    settings = {
        "WRS_AUTH": "true",
        "WRS_AUTH_RESOURCES": "manage",
        "WRS_AUTH_TOKEN": API_TOKEN,
        "WRS_JWT_SECRET": SECRET,
        "WRS_NAMESPACES": json.dumps(NAMESPACES),
        "WRS_DATA_DIR": str(tmp_path_factory.mktemp("data")),
        "WRS_HOOKS": "true",
        "WRS_HOOKS_ALLOW": "127.0.0.1/32",
    }
    with contextlib.ExitStack() as stack:
        server = Process(stack, [binary, "--port-api", "0", "--port-node", "0"], settings)
        yield int(server.logged(r"listening on http://127\.0\.0\.1:(\d+)")[1])


def url(port):
    return f"http://127.0.0.1:{port}"


@pytest.fixture
def relay(port):
    with Relay(url(port), API_TOKEN) as relay:
        yield relay


def state(relay, channel, *fields):
    data = relay.request("GET", f"/channels/{channel}")["data"]
    return [data[field] for field in fields]


def dead_letters(relay, jobs):
    return relay.request("GET", f"/channels/{jobs}/dead")["data"]


@pytest.fixture
def closed_port():
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield reserved.getsockname()[1]


@pytest.fixture
def endpoint(stack):
    """A URL, and a queue with the headers and body of each request to it."""
    received = queue.Queue()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            received.put((self.headers, self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(204)
            self.end_headers()

    server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
    threading.Thread(target=server.serve_forever, args=[0.02]).start()
    stack.callback(server.shutdown)
    return url(server.server_port), received


@contextlib.contextmanager
def working(relay, jobs, handler, **options):
    stop = threading.Event()
    with ThreadPoolExecutor() as threads:
        worker = threads.submit(relay.work, jobs, handler, stop=stop, **options)
        try:
            yield stop
        finally:
            stop.set()
            worker.result(PATIENCE)


def test_the_package_has_the_version_of_the_npm_package():
    version = json.loads((PACKAGE / "../js/package.json").read_text())["version"]
    assert f'\nversion = "{version}"\n' in (PACKAGE / "pyproject.toml").read_text()


def test_a_token_has_only_the_given_rights(port):
    room = unique("room")
    token = sign_token(SECRET, "ada", ttl=60, send=[room], info={"a": 1}, claims={"org": "acme"})
    key = jwt.Key.load(SECRET, "HS256")
    claims = jwt.decode(token, key, ["HS256"])
    assert claims == {
        "sub": "ada",
        "iat": claims["iat"],
        "exp": claims["iat"] + 60,
        "org": "acme",
        "wrs": {"send": [room], "info": {"a": 1}},
    }
    assert jwt.decode(sign_token(SECRET, "ada", receive=[]), key, ["HS256"])["wrs"] == {"receive": []}
    merged = sign_token(SECRET, "ada", receive=["a:1"], claims={"wrs": {"info": 1}})
    assert jwt.decode(merged, key, ["HS256"])["wrs"] == {"info": 1, "receive": ["a:1"]}
    with pytest.raises(ValueError, match="not in both"):
        sign_token(SECRET, "ada", send=["*"], claims={"wrs": {"send": ["a:1"]}})
    with pytest.raises(ValueError, match="wrs is empty"):
        sign_token(SECRET, "ada", claims={"wrs": {}})
    with Relay(url(port), token) as ada:
        assert ada.publish(room, "hello").cursor
        for refused, code in [
            (lambda: ada.publish("room:other", "hello"), "may-not-send"),
            (lambda: next(ada.follow(room)), "may-not-receive"),
        ]:
            with pytest.raises(RelayError) as raised:
                refused()
            assert (raised.value.status, raised.value.code) == (403, code)


def test_messages_keep_their_type_and_the_loop_ends_with_the_stream(relay):
    room, text = unique("room"), "a\r\n\u2028\x85é" * 30000
    receipts = [relay.publish(room, data, user=" zoë", name="chat") for data in (text, b"\x00\xff", {"a": [1]}, None)]
    relay.close_stream(room)
    *messages, end = relay.follow(room, since="all")
    assert [message.data for message in messages] == [text, b"\x00\xff", '{"a":[1]}', "null"]
    assert [(m.kind, m.cursor, m.user, m.name) for m in messages] == [
        ("message", receipt.cursor, " zoë", "chat") for receipt in receipts
    ]
    assert (messages[2].json(), end.kind) == ({"a": [1]}, "closed")


def test_a_publish_moves_to_the_next_node_and_is_stored_once(relay, port, closed_port):
    room, line = unique("room"), LossyLine(port)
    with Relay([url(closed_port), url(line.port)], API_TOKEN) as lossy:
        receipt = lossy.publish(room, "once")
    assert line.has_dropped
    assert [message["cursor"] for message in relay.request("GET", f"/channels/{room}/messages")["data"]] == [
        receipt.cursor
    ]


def test_a_burst_of_publishes_shares_a_few_connections(port):
    line = Line(port)

    async def main():
        async with AsyncRelay(url(line.port), API_TOKEN, retry_for=0) as relay:
            return await asyncio.gather(*(relay.publish("room:burst", "hello") for _ in range(100)))

    assert len({receipt.cursor for receipt in asyncio.run(main())}) == 100
    assert len(line.ends) // 2 < 50


def test_an_error_tells_whether_the_request_may_have_taken_effect(port, closed_port):
    with Relay(url(closed_port), retry_for=0.2) as down, pytest.raises(RelayError) as raised:
        down.publish("room:1", "hello")
    assert (raised.value.status, raised.value.code, raised.value.is_uncertain) == (0, "unreachable", False)
    with Relay(url(LossyLine(port).port), API_TOKEN) as lossy, pytest.raises(RelayError) as raised:
        lossy.request("POST", "/channels", {"pattern": "echo"})
    assert raised.value.is_uncertain


def test_follow_resumes_exactly_or_reports_a_gap(relay, port):
    room, line = unique("short"), Line(port)
    relay.publish(room, "0")
    with Relay(url(line.port), API_TOKEN) as follower:
        events = follower.follow(room, since="all")
        assert next(events).data == "0"
        for missed, wanted in [("12", ["1", "2"]), ("34567", [3, "6", "7"])]:
            line.cut()
            for data in missed:
                relay.publish(room, data)
            line.is_up.set()
            assert [event.lost or event.data for _, event in zip(wanted, events)] == wanted
        events.close()
        until(lambda: state(relay, room, "clients"), [0])


def test_without_a_history_a_reconnect_is_a_gap_and_a_deletion_is_an_error(relay, port):
    room, line = unique("live"), Line(port)
    relay.request("PUT", f"/channels/{room}", {})
    with ThreadPoolExecutor() as threads, Relay(url(line.port), API_TOKEN) as follower:
        events = follower.follow(room)
        first = threads.submit(next, events)
        until(lambda: state(relay, room, "clients"), [1])
        relay.publish(room, "hello")
        assert first.result(PATIENCE).data == "hello"
        line.cut()
        line.is_up.set()
        assert next(events) == wrs_client.Event(kind="gap", lost=None)
        relay.request("DELETE", f"/channels/{room}")
        with pytest.raises(RelayError) as raised:
            next(events)
        assert raised.value.status == 404


def test_a_wildcard_starts_with_a_snapshot_and_gets_another_after_a_reconnect(relay, port):
    site, line = unique("device") + "+", Line(port)
    one, two = f"{site}:1", f"{site}:2"
    relay.publish(one, "old")
    relay.publish(one, "latest")
    with Relay(url(line.port), API_TOKEN) as follower:
        events = follower.follow(f"{site}:*", since="-1")

        def expect(*wanted):
            assert [(event.kind, event.channel, event.data) for _, event in zip(wanted, events)] == list(wanted)

        expect(("message", one, "latest"), ("synced", None, ""))
        relay.publish(two, "live")
        expect(("message", two, "live"))
        relay.request("DELETE", f"/channels/{one}")
        expect(("removed", one, ""))
        line.cut()
        relay.publish(two, "missed")
        line.is_up.set()
        expect(("gap", None, ""), ("message", two, "missed"), ("synced", None, ""))
        events.close()
    with pytest.raises(RelayError) as raised:
        next(relay.follow("live:*"))
    assert raised.value.code == "needs-wildcards"


@pytest.mark.filterwarnings("ignore:.*fork")
def test_a_relay_survives_a_fork(relay):
    room = unique("room")
    relay.publish(room, "parent")
    if (child := os.fork()) == 0:
        try:
            signal.alarm(PATIENCE)
            relay.publish(room, "child")
        finally:
            os._exit(0)
    os.waitpid(child, 0)
    assert [message["data"] for message in relay.request("GET", f"/channels/{room}/messages")["data"]] == [
        "parent",
        "child",
    ]


def test_a_worker_acks_nacks_and_keeps_to_its_concurrency(relay):
    jobs, attempts, together = unique("jobs"), [], threading.Barrier(2)
    for data in ("pair", "pair", "flaky", "broken", "hopeless"):
        relay.publish(jobs, data)

    def handle(task):
        attempts.append((task.data, task.attempt))
        if task.data == "pair":
            together.wait(PATIENCE)
            assert state(relay, jobs, "leased") == [2]
            together.wait(PATIENCE)
        elif task.data == "hopeless":
            raise Nack("no such user", dead=True)
        elif task.data == "broken" or task.attempt == 1:
            raise ValueError("x" + "é" * 2000)

    with working(relay, jobs, handle, concurrency=2):
        until(lambda: state(relay, jobs, "ready", "delayed", "leased", "dead"), [0, 0, 0, 2])
    assert sorted(attempts) == [
        ("broken", 1),
        ("broken", 2),
        ("flaky", 1),
        ("flaky", 2),
        ("hopeless", 1),
        ("pair", 1),
        ("pair", 1),
    ]
    assert [letter["error"] for letter in dead_letters(relay, jobs)] == ["ValueError: x" + "é" * 505, "no such user"]


def test_a_released_task_keeps_its_attempt_and_its_place_in_the_group(relay):
    jobs, attempts = unique("jobs"), []
    for data in ("first", "second"):
        relay.publish(jobs, data, group="acme")

    def handle(task):
        attempts.append((task.group, task.data, task.attempt))
        if len(attempts) == 1:
            raise Release(delay=0.1)

    with working(relay, jobs, handle, concurrency=2):
        until(lambda: attempts, [("acme", "first", 1), ("acme", "first", 1), ("acme", "second", 1)])


def test_a_cancel_reaches_the_handler(relay):
    jobs, seen = unique("jobs"), []
    relay.publish(jobs, "slow")

    def handle(task):
        seen.extend([relay.cancel(jobs, task.cursor), relay.cancel(jobs, task.cursor), task.cancelled.wait(PATIENCE)])

    with working(relay, jobs, handle, lease=1):
        until(lambda: seen, [True, False, True])
    assert state(relay, jobs, "ready", "delayed", "leased", "dead") == [0, 0, 0, 0]


def test_a_pushed_task_is_verified(relay, endpoint):
    jobs, (address, received) = unique("jobs"), endpoint
    receipt = relay.publish(jobs, {"a": 1}, group="acme")
    secret = relay.request("POST", f"/channels/{jobs}/hooks", {"url": address, "verify": False})["secret"]
    task = wrs_client.verify_task(secret, *received.get(timeout=PATIENCE))
    assert (task.cursor, task.json(), task.group, task.attempt) == (receipt.cursor, {"a": 1}, "acme", 1)


def test_a_worker_extends_its_lease_and_finishes_its_task_after_sigterm(relay, port, stack, tmp_path):
    jobs = unique("jobs")
    for data in ("first", "second"):
        relay.publish(jobs, data)
    script = f"""
import os, time, wrs_client
def handle(task):
    print("started", task.data, flush=True)
    while not os.path.exists("{tmp_path}/finish"):
        time.sleep(0.02)
wrs_client.Relay("{url(port)}", "{API_TOKEN}").work("{jobs}", handle, lease=3)
"""
    worker = Process(stack, [sys.executable, "-c", script], {"PYTHONPATH": str(PACKAGE)})
    worker.logged("started first")
    worker.process.terminate()
    time.sleep(3.5)
    assert state(relay, jobs, "ready", "leased") == [1, 1]
    (tmp_path / "finish").touch()
    assert worker.process.wait(PATIENCE) == 0
    assert (state(relay, jobs, "ready", "delayed", "leased"), worker.lines) == ([1, 0, 0], ["started first\n"])


def test_an_asyncio_handler_is_cancelled_when_its_lease_is_lost(relay, port):
    jobs, line, seen = unique("jobs"), Line(port), []
    relay.publish(jobs, "slow")

    async def main():
        stop = asyncio.Event()

        async def handle(task):
            stop.set()
            line.cut()
            # A handler that returns after the cancellation has not done its work.
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(PATIENCE)
            seen.append(task.cancelled.is_set())
            line.is_up.set()

        async with AsyncRelay(url(line.port), API_TOKEN) as worker:
            await worker.work(jobs, handle, lease=1, stop=stop)

    asyncio.run(main())
    assert seen == [True]
    until(lambda: state(relay, jobs, "ready"), [1])


def test_a_worker_that_is_refused_raises(relay):
    # A shell starts background jobs with SIGINT ignored.
    before = signal.getsignal(signal.SIGINT)
    with pytest.raises(RelayError) as raised:
        relay.work(unique("room"), print)
    assert raised.value.code == "no-channel"
    assert signal.getsignal(signal.SIGINT) is before


def test_a_webhook_is_verified(relay, endpoint):
    room, (address, received) = unique("room"), endpoint
    relay.publish(room, b"\xff", user="ada")
    relay.publish(room, "two")
    secret = relay.request(
        "POST", f"/channels/{room}/hooks", {"url": address, "verify": False, "since": "all", "batch": {"size": 2}}
    )["secret"]
    events = wrs_client.verify_webhook(secret, *received.get(timeout=PATIENCE))
    assert [(event.kind, event.user, event.data) for event in events] == [
        ("message", "ada", b"\xff"),
        ("message", None, "two"),
    ]
    relay.close_stream(room)
    assert [event.kind for event in wrs_client.verify_webhook(secret, *received.get(timeout=PATIENCE))] == ["closed"]


def test_only_a_current_request_with_the_right_signature_and_type_is_accepted():
    body = json.dumps({"type": "authorize", "data": {"user": "ada", "claims": {}, "channels": ["room:1", "room:2"]}})

    def headers(age=0):
        at = datetime.datetime.now(datetime.UTC) - datetime.timedelta(seconds=age)
        return {
            "Webhook-Id": "1",
            "Webhook-Timestamp": str(int(at.timestamp())),
            "Webhook-Signature": f"v1,old {Webhook(HOOK_SECRET).sign('1', at, body)}",
        }

    asked = wrs_client.verify_authorize(HOOK_SECRET, headers(), body.encode())
    assert (asked.user, asked.grant(["room:2", "room:3"], may=["receive"])) == ("ada", {"may": {"room:2": ["receive"]}})
    for wrong in (
        {},
        headers(400),
        headers(-400),
        headers() | {"Webhook-Id": "2"},
        headers() | {"Webhook-Signature": "v1,é"},
    ):
        with pytest.raises(SignatureError):
            wrs_client.verify_authorize(HOOK_SECRET, wrong, body.encode())
    with pytest.raises(SignatureError):
        wrs_client.verify_authorize(HOOK_SECRET, headers(), body.replace("ada", "eve").encode())
    with pytest.raises(SignatureError):
        wrs_client.verify_webhook(HOOK_SECRET, headers(), body.encode())


def subscribe(stack, port, user, *channels):
    token = sign_token(SECRET, user, receive=["hall:*"], info={"name": user})
    client = stack.enter_context(connect(f"ws://127.0.0.1:{port}/connect?token={token}", max_queue=None))
    for channel in channels:
        client.send(json.dumps({"op": "subscribe", "channel": channel}))
    return client


def test_a_feed_keeps_its_occupancy_across_a_gap(relay, port, stack, monkeypatch):
    monkeypatch.setattr("wrs_client._follow.OCCUPANCY_PAGE", 1)
    name, hall, line = unique("feed"), unique("hall"), Line(port)
    one, two = f"{hall}:1", f"{hall}:2"
    for _ in range(2):
        relay.create_feed(
            name, [f"{hall}:*"], events=["message", "occupancy", "presence"], durable=False, history={"size": 4}
        )
    ada = subscribe(stack, port, "ada", one)
    until(lambda: relay.occupancy(name), {one: {"ada": {"name": "ada"}}})
    feed = stack.enter_context(Relay(url(line.port), API_TOKEN)).follow_feed(name, since="now")
    events = iter(feed)
    assert (next(events).kind, feed.occupancy) == ("resync", {one: {"ada": {"name": "ada"}}})

    line.cut()
    subscribe(stack, port, "bob", two)
    stored = lambda: relay.request("GET", f"/channels/{name}/messages")["data"]
    eventually(lambda: any(record.get("user") == "bob" for record in stored()), stored)
    receipts = [relay.publish(one, data) for data in "abcd"]
    until(lambda: [record["data"] for record in stored()], list("abcd"))
    line.is_up.set()
    assert [next(events).kind, next(events).kind] == ["gap", "resync"]
    assert feed.occupancy == {one: {"ada": {"name": "ada"}}, two: {"bob": {"name": "bob"}}}
    assert [(e.source.channel, e.source.cursor) for _, e in zip(receipts, events)] == [
        (one, receipt.cursor) for receipt in receipts
    ]

    eve = subscribe(stack, port, "eve", two)
    assert (next(events).info, list(feed.occupancy[two])) == ({"name": "eve"}, ["bob", "eve"])
    snapshot = feed.occupancy
    ada.close()
    eve.close()
    assert any(feed.occupancy == {two: {"bob": {"name": "bob"}}} for _ in events)
    assert {channel: list(users) for channel, users in snapshot.items()} == {one: ["ada"], two: ["bob", "eve"]}


def test_a_feed_of_messages_has_no_resync(relay):
    name, room = unique("feed"), unique("room")
    relay.create_feed(name, [room])
    relay.publish(room, "hello", user="ada")
    event = next(iter(relay.follow_feed(name)))
    assert (event.kind, event.source.channel, event.user, event.data) == ("message", room, "ada", "hello")
