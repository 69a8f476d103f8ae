"""One list of scenarios for every worker: the Python package with asyncio and with threads, the Node.js package, and `wrs work`.

The programs in workers/ have the same handler. It prints `start DATA ATTEMPT`. If the data is `fail`, it fails with `no such user`. If it
starts with `wait`, it waits for the file $GO. Then it prints `end DATA`, or `interrupted DATA` if it has lost its task, and succeeds.
"""

import contextlib
import os
import pathlib
import signal
import socket
import sys
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import pytest
from durable_node import API_TOKEN, DurableNode
from processes import PATIENCE, Process, eventually
from test_docs import Line

HERE = pathlib.Path(__file__).resolve().parent
WORKERS = ["asyncio", "blocking", "node", "command"]
NAMESPACES = {"jobs": {"pattern": "work-queue", "queue": {"backoff": "10ms", "attempts": 2}}, "room": {"pattern": "pub-sub"}}
# A lease that outlasts every scenario, so that nothing happens only because it has expired.
HOUR = 3600
# The scenarios mostly wait.
PARALLEL_TRIALS = 4


class Trial:
    """One scenario with one kind of worker, on a queue of its own."""

    def __init__(self, stack: contextlib.ExitStack, kind: str, binary: str, node: DurableNode, folder: pathlib.Path) -> None:
        self.stack, self.kind, self.binary, self.node, self.folder = stack, kind, binary, node, folder
        self.queue = f"jobs:{uuid.uuid4().hex}"

    def add(self, *tasks: str, **parameters: str) -> list[str]:
        return [self.call("POST", "/messages", data=task, params=parameters)["cursor"] for task in tasks]

    def call(self, method: str, path: str = "", **options: Any) -> Any:
        return self.node.call(method, f"/channels/{self.queue}{path}", **options)

    def counts(self) -> dict[str, int]:
        channel = self.call("GET")
        return {state: channel[state] for state in ("ready", "delayed", "blocked", "leased", "dead") if channel[state] != 0}

    def reaches(self, **counts: int) -> None:
        eventually(lambda: self.counts() == counts, self.counts)

    def work(self, *, lease: int = HOUR, concurrency: int = 1, handler: str = "usable", port: int = 0, **variables: str) -> Process:
        """`handler` can also be `missing`, or `hidden`, which looks like a handler and cannot run."""
        url = f"http://127.0.0.1:{port or self.node.port}"
        settings = {"RELAY_URL": url, "RELAY_TOKEN": API_TOKEN, "QUEUE": self.queue, "CONCURRENCY": str(concurrency), "LEASE": str(lease)}
        settings |= {"HANDLER": handler, "GO": str(self.folder / "go"), "PYTHONPATH": str(HERE / "../../clients/python"), **variables}
        if self.kind == "command":
            program = {"usable": HERE / "workers/command", "missing": self.folder / "missing", "hidden": self.folder}[handler]
            flags = ["--url", url, "--auth", API_TOKEN, "--lease", f"{lease}s", "--concurrency", str(concurrency), "--send-stderr"]
            command = [self.binary, "work", self.queue, *flags, "--", str(program)]
        elif self.kind == "node":
            command = ["node", str(HERE / "workers/node_worker.mjs")]
        else:
            command = [sys.executable, "-B", str(HERE / "workers/python_worker.py"), self.kind]
        return Process(self.stack, command, settings)

    def busy_worker(self, **options: Any) -> Process:
        worker = self.work(**options)
        worker.logged("start wait 1\n")
        return worker

    def go(self) -> None:
        (self.folder / "go").touch()


def steps(worker: Process) -> list[str]:
    return [line.strip() for line in worker.lines if line.startswith(("start ", "end ", "interrupted "))]


def takes_steps(worker: Process, *wanted: str) -> None:
    eventually(lambda: steps(worker) == list(wanted), lambda: worker.lines)


Scenario = Callable[[Trial], None]
SCENARIOS: list[Scenario] = []


def scenario(function: Scenario) -> Scenario:
    SCENARIOS.append(function)
    return function


@scenario
def success_is_acknowledged_and_failure_is_retried_until_the_task_is_dead(trial: Trial) -> None:
    trial.add("zoë", "fail")
    takes_steps(trial.work(), "start zoë 1", "end zoë", "start fail 1", "start fail 2")
    trial.reaches(dead=1)
    assert "no such user" in trial.call("GET", "/dead")[0]["error"]


@scenario
def a_binary_task_arrives_as_its_bytes(trial: Trial) -> None:
    trial.call("POST", "/messages", data=b"bytes", headers={"Content-Type": "application/octet-stream"})
    takes_steps(trial.work(), "start bytes 1", "end bytes")
    trial.reaches()


@scenario
def no_more_tasks_are_leased_than_can_run(trial: Trial) -> None:
    trial.add("wait", "wait", "wait")
    worker = trial.work(concurrency=2)
    takes_steps(worker, "start wait 1", "start wait 1")
    time.sleep(0.3)
    assert trial.counts() == {"ready": 1, "leased": 2}
    trial.go()
    trial.reaches()


@scenario
def tasks_of_a_group_run_in_order(trial: Trial) -> None:
    trial.add("fail", "next", group="acme")
    takes_steps(trial.work(concurrency=2), "start fail 1", "start fail 2", "start next 1", "end next")


@scenario
def a_task_outlasts_its_lease_also_while_the_worker_stops(trial: Trial) -> None:
    trial.add("wait", "next")
    worker = trial.busy_worker(lease=4)
    worker.process.terminate()
    time.sleep(4.5)
    assert trial.counts() == {"ready": 1, "leased": 1}
    trial.go()
    assert (worker.process.wait(PATIENCE), trial.counts()) == (0, {"ready": 1})
    takes_steps(worker, "start wait 1", "end wait")


