"""The Python package's batched acks, pauses, replacements and stacks. A gate before the real server records requests and causes faults."""

import asyncio
import contextlib
import http.client
import json
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest
from support import (
    PATIENCE,
    both_clients,
    set_timeout,
    tasks,
    unique,
    until,
    work,
    working,
)
from wrs_client import AsyncRelay, Nack, Relay, RelayError, Task
from wrs_client._work.failure import STACK_BYTES_MAX, stack_text
from wrs_client.testing import Server

Body = dict[str, Any]
Reply = tuple[int, Body] | None
"""`None` loses the response."""
Forward = Callable[[], Reply]


class Gate(ThreadingHTTPServer):
    """Stands in for a `Server`. `on_acks` and `on_poll` handle the requests for leases with and without acks."""

    request_queue_size = 64

    def __init__(self, stack: contextlib.ExitStack, wrs: Server) -> None:
        super().__init__(("127.0.0.1", 0), GateHandler)
        stack.enter_context(self)
        self.target, self.api_token = wrs.url.removeprefix("http://"), wrs.api_token
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.relay = stack.enter_context(Relay(self.url, self.api_token))
        self.requests: list[tuple[str, Body]] = []
        self.on_acks: Callable[[Forward], Reply] = lambda forward: forward()
        self.on_poll = self.on_acks
        self.accepts_stacks = True
        self.opened = threading.Event()
        threading.Thread(target=self.serve_forever, args=[0.02]).start()
        stack.callback(self.shutdown)
        stack.callback(self.opened.set)

    def hold(self, forward: Forward) -> Reply:
        self.opened.wait(2 * PATIENCE)
        return forward()

    def count(self, route: str) -> int:
        return sum(each == route for each, _ in self.requests)

    def batches(self) -> list[tuple[int, int]]:
        return [(len(body["acks"]), body["limit"]) for _, body in self.requests if "acks" in body]


class GateHandler(BaseHTTPRequestHandler):
    server: Gate

    def do_GET(self) -> None:
        """The worker may not read the queue's settings. It would ask again after the default 501."""
        self.send_response_only(403)
        self.end_headers()

    def do_POST(self) -> None:
        def forward() -> Reply:
            if "stack" in body and not self.server.accepts_stacks:
                return 413, {"message": "Too large."}
            with contextlib.closing(http.client.HTTPConnection(self.server.target, timeout=PATIENCE)) as connection:
                connection.request(
                    "POST", self.path, data, {name: self.headers[name] for name in ("Authorization", "Content-Type")}
                )
                response = connection.getresponse()
                return response.status, json.load(response)

        data = self.rfile.read(int(self.headers["Content-Length"]))
        route, body = self.path.rpartition("/")[2], json.loads(data)
        handle = self.server.on_acks if "acks" in body else self.server.on_poll
        # Whether a stopping worker asks to end its wait depends on timing.
        ends_wait = body.get("acks") == []
        if not ends_wait:
            self.server.requests.append((route, body))
        if reply := handle(forward) if route == "leases" and not ends_wait else forward():
            self.send_response_only(reply[0])
            self.send_header("Content-Type", "application/problem+json")
            with contextlib.suppress(ConnectionError):
                self.end_headers()
                self.wfile.write(json.dumps(reply[1]).encode())


@pytest.fixture
def gate(stack: contextlib.ExitStack, wrs: Server) -> Gate:
    return Gate(stack, wrs)


