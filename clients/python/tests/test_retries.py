"""The keys and retries of the Python package, against a server that follows a script. clients/js/test/retries.test.mjs has the same cases for Node.js."""

import asyncio
import contextlib
import json
import os
import re
import threading
import time
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import pytest
from wrs_client import AsyncRelay, Relay, RelayError
from wrs_client._client import Client
from wrs_client._http import Http
from wrs_client._io import NetworkError, Request, Response
from wrs_client._keys import PublisherPool

NUMBERED = re.compile(r"~([\w-]{22})\.(0|[1-9]\d*)\.(0|[1-9]\d*)")

Reply = Callable[[list[str]], tuple[int, Any] | None]
"""The status and the body for a message to these channels. `None` loses the response."""


def lose(_channels: list[str]) -> None:
    return None


def refuse(status: int, code: str | None = None) -> Reply:
    return lambda _: (status, {"message": "No.", "code": code})


def page(status: int) -> Reply:
    return lambda _: (status, "<html>")


def results(**result: Any) -> Reply:
    return lambda channels: (200, {"message": "No.", "keys": "strict", "data": [result] * len(channels)})


STORE = results(status=200, cursor="a-1")


class Scripted(ThreadingHTTPServer):
    """Responds with each of `script`, and then stores everything."""

    request_queue_size = 64

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.script: list[Reply] = []
        self.queries: list[dict[str, str]] = []
        self.keys: list[str] = []


class Handler(BaseHTTPRequestHandler):
    server: Scripted

    def do_POST(self) -> None:
        [message] = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["messages"]
        self.server.queries.append(dict(parse_qsl(urlsplit(self.path).query)))
        self.server.keys.append(message["key"])
        if reply := (self.server.script.pop(0) if self.server.script else STORE)(message["channels"]):
            status, body = reply
            self.send_response_only(status)
            self.send_header("Content-Type", "text/html" if isinstance(body, str) else "application/problem+json")
            self.end_headers()
            self.wfile.write((body if isinstance(body, str) else json.dumps(body)).encode())


@pytest.fixture
def server() -> Iterator[Scripted]:
    with Scripted() as scripted:
        threading.Thread(target=scripted.serve_forever, args=[0.02]).start()
        yield scripted
        scripted.shutdown()


@pytest.fixture(params=["blocking", "asyncio"])
def publish(request: pytest.FixtureRequest, server: Scripted) -> Iterator[Callable[..., Any]]:
    if request.param == "blocking":
        with Relay(server.url, retry_for=600) as relay:
            yield relay.publish
    else:
        client = AsyncRelay(server.url, retry_for=600)
        yield lambda *arguments, **options: asyncio.run(client.publish(*arguments, **options))


@pytest.fixture
def move_clock(monkeypatch: pytest.MonkeyPatch) -> Callable[[int], None]:
    """Stops the wall clock, and returns a function that moves it by some seconds."""
    steps = [int(time.time())]
    monkeypatch.setattr(time, "time", lambda: float(sum(steps)))
    return steps.append


def publisher_of(key: str) -> str:
    match = NUMBERED.fullmatch(key)
    assert match, key
    return match[1]


@pytest.mark.usefixtures("move_clock")
def test_calls_that_follow_each_other_share_a_publisher(server: Scripted, publish: Callable[..., Any]) -> None:
    publish("a", "first")
    publish("b", "own", key="invoice-1")
    publish(["a", "b"], "second")
    publisher = publisher_of(server.keys[0])
    assert (server.keys, server.queries) == (
        [f"~{publisher}.0.0", "invoice-1", f"~{publisher}.1.1"],
        [{"keys": "strict", "errors": "each"}] * 3,
    )


@pytest.mark.usefixtures("move_clock")
def test_the_floor_of_a_key_is_the_lowest_unfinished_sequence() -> None:
    pool = PublisherPool()
    first, second, third = pool.next_key(), pool.next_key(), pool.next_key()
    second.finish()
    fourth = pool.next_key()
    first.finish()
    keys = [key.text.split(".") for key in (first, second, third, fourth, pool.next_key())]
    assert [(int(sequence), int(floor)) for _, sequence, floor in keys] == [(0, 0), (1, 0), (2, 0), (3, 0), (4, 2)]
    assert len({publisher for publisher, _, _ in keys}) == 1


@pytest.mark.usefixtures("move_clock")
def test_a_publisher_is_replaced_before_a_sequence_is_256_above_its_floor() -> None:
    pool = PublisherPool()
    publisher = publisher_of(pool.next_key().text)
    for sequence in range(1, 256):
        with pool.next_key() as key:
            assert key == f"~{publisher}.{sequence}.0"
    assert publisher_of(pool.next_key().text) != publisher


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
@pytest.mark.usefixtures("move_clock")
def test_a_forked_child_does_not_use_the_publishers_of_its_parent(
    server: Scripted, publish: Callable[..., Any]
) -> None:
    publish("a", "parent")
    if (child := os.fork()) == 0:
        with contextlib.suppress(BaseException):
            publish("a", "child")
        os._exit(0)
    os.waitpid(child, 0)
    publish("a", "parent")
    before, in_child, after = map(publisher_of, server.keys)
    assert before == after != in_child


def test_all_idle_publishers_are_discarded_when_the_wall_clock_has_moved_by_over_five_seconds(
    server: Scripted, move_clock: Callable[[int], None]
) -> None:
    async def count_publishers(seconds: int) -> int:
        move_clock(seconds)
        await asyncio.gather(relay.publish("a", ""), relay.publish("b", ""))
        return len(set(map(publisher_of, server.keys)))

    relay = AsyncRelay(server.url)
    assert [asyncio.run(count_publishers(seconds)) for seconds in (0, 5, 5, 6, -6)] == [1, 1, 1, 2, 3]


