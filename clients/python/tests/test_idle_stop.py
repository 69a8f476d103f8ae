"""The stop of a worker that waits for tasks. The npm package has the same cases."""

import asyncio
import threading
import time

import pytest
from support import PATIENCE, both_clients, tasks, unique, working
from wrs_client import Relay, RelayError
from wrs_client._work.requests import Requests

# With this wait, a slow machine cannot be taken for a wait that was not ended. The timeout of a request is 15 seconds.
LONG_WAIT_SECONDS = 14


def noting(kind, runs):
    async def note(task):
        runs.append(task.attempt)
        await asyncio.sleep(0)

    return (lambda task: runs.append(task.attempt)) if kind is Relay else note


@pytest.fixture
def polled(monkeypatch):
    """An event that is set just before each request for tasks."""
    event, lease = threading.Event(), Requests.lease
    monkeypatch.setattr(Requests, "lease", lambda *arguments: event.set() or lease(*arguments))
    return event


@both_clients
@pytest.mark.parametrize("is_overtaken", [False, True])
def test_an_idle_worker_stops_at_once(wrs, kind, is_overtaken, polled, monkeypatch):
    monkeypatch.setattr("wrs_client._work.requests.WAIT", f"{LONG_WAIT_SECONDS}s")
    if is_overtaken:
        overtaken, lease, end_wait = threading.Event(), Requests.lease, Requests.end_wait
        monkeypatch.setattr(Requests, "end_wait", lambda self: end_wait(self) or overtaken.set())
        monkeypatch.setattr(
            Requests, "lease", lambda *given: polled.set() or (overtaken.wait(PATIENCE) and lease(*given))
        )
    with working(kind, wrs, unique("jobs"), noting(kind, [])):
        assert polled.wait(PATIENCE)
        time.sleep(0.1)
        stopped_at = time.monotonic()
    assert time.monotonic() - stopped_at < LONG_WAIT_SECONDS / 2


@pytest.mark.parametrize("reaction", ["ignored", "refused", "unanswered"])
def test_a_task_that_arrives_after_the_stop_is_released_if_the_wait_cannot_be_ended(wrs, reaction, polled, monkeypatch):
    jobs, runs, published, ended = unique("jobs"), [], [], threading.Event()

    def end_wait(_):
        if not published:
            published.append(wrs.relay.publish(jobs, "late"))
        if reaction == "refused":
            raise RelayError("No.", 403)
        if reaction == "unanswered":
            ended.wait()

    monkeypatch.setattr("wrs_client._work.requests.WAIT", f"{LONG_WAIT_SECONDS}s")
    monkeypatch.setattr(Requests, "end_wait", end_wait)
    with working(Relay, wrs, jobs, noting(Relay, runs)):
        assert polled.wait(PATIENCE)
    ended.set()
    assert (tasks(wrs, jobs), runs) == ([("ready", 0)], [])


@both_clients
def test_a_task_that_races_a_stop_has_either_run_once_or_is_ready_with_all_its_attempts(wrs, kind, polled, monkeypatch):
    monkeypatch.setattr("wrs_client._work.worker.ROUND_SECONDS", 0.002)
    for milliseconds in range(0, 30, 2):
        jobs, runs = unique("jobs"), []
        publisher = threading.Timer(0.01, wrs.relay.publish, [jobs, "racing"])
        polled.clear()
        with working(kind, wrs, jobs, noting(kind, runs), lease=600, concurrency=2):
            assert polled.wait(PATIENCE)
            publisher.start()
            time.sleep(milliseconds / 1000)
        publisher.join()
        assert (tasks(wrs, jobs), runs) in [([], [1]), ([("ready", 0)], [])]
