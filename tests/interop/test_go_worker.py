"""examples/clients/worker.go against a real server. The provider that its handler calls, and a proxy in front of the server, are the test's own."""

import contextlib
import os
import pathlib
import re
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest
import requests
from processes import PATIENCE, ROOT, Process, eventually, installed, reserve_port
from python_package import tasks, unique
from wrs_client.testing import Server

# The status, the headers and the body.
type Response = tuple[int, dict[str, str], bytes]
OK: Response = (200, {}, b"")
REDIRECT: Response = (302, {"Location": "/login"}, b"")


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> pathlib.Path:
    path = tmp_path_factory.mktemp("go") / "worker"
    # Without modules and a GOPATH, only the standard library can be imported.
    variables = os.environ | {"GO111MODULE": "off", "GOPATH": str(path.parent)}
    subprocess.run([installed("go"), "build", "-o", path, ROOT / "examples/clients/worker.go"], env=variables, check=True)
    return path


@pytest.fixture(scope="module")
def wrs(binary: str) -> Iterator[Server]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("WRS_BIN", binary)
        with Server() as server:
            yield server


def serve(stack: ExitStack, respond: Callable[[str, bytes], Response], posted: dict[bytes, str] | None = None) -> str:
    """`posted` gets the Content-Type of each body."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b'{"message":"Please log in."}')

        def do_POST(self) -> None:
            content = self.rfile.read(int(self.headers["Content-Length"]))
            if posted is not None:
                posted[content] = self.headers["Content-Type"]
            status, headers, body = respond(self.path, content)
            with contextlib.suppress(ConnectionError):
                self.send_response(status)
                for name, value in headers.items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(body)

    server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
    threading.Thread(target=server.serve_forever, args=[0.05]).start()
    stack.callback(server.shutdown)
    return f"http://127.0.0.1:{server.server_port}"


def stop_without_failed_requests(worker: Process) -> None:
    """The worker reports its last outcome before it exits, so its log is complete."""
    worker.stop(signal.SIGTERM)
    assert [line for line in worker.lines if re.search(r"retrying|of task \S+ has failed", line)] == []
    assert worker.process.returncode == 0, worker.lines


class Trial:
    """A queue, and a provider that responds by the task's data. It keeps the task `slow` until `finish` is set."""

    def __init__(self, stack: ExitStack, wrs: Server, program: pathlib.Path) -> None:
        self.stack, self.wrs, self.program, self.queue = stack, wrs, program, unique("jobs")
        self.received: list[str] = []
        self.posted: dict[bytes, str] = {}
        self.finish = threading.Event()
        stack.callback(self.finish.set)

    def _provide(self, _path: str, body: bytes) -> Response:
        self.received.append(body.decode(errors="replace"))
        if body == b"slow":
            self.finish.wait()
        responses: dict[bytes, Response] = {b"bad": (500, {}, b""), b"moved": REDIRECT, b"throttled": (429, {"Retry-After": "600"}, b"")}
        return responses.get(body, OK)

    def forward(self, path: str, body: bytes) -> Response:
        response = requests.post(self.wrs.url + path, body, headers={"Authorization": f"Bearer {self.wrs.api_token}"}, timeout=PATIENCE)
        return response.status_code, {"Content-Type": response.headers["Content-Type"]}, response.content

    def start(self, *flags: str, nodes: list[str] | None = None, token: str | None = None) -> Process:
        command = [str(self.program), "-queue", self.queue, "-provider", serve(self.stack, self._provide, self.posted), *flags]
        return Process(self.stack, command, {"RELAY_URLS": ",".join(nodes or [self.wrs.url]), "WRS_AUTH_TOKEN": token or self.wrs.api_token})

    def add(self, data: object) -> str:
        return str(self.wrs.relay.publish(self.queue, data).cursor)

    def add_slow(self) -> str:
        cursor = self.add("slow")
        eventually(lambda: "slow" in self.received, lambda: self.received)
        return cursor

    def state(self) -> Any:
        return self.wrs.relay.request("GET", f"/channels/{self.queue}")["data"]

    def wait_for_error(self, cursor: str, part: str) -> None:
        error = lambda: getattr(self.wrs.relay.task(self.queue, cursor), "error", None)
        eventually(lambda: part in (error() or ""), error)

    def wait_for(self, **totals: int) -> None:
        eventually(lambda: totals.items() <= self.state()["totals"].items(), self.state)


@pytest.fixture
def trial(stack: ExitStack, wrs: Server, program: pathlib.Path) -> Trial:
    return Trial(stack, wrs, program)


def test_a_task_succeeds_or_fails_with_its_error(trial: Trial) -> None:
    trial.add("good")
    cursor = trial.add("bad")
    worker = trial.start("-lease", "1h")
    trial.wait_for(succeeded=1)
    trial.wait_for_error(cursor, "the provider has responded with 500 Internal Server Error")
    stop_without_failed_requests(worker)


def test_a_task_is_posted_as_it_was_published(trial: Trial) -> None:
    for data in ('{"to":"ada"}', "{josé", "42", b"\x00\xff"):
        trial.add(data)
    trial.start()
    trial.wait_for(succeeded=4)
    text = "text/plain; charset=utf-8"
    assert trial.posted == {b'{"to":"ada"}': "application/json", "{josé".encode(): text, b"42": text, b"\x00\xff": "application/octet-stream"}


def test_a_redirect_of_the_provider_fails_the_attempt(trial: Trial) -> None:
    trial.start()
    trial.wait_for_error(trial.add("moved"), "the provider has responded with 302 Found")


