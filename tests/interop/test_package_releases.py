"""The Python package with the last released server that has no `acks`, `replace`, `stack` and pauses."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from processes import PATIENCE, eventually, released
from python_package import tasks, unique
from wrs_client import AsyncRelay, Nack, Relay, RelayError
from wrs_client.testing import Server

pytestmark = pytest.mark.nightly


@pytest.fixture(scope="module")
def old_wrs():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("WRS_BIN", released("build-released", "6f57215"))
        with Server() as server:
            yield server


@pytest.mark.parametrize("kind", [Relay, AsyncRelay])
@pytest.mark.parametrize("concurrency", [1, 20])
def test_each_job_runs_once_on_a_server_that_ignores_acks(old_wrs, kind, concurrency, caplog):
    jobs, ran, stop = unique("jobs"), [], threading.Event()
    for number in range(6):
        old_wrs.relay.publish(jobs, number)

    def handle(task):
        ran.append(task.json())
        if task.json() == 5:
            raise Nack("no such user", dead=True)

    def work():
        running = kind(old_wrs.url, old_wrs.api_token).work(jobs, handle, concurrency=concurrency, lease=3600, stop=stop)
        return running and asyncio.run(running)

    with ThreadPoolExecutor() as threads:
        worker = threads.submit(work)
        try:
            eventually(lambda: tasks(old_wrs, jobs) == [("dead", 1)], lambda: tasks(old_wrs, jobs))
        finally:
            stop.set()
        worker.result(PATIENCE)
    assert (sorted(ran), caplog.messages) == (list(range(6)), [])


def test_a_replace_or_pause_without_effect_is_an_error(old_wrs):
    jobs = unique("jobs")
    with pytest.raises(RelayError, match="ignored `replace`") as raised:
        old_wrs.relay.publish(jobs, "a", group=7, replace=True)
    assert (raised.value.status, raised.value.is_uncertain, tasks(old_wrs, jobs)) == (501, True, [("ready", 0)])
    with pytest.raises(RelayError, match="not found"):
        old_wrs.relay.pause(jobs)