@pytest.fixture
def never_overdue(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine, overdue acks would change the requests. They would also hide an ack that nothing else sends."""
    monkeypatch.setattr("wrs_client._work.fetcher.ACK_WAIT_SECONDS_MAX", 2 * PATIENCE)


def filled(wrs: Server, count: int) -> str:
    jobs: str = unique("jobs")
    wrs.relay.request(
        "POST", "/messages", {"messages": [{"channels": [jobs], "data": number} for number in range(count)]}
    )
    return jobs


def waiting(kind: type, event: Callable[[Task], threading.Event]) -> Callable[[Task], object]:
    """A handler that returns when its task's event is set."""
    return lambda task: event(task).wait(PATIENCE) if kind is Relay else asyncio.to_thread(event(task).wait, PATIENCE)


@both_clients
@pytest.mark.usefixtures("never_overdue")
def test_a_job_takes_one_request_and_the_last_one_before_a_stop_leases_nothing(
    wrs: Server, gate: Gate, kind: type
) -> None:
    jobs, stop = filled(wrs, 5), threading.Event()
    work(kind, gate, jobs, lambda task: stop.set() if task.json() == 3 else None, stop=stop)
    assert (gate.batches(), gate.count("ack"), tasks(wrs, jobs)) == ([(1, 1)] * 3, 1, [("ready", 0)])


@pytest.mark.usefixtures("never_overdue")
def test_acks_beyond_the_limit_of_a_request_go_into_the_next(
    wrs: Server, gate: Gate, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("wrs_client._work.worker.EXTENSION_SECONDS", PATIENCE)
    monkeypatch.setattr("wrs_client._work.fetcher.ACKS_MAX", 5)
    count = 16
    jobs, started, finish = filled(wrs, count), [], threading.Event()
    gate.on_acks = gate.hold

    def handle(task: Task) -> None:
        started.append(task.cursor)
        assert finish.wait(PATIENCE)
        # Removing the task itself would compare in Python, while other threads change the list.
        started.remove(task.cursor)

    with working(Relay, gate, jobs, handle, concurrency=count, lease=3600):
        until(lambda: len(started), count)
        finish.set()
        until(lambda: started, [])
        gate.opened.set()
        until(lambda: sum(size for size, _ in gate.batches()), count)
    assert (max(gate.batches())[0], gate.count("ack"), tasks(wrs, jobs)) == (5, 0, [])


@pytest.mark.usefixtures("never_overdue")
def test_results_beyond_the_bytes_of_a_request_go_into_the_next(
    wrs: Server, gate: Gate, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("wrs_client._work.worker.GATHER_SECONDS", PATIENCE)
    jobs, padding = unique("kept"), "é" * 6000
    cursors = [wrs.relay.publish(jobs, number).cursor for number in range(9)]
    with working(Relay, gate, jobs, lambda task: [task.cursor, padding], concurrency=9, lease=3600, results=True):
        assert all(wrs.relay.result(jobs, cursor, PATIENCE) == [cursor, padding] for cursor in cursors)
    assert ([size for size, _ in gate.batches()], gate.count("ack")) == ([3, 3, 3], 0)


FAULTS: dict[str, Callable[[Forward], Reply]] = {
    "lost request": lambda _: None,
    "lost response": lambda forward: forward() and None,
    "drain": lambda _: (503, {"message": "The node is draining."}),
    "access rule": lambda _: (403, {"message": "No."}),
    "no results": lambda _: (200, {"data": []}),
    "too few results": lambda _: (200, {"data": [], "acks": []}),
    "refused ack": lambda _: (200, {"data": [], "acks": [{"type": "error", "status": 503, "message": "No."}]}),
}


@both_clients
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.usefixtures("never_overdue")
def test_an_ack_without_a_result_is_sent_singly_even_after_a_batch_has_worked(
    wrs: Server, gate: Gate, kind: type, fault: str
) -> None:
    jobs = filled(wrs, 2)
    gate.on_acks = lambda forward: FAULTS[fault](forward) if len(gate.batches()) == 2 else forward()
    with working(kind, gate, jobs, lambda _: None, lease=3600):
        until(lambda: (gate.count("ack"), tasks(wrs, jobs)), (1, []))


@both_clients
@pytest.mark.usefixtures("never_overdue")
def test_after_a_server_has_ignored_a_batch_the_next_acks_are_sent_singly(
    wrs: Server, gate: Gate, kind: type, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("wrs_client._work.fetcher.UNBATCHED_SECONDS", PATIENCE)
    jobs, gate.on_acks = filled(wrs, 4), FAULTS["no results"]
    with working(kind, gate, jobs, lambda _: None, lease=3600):
        until(lambda: tasks(wrs, jobs), [])
    assert (len(gate.batches()), gate.count("ack")) == (1, 4)


@both_clients
@pytest.mark.usefixtures("never_overdue")
def test_an_ack_does_not_wait_for_a_long_poll(
    wrs: Server, gate: Gate, kind: type, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A poll must not count towards this limit, or else the idle workers of a client would delay its busy ones.
    monkeypatch.setattr("wrs_client._io_blocking.REQUESTS_MAX", 1)
    monkeypatch.setattr("wrs_client._io_asyncio.REQUESTS_MAX", 1)
    set_timeout(monkeypatch, 2 * PATIENCE)
    jobs, finish = filled(wrs, 1), threading.Event()
    gate.on_poll = lambda forward: forward() if gate.count("leases") == 1 else gate.hold(forward)
    with working(kind, gate, jobs, waiting(kind, lambda _: finish), concurrency=2):
        until(lambda: gate.count("leases"), 2)
        finish.set()
        until(lambda: (gate.batches(), tasks(wrs, jobs)), ([(1, 0)], []))
        gate.opened.set()


@both_clients
def test_an_ack_does_not_wait_for_a_silent_connection(
    wrs: Server, gate: Gate, kind: type, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_timeout(monkeypatch, 2 * PATIENCE)
    jobs, finish = filled(wrs, 2), [threading.Event(), threading.Event()]
    gate.on_acks = gate.hold
    with working(kind, gate, jobs, waiting(kind, lambda task: finish[int(task.data)]), concurrency=2, lease=3600):
        with monkeypatch.context() as patch:
            patch.setattr("wrs_client._work.fetcher.ACK_WAIT_SECONDS_MAX", 2 * PATIENCE)
            finish[0].set()
            until(gate.batches, [(1, 1)])
        finish[1].set()
        until(lambda: len(tasks(wrs, jobs)), 1)
        gate.opened.set()


@pytest.mark.usefixtures("never_overdue")
def test_a_worker_that_is_cancelled_during_a_batch_gives_its_new_tasks_back(wrs: Server, gate: Gate) -> None:
    jobs = filled(wrs, 2)
    gate.on_acks = gate.hold

    async def main() -> None:
        worker = asyncio.create_task(
            AsyncRelay(gate.url, gate.api_token).work(jobs, lambda _: asyncio.sleep(0), stop=asyncio.Event())
        )
        await asyncio.to_thread(until, gate.batches, [(1, 1)])
        worker.cancel()
        await asyncio.sleep(0)
        gate.opened.set()
        with pytest.raises(asyncio.CancelledError):
            await worker

    asyncio.run(main())
    assert (gate.count("release"), tasks(wrs, jobs)) == (1, [("ready", 0)])


@pytest.mark.parametrize("threads", [0, 1, 2])
def test_a_worker_that_runs_out_of_threads_gives_its_tasks_back(
    wrs: Server, threads: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    jobs, starts = filled(wrs, 2), [threading.Thread.start] * threads

    def start(thread: threading.Thread) -> None:
        if not starts:
            raise RuntimeError("can't start new thread")
        starts.pop()(thread)

    monkeypatch.setattr(threading.Thread, "start", start)
    with pytest.raises(RuntimeError, match="new thread"):
        wrs.relay.work(jobs, print, concurrency=2, stop=threading.Event())
    assert tasks(wrs, jobs) == [("ready", 0)] * 2


def call(kind: type, wrs: Server, method: str, *arguments: Any, **options: Any) -> Any:
    if kind is Relay:
        return getattr(wrs.relay, method)(*arguments, **options)
    return asyncio.run(getattr(AsyncRelay(wrs.url, wrs.api_token), method)(*arguments, **options))


@both_clients
def test_a_paused_queue_leases_only_the_replacement_after_a_resume(wrs: Server, kind: type) -> None:
    jobs = unique("jobs")

    def lease() -> list[str]:
        return [task["cursor"] for task in wrs.relay.request("POST", f"/channels/{jobs}/leases")["data"]]

    call(kind, wrs, "pause", jobs)
    receipts = [call(kind, wrs, "publish", jobs, data, group=7, replace=True) for data in "ab"]
    assert lease() == []
    call(kind, wrs, "resume", jobs)
    assert lease() == [receipts[1].cursor]


@both_clients
def test_a_replace_without_effect_is_an_error(wrs: Server, kind: type) -> None:
    jobs = unique("jobs")
    with pytest.raises(RelayError, match="group"):
        call(kind, wrs, "publish", jobs, "a", replace=True)
    with pytest.raises(RelayError, match="queue"):
        call(kind, wrs, "publish", unique("room"), "a", group=7, replace=True)


def test_a_nack_that_is_too_large_is_sent_without_its_stack(wrs: Server, gate: Gate) -> None:
    jobs, gate.accepts_stacks = filled(wrs, 1), False
    with working(Relay, gate, jobs, int, lease=3600):
        until(lambda: tasks(wrs, jobs), [("dead", 2)])


def descend(depth: int, error: Exception) -> None:
    # Python abbreviates a frame that repeats, so two lines take turns.
    if depth % 2:
        descend(depth - 1, error)
    if depth:
        descend(depth - 1, error)
    raise error


@both_clients
@pytest.mark.parametrize(("failure", "filler"), [(ValueError, "é\ud800"), (Nack, "\x01")])
def test_a_long_stack_keeps_the_message_and_innermost_frame_of_each_cause(
    wrs: Server, kind: type, failure: type[Exception], filler: str
) -> None:
    def handle(_task: Task) -> None:
        try:
            descend(60, OSError("first " + filler * 5000))
        except OSError:
            descend(60, failure("second " + filler * 5000))

    jobs = filled(wrs, 1)
    with working(kind, wrs, jobs, handle):
        until(lambda: tasks(wrs, jobs), [("dead", 2)])
    stack = wrs.relay.request("GET", f"/channels/{jobs}/dead")["data"][0]["stack"]
    assert (stack.count("raise error\n"), stack.endswith("[...]")) == (2, True)
    assert stack.index("OSError: first") < stack.index(f"{failure.__name__}: second")


def test_a_long_or_circular_chain_keeps_both_ends_and_a_hidden_context_stays_hidden() -> None:
    errors = [ValueError(f"<{number}>" + "é" * 5000) for number in range(50)]
    for number, error in enumerate(errors):
        with contextlib.suppress(ValueError):
            descend(20, error)
        error.__cause__ = errors[number - 1]
    text = stack_text(errors[-1])
    assert [number for number in range(50) if f"<{number}>" in text] == [0, 47, 48, 49]
    assert len(text.encode()) <= STACK_BYTES_MAX
    errors[1].__context__, errors[1].__cause__ = errors[0], None
    assert "<0>" not in stack_text(errors[1])