def test_a_publisher_that_was_borrowed_during_a_snapshot_serves_only_the_retries_of_its_call(
    server: Scripted, publish: Callable[..., Any], move_clock: Callable[[int], None]
) -> None:
    server.script = [lambda _: move_clock(6)]
    publish("a", "during")
    publish("a", "after")
    first, retry, following = map(publisher_of, server.keys)
    assert first == retry != following


@pytest.mark.parametrize("key", [None, "own"])
def test_only_the_attempts_after_an_uncertain_one_are_resent(
    server: Scripted, publish: Callable[..., Any], key: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    server.script = [refuse(503), lose, refuse(503)]
    publish("a", "text", key=key)
    first, second, third, fourth = (query.get("resent", "") for query in server.queries)
    assert (first, second, len(set(server.keys)), caplog.messages) == ("", "", 1, [])
    assert 0 < int(third) < int(fourth)


def test_channels_that_were_never_sent_are_not_resent(server: Scripted, publish: Callable[..., Any]) -> None:
    server.script = [refuse(413), lose]
    publish(["a", "b"], "text")
    assert ["resent" in query for query in server.queries] == [False, False, True, False]


@pytest.mark.parametrize(
    ("script", "status", "is_uncertain"),
    [
        ([refuse(403, "may-not-send")], 403, False),
        ([refuse(503), refuse(403, "may-not-send")], 403, False),
        ([refuse(408), refuse(403, "may-not-send")], 403, False),
        ([lose, refuse(401, "token-expired")], 401, True),
        ([refuse(504), results(status=409, code="closed")], 409, True),
        ([lose, results(status=409, code="outcome-unknown")], 409, True),
        ([page(500)], 500, True),
        ([page(200)], 200, True),
    ],
)
def test_an_error_is_uncertain_if_any_attempt_may_have_been_stored(
    server: Scripted, publish: Callable[..., Any], script: list[Reply], status: int, is_uncertain: bool
) -> None:
    server.script = list(script)
    with pytest.raises(RelayError) as raised:
        publish("a", "text")
    assert (raised.value.status, raised.value.is_uncertain) == (status, is_uncertain)


def test_resending_ends_after_four_minutes_also_if_the_machine_has_slept(
    server: Scripted, publish: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    real_time = time.time
    slept: list[int] = []
    monkeypatch.setattr("time.time", lambda: real_time() + sum(slept))
    server.script = [lambda _: slept.append(120), lambda _: slept.append(121)]
    with pytest.raises(RelayError) as raised:
        publish("a", "text")
    assert (raised.value.is_uncertain, [int(query.get("resent", 0)) >= 120_000 for query in server.queries]) == (
        True,
        [False, True],
    )


class Outage:
    """A network and its clock. `state_of` gets a node's name and the seconds so far. Each request first waits `slot_seconds`."""

    def __init__(self, state_of: Callable[[str, float], str], slot_seconds: float = 0) -> None:
        self._state_of = state_of
        self._slot_seconds = slot_seconds
        self._seconds = 0.0

    def monotonic(self) -> float:
        return self._seconds

    time = monotonic

    async def sleep(self, seconds: float) -> None:
        self._seconds += seconds

    async def local[T](self, create: Callable[[], T]) -> T:
        return create()

    async def send(self, build: Callable[[], Request]) -> Response:
        self._seconds += self._slot_seconds
        request = build()
        state = self._state_of(request.node.host, self._seconds)
        if state == "up":
            return Response(200, {}, b'{"keys":"strict","data":[{"status":200,"cursor":"a-1"}]}')
        if state == "down":
            raise NetworkError("unreachable")
        self._seconds += request.silent_seconds
        raise NetworkError("timeout")

    def publish(self, nodes: list[str], retry_for: float) -> Any:
        with pytest.MonkeyPatch.context() as patch:
            for module in ("_http", "_delivery", "_sharing"):
                patch.setattr(f"wrs_client.{module}.time", self)
            http = Http(self, [f"http://{node}" for node in nodes], None, retry_for)
            return asyncio.run(Client(http).publish("room:a", "x" * 150_000))


@pytest.mark.parametrize(("later_state", "seconds_min", "seconds_max"), [("down", 29, 35), ("silent", 49, 50)])
def test_each_timeout_of_a_large_publish_extends_its_retries_only_once(
    later_state: str, seconds_min: int, seconds_max: int
) -> None:
    outage = Outage(lambda _, seconds: later_state if seconds else "silent")
    with pytest.raises(RelayError) as raised:
        outage.publish(["a"], 30)
    assert raised.value.is_uncertain
    assert seconds_min < outage.monotonic() < seconds_max


def test_the_time_for_an_upload_and_a_probe_of_a_silent_node_does_not_prevent_the_retry_on_another() -> None:
    outage = Outage(lambda node, _: "silent" if node == "a" else "up")
    assert outage.publish(["a", "b"], 20).cursor == "a-1"


def test_the_wait_for_a_request_slot_counts_towards_retry_for() -> None:
    outage = Outage(lambda node, _: "silent" if node == "a" else "up", slot_seconds=10)
    # The publish and its probe wait 10 seconds each, and the timeout counts as 15.
    with pytest.raises(RelayError):
        outage.publish(["a", "b"], 34)
    assert outage.publish(["a", "b"], 36).cursor == "a-1"