def test_a_silent_provider_fails_the_attempt(trial: Trial) -> None:
    trial.start("-provider-timeout", "100ms")
    trial.wait_for_error(trial.add("slow"), "Client.Timeout exceeded")


def test_a_redirect_in_front_of_wrs_confirms_nothing(trial: Trial) -> None:
    redirecting = serve(trial.stack, lambda path, body: REDIRECT if path.endswith("/ack") else trial.forward(path, body))
    trial.add("good")
    worker = trial.start("-concurrency", "1", "-lease", "1h", nodes=[redirecting, trial.wrs.url])
    trial.wait_for(succeeded=1, failed=0)
    worker.logged("retrying: 302 Found")


def test_a_task_that_outlasts_its_lease_is_extended(trial: Trial) -> None:
    lease = 6
    trial.start("-lease", f"{lease}s")
    trial.add_slow()
    time.sleep(lease + 1)
    trial.finish.set()
    trial.wait_for(succeeded=1, failed=0)
    assert trial.received == ["slow"]


def test_a_cancelled_task_ends_its_handler(trial: Trial) -> None:
    worker = trial.start("-lease", "6s", "-concurrency", "1")
    trial.wrs.relay.cancel(trial.queue, trial.add_slow())
    trial.add("good")
    trial.wait_for(succeeded=1)
    worker.logged("has lost its lease")


def test_a_429_of_the_provider_pauses_the_queue_and_uses_no_attempt(trial: Trial) -> None:
    trial.add("throttled")
    worker = trial.start("-lease", "1h")
    eventually(lambda: trial.state()["paused"], trial.state)
    stop_without_failed_requests(worker)
    assert tasks(trial.wrs, trial.queue) == [("delayed", 0)]
    assert trial.state()["pausedUntil"] / 1000 == pytest.approx(time.time() + 600, abs=2 * PATIENCE)


def test_a_429_of_wrs_is_retried_after_its_time(trial: Trial) -> None:
    acks: list[float] = []

    def proxy(path: str, body: bytes) -> Response:
        if path.endswith("/ack"):
            acks.append(time.monotonic())
            if len(acks) == 1:
                return 429, {"Retry-After": "1", "Content-Type": "application/problem+json"}, b'{"message":"Slow down."}'
        return trial.forward(path, body)

    trial.add("good")
    trial.start("-concurrency", "1", nodes=[serve(trial.stack, proxy)])
    trial.wait_for(succeeded=1, failed=0)
    assert acks[1] - acks[0] >= 1


def test_the_next_node_takes_over_from_one_that_fails(trial: Trial) -> None:
    is_broken = threading.Event()
    # This node leases the task. Its proxy then confirms everything with a page of its own.
    failing = serve(trial.stack, lambda path, body: (200, {}, b"<html>") if is_broken.is_set() else trial.forward(path, body))
    closed, unavailable = f"http://127.0.0.1:{reserve_port(trial.stack)}", serve(trial.stack, lambda *_: (503, {}, b""))
    trial.start("-concurrency", "1", nodes=[closed, failing, unavailable, trial.wrs.url])
    trial.add_slow()
    is_broken.set()
    trial.finish.set()
    trial.wait_for(succeeded=1, failed=0)
    assert trial.received == ["slow"]


def test_a_stop_ends_the_waiting_requests_and_lets_a_task_finish(trial: Trial) -> None:
    ended: list[bytes] = []

    def proxy(path: str, body: bytes) -> Response:
        # Only the worker can end this wait within the test's patience.
        response = trial.forward(path, body.replace(b'"20000ms"', b'"60s"'))
        ended.append(body)
        return response

    worker = trial.start("-stop-timeout", "1h", "-lease", "1h", nodes=[serve(trial.stack, proxy)])
    trial.add_slow()
    worker.process.send_signal(signal.SIGTERM)
    eventually(lambda: sum(b'"wait"' in body for body in ended) == 4, lambda: ended, PATIENCE / 2)
    trial.finish.set()
    assert worker.process.wait(PATIENCE) == 0, worker.lines
    trial.wait_for(succeeded=1, failed=0)


def test_a_stop_releases_a_task_that_takes_too_long(trial: Trial) -> None:
    worker = trial.start("-stop-timeout", "10ms")
    trial.add_slow()
    worker.stop(signal.SIGTERM)
    assert (worker.process.returncode, tasks(trial.wrs, trial.queue)) == (0, [("ready", 0)]), worker.lines


def test_a_stop_releases_a_task_that_is_already_in_a_response(trial: Trial) -> None:
    is_leased, is_stopping = threading.Event(), threading.Event()

    def proxy(path: str, body: bytes) -> Response:
        response = trial.forward(path, body)
        if b'"lease"' in response[2]:
            is_leased.set()
            is_stopping.wait(PATIENCE)
        return response

    trial.add("good")
    worker = trial.start("-lease", "1h", nodes=[serve(trial.stack, proxy)])
    assert is_leased.wait(PATIENCE)
    worker.process.send_signal(signal.SIGTERM)
    worker.logged("stopping")
    is_stopping.set()
    assert (worker.process.wait(PATIENCE), trial.received, tasks(trial.wrs, trial.queue)) == (0, [], [("ready", 0)]), worker.lines


def test_a_refused_token_ends_the_worker(trial: Trial) -> None:
    worker = trial.start(token=trial.wrs.token("ada"))
    assert worker.process.wait(PATIENCE) == 1
    worker.logged("403 Forbidden")
