"""Runs a scenario with each kind of worker: Python's threads, asyncio and processes, the Node.js package, and `wrs work`.

The programs in workers/ have the same handler. It prints `start DATA ATTEMPT`, and then does what the task's data says:

| Data | The handler |
|---|---|
| `fail` | Fails with `no such user`. |
| `wait` | Waits for the file $GO, or until it is cancelled. |
| `leak` | Does the same, but first leaves state behind: a context variable, or a process. |
| `check` | Prints `clean`, unless it finds that state or lacks the context of `work`'s caller. |
| `crash` | Waits like `wait`, and then kills its own process if it has one. Otherwise it raises. |
| `hang` | Waits for $GO without looking for a cancellation. If it is sent one anyway, it prints `ignored`. |
| `block` | Holds the GIL or the event loop while the file $GATE is locked. A command stops its own process. |
| `spin` | Blocks for half a second. |
| `poison` | Kills the whole worker, as a container's memory limit does. |
| `return VALUE` | Returns that JSON value, or a `set`, a `cycle` or `bytes`. With $RESULTS, a package stores it. |

Then it succeeds, and prints `end DATA`. If it has seen a cancellation, it prints `interrupted DATA` instead.

WRS_TEST_PYTHON and WRS_TEST_NODE select the runtimes of the workers. That Python needs the package's dependencies.
"""

import contextlib
import fcntl
import os
import pathlib
import sys
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import Any

import pytest
from durable_node import API_TOKEN, DurableNode
from processes import PATIENCE, ROOT, Process, eventually

PROGRAMS = ROOT / "tests/interop/workers"
PYTHON = os.environ.get("WRS_TEST_PYTHON", sys.executable)
NODE = os.environ.get("WRS_TEST_NODE", "node")
WORKERS = ["threads", "asyncio", "processes", "node", "command"]
NAMESPACES = {
    "jobs": {"pattern": "work-queue", "queue": {"backoff": "10ms", "attempts": 2}},
    # With one attempt, a task stays in the state that the attempt has left it in.
    "once": {"pattern": "work-queue", "queue": {"attempts": 1}},
    "thrice": {"pattern": "work-queue", "queue": {"backoff": "10ms", "attempts": 3, "lease": "4s"}},
    "room": {"pattern": "pub-sub"},
}
# A lease that outlasts every scenario, so that nothing happens only because it has expired.
HOUR = 3600
# Many trials poll the same server.
POLL_SECONDS = 0.2


