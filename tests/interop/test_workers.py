"""One list of scenarios for every kind of worker. worker_trials.py describes the workers and their handler."""

import os
import signal
import socket
import time
from collections.abc import Iterator

import pytest
from durable_node import DurableNode
from processes import PATIENCE, eventually
from test_docs import Line
from worker_trials import (
    NAMESPACES,
    WORKERS,
    Scenario,
    Trial,
    Trials,
    run_trials,
    takes_steps,
)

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
    trial.use("room")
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


@pytest.fixture(scope="module")
def trials(request: pytest.FixtureRequest, binary: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Trials]:
    yield from run_trials(request, binary, tmp_path_factory, at_once=6)


@pytest.mark.parametrize("kind", WORKERS)
@pytest.mark.parametrize("play", SCENARIOS)
def test_worker(trials: Trials, play: Scenario, kind: str) -> None:
    trials[play, kind].result(0)