@scenario
def a_signal_that_arrives_twice_counts_once(trial: Trial) -> None:
    trial.add("wait")
    worker = trial.busy_worker()
    os.killpg(worker.process.pid, signal.SIGINT)
    time.sleep(0.02)
    worker.process.send_signal(signal.SIGINT)
    time.sleep(0.7)
    trial.go()
    assert (worker.process.wait(PATIENCE), trial.counts()) == (0, {})
    takes_steps(worker, "start wait 1", "end wait")


@scenario
def a_later_signal_ends_the_worker_and_keeps_the_task(trial: Trial) -> None:
    trial.add("wait")
    worker = trial.busy_worker(lease=2)

    def has_ended() -> bool:
        worker.process.terminate()
        time.sleep(0.3)
        return worker.process.poll() is not None

    eventually(has_ended, lambda: worker.lines)
    assert worker.process.returncode != 0
    trial.reaches(ready=1)


@scenario
def an_idle_worker_stops_at_a_signal(trial: Trial) -> None:
    trial.add("first")
    worker = trial.work()
    trial.reaches()
    worker.process.terminate()
    assert worker.process.wait(PATIENCE) == 0


@scenario
def a_cancel_interrupts_the_handler_whatever_the_length_of_the_lease(trial: Trial) -> None:
    [cursor, _] = trial.add("wait", "next")
    worker = trial.busy_worker()
    trial.call("POST", f"/tasks/{cursor}/cancel")
    takes_steps(worker, "start wait 1", "interrupted wait", "start next 1", "end next")
    trial.reaches()
    assert "cannot" not in "".join(worker.lines).lower()


@scenario
def a_worker_that_is_cut_off_interrupts_the_handler_and_ignores_its_result(trial: Trial) -> None:
    trial.add("wait")
    line = Line(trial.node.port)
    worker = trial.busy_worker(lease=3, port=line.port)
    line.cut()
    takes_steps(worker, "start wait 1", "interrupted wait")
    worker.logged("could not be extended")
    trial.reaches(ready=1)
    trial.go()
    line.is_up.set()
    takes_steps(worker, "start wait 1", "interrupted wait", "start wait 2", "end wait")
    trial.reaches()


@scenario
def deleting_the_queue_interrupts_the_handler(trial: Trial) -> None:
    trial.add("wait")
    worker = trial.busy_worker()
    trial.call("DELETE")
    takes_steps(worker, "start wait 1", "interrupted wait")


@scenario
def the_task_of_a_killed_worker_runs_again(trial: Trial) -> None:
    trial.add("wait")
    trial.busy_worker(lease=2).stop()
    trial.go()
    takes_steps(trial.work(), "start wait 2", "end wait")
    trial.reaches()


@scenario
def a_worker_outlasts_a_crash_of_the_server(trial: Trial) -> None:
    trial.node = DurableNode(trial.stack, trial.binary, trial.folder, NAMESPACES)
    trial.add("wait", "next")
    worker = trial.busy_worker()
    trial.node.kill()
    trial.go()
    worker.logged("end wait\n")
    trial.node.start()
    takes_steps(worker, "start wait 1", "end wait", "start next 1", "end next")
    trial.reaches()


@scenario
def a_handler_that_cannot_run_ends_the_worker_and_uses_no_attempt(trial: Trial) -> None:
    [cursor] = trial.add("task")
    for handler in ("missing", "hidden"):
        worker = trial.work(handler=handler)
        assert worker.process.wait(PATIENCE) == 1, worker.lines
        task = trial.call("GET", f"/tasks/{cursor}")
        assert (task["state"], task["attempts"]) == ("ready", 0), worker.lines


@scenario
def a_worker_that_is_refused_ends_with_an_error(trial: Trial) -> None:
    trial.queue = trial.queue.replace("jobs", "room")
    trial.call("PUT", json={})
    worker = trial.work()
    assert worker.process.wait(PATIENCE) == 1
    worker.logged("not a work queue")


@scenario
def a_proxy_gets_no_request_for_this_machine(trial: Trial) -> None:
    proxy = trial.stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    proxy.setblocking(False)
    address = f"http://127.0.0.1:{proxy.getsockname()[1]}"
    trial.add("task")
    trial.work(HTTP_PROXY=address, http_proxy=address, NO_PROXY="", no_proxy="", NODE_USE_ENV_PROXY="1")
    trial.reaches()
    with pytest.raises(BlockingIOError):
        proxy.accept()


Trials = dict[tuple[Scenario, str], Future[None]]


@pytest.fixture(scope="module")
def trials(request: pytest.FixtureRequest, binary: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Trials]:
    """Starts the selected trials, several at a time."""

    def run(play: Scenario, kind: str, folder: pathlib.Path) -> None:
        with contextlib.ExitStack() as stack:
            play(Trial(stack, kind, binary, node, folder))

    selected = [item.callspec.params for item in request.session.items if isinstance(item, pytest.Function) and item.function is test_worker]
    pairs: list[tuple[Any, Any]] = [(each["play"], each["kind"]) for each in selected]
    with contextlib.ExitStack() as stack:
        node = DurableNode(stack, binary, tmp_path_factory.mktemp("node"), NAMESPACES)
        threads = ThreadPoolExecutor(PARALLEL_TRIALS)
        stack.callback(threads.shutdown, cancel_futures=True)
        yield {pair: threads.submit(run, pair[0], pair[1], tmp_path_factory.mktemp("trial")) for pair in pairs}


@pytest.mark.parametrize("kind", WORKERS)
@pytest.mark.parametrize("play", SCENARIOS)
def test_worker(trials: Trials, play: Scenario, kind: str) -> None:
    trials[play, kind].result(10 * PATIENCE)