class Trial:
    """One scenario with one kind of worker, on a queue of its own."""

    def __init__(self, stack: contextlib.ExitStack, kind: str, binary: str, node: DurableNode, folder: pathlib.Path) -> None:
        self.stack, self.kind, self.binary, self.node, self.folder = stack, kind, binary, node, folder
        self._gate = stack.enter_context((folder / "gate").open("w"))
        fcntl.flock(self._gate, fcntl.LOCK_EX)
        self._workers: list[Process] = []
        self.use("jobs")

    def use(self, namespace: str) -> None:
        self.queue = f"{namespace}:{uuid.uuid4().hex}"

    def add(self, *tasks: str, **parameters: str) -> list[str]:
        return [self.call("POST", "/messages", data=task, params=parameters)["cursor"] for task in tasks]

    def call(self, method: str, path: str = "", **options: Any) -> Any:
        return self.node.call(method, f"/channels/{self.queue}{path}", **options)

    def counts(self) -> dict[str, int]:
        channel = self.call("GET")
        return {state: channel[state] for state in ("ready", "delayed", "blocked", "leased", "dead") if channel[state] != 0}

    def reaches(self, **counts: int) -> None:
        deadline = time.monotonic() + PATIENCE
        while (seen := self.counts()) != counts:
            assert time.monotonic() < deadline, (seen, [worker.lines for worker in self._workers])
            time.sleep(POLL_SECONDS)

    def work(
        self,
        *,
        lease: int | None = HOUR,
        concurrency: int = 1,
        time_limit: int | None = None,
        stop_timeout: int | None = None,
        handler: str = "usable",
        port: int = 0,
        **variables: str,
    ) -> Process:
        """`handler` can also be `missing`, or `hidden`, which looks like a handler and cannot run."""
        url = f"http://127.0.0.1:{port or self.node.port}"
        durations = {name: value for name, value in {"lease": lease, "time_limit": time_limit, "stop_timeout": stop_timeout}.items() if value}
        settings = {"RELAY_URL": url, "RELAY_TOKEN": API_TOKEN, "QUEUE": self.queue, "CONCURRENCY": str(concurrency), "HANDLER": handler}
        settings |= {name.upper(): str(value) for name, value in durations.items()}
        settings |= {"GO": str(self.folder / "go"), "GATE": self._gate.name, "PYTHONPATH": str(ROOT / "clients/python"), **variables}
        if self.kind == "command":
            program = {"usable": PROGRAMS / "command", "missing": self.folder / "missing", "hidden": self.folder}[handler]
            flags = ["--url", url, "--auth", API_TOKEN, "--concurrency", str(concurrency), "--send-stderr"]
            flags += [f"--{name.replace('_', '-')}={value}s" for name, value in durations.items()]
            command = [self.binary, "work", self.queue, *flags, "--", str(program)]
        elif self.kind == "node":
            command = [NODE, str(PROGRAMS / "node_worker.mjs")]
        else:
            command = [PYTHON, str(PROGRAMS / "python_worker.py"), self.kind]
        self._workers.append(Process(self.stack, command, settings))
        return self._workers[-1]

    def busy_worker(self, data: str = "wait", **options: Any) -> Process:
        worker = self.work(**options)
        prints(worker, f"start {data} 1")
        return worker

    def go(self) -> None:
        (self.folder / "go").touch()
        fcntl.flock(self._gate, fcntl.LOCK_UN)


def steps(worker: Process) -> list[str]:
    return [line.strip() for line in worker.lines if line.startswith(("start ", "end ", "interrupted "))]


def _until(worker: Process, condition: Callable[[], bool]) -> None:
    """Fails early if the worker's output has ended."""
    eventually(lambda: condition() or not worker.reader.is_alive(), lambda: worker.lines)
    assert condition(), worker.lines


def takes_steps(worker: Process, *wanted: str) -> None:
    _until(worker, lambda: steps(worker) == list(wanted))


def prints(worker: Process, line: str) -> None:
    _until(worker, lambda: f"{line}\n" in worker.lines)


Scenario = Callable[[Trial], None]
Trials = dict[tuple[Scenario, str], Future[None]]


def run_trials(request: pytest.FixtureRequest, binary: str, folders: pytest.TempPathFactory, at_once: int) -> Iterator[Trials]:
    """A fixture that runs the module's selected tests, which have the parameters `play` and `kind`. They mostly wait, so they overlap."""

    def run(play: Scenario, kind: str, folder: pathlib.Path) -> None:
        with contextlib.ExitStack() as stack:
            trial = Trial(stack, kind, binary, node, folder)
            try:
                play(trial)
            finally:
                # A handler that outlives its worker would keep the worker's output open.
                trial.go()

    tests = [item for item in request.session.items if isinstance(item, pytest.Function) and item.module is request.module]
    pairs: list[tuple[Any, Any]] = [(test.callspec.params["play"], test.callspec.params["kind"]) for test in tests]
    with contextlib.ExitStack() as stack:
        node = DurableNode(stack, binary, folders.mktemp("node"), NAMESPACES)
        threads = ThreadPoolExecutor(at_once)
        stack.callback(threads.shutdown, cancel_futures=True)
        trials = {pair: threads.submit(run, pair[0], pair[1], folders.mktemp("trial")) for pair in pairs}
        # Between two tests, pytest removes a variable from the environment. That would break a trial that is iterating over it.
        wait(trials.values(), 20 * PATIENCE)
        yield trials
