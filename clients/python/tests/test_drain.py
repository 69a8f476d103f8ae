"""`Server.drain`. clients/js/test/drain.test.mjs has the same cases."""

import asyncio
import threading
import time

import pytest
from support import tasks, unique
from wrs_client import AsyncRelay, Nack, RelayError, Release


def test_ready_tasks_and_those_that_they_add_run_in_this_thread(wrs):
    queue, seen = unique("kept"), []
    assert wrs.drain(queue, print) == 0
    cursor = wrs.relay.publish(queue, 2).cursor
    wrs.relay.publish(queue, 9, delay="1h")

    def handle(task):
        seen.append((task.json(), threading.get_ident()))
        if task.json():
            wrs.relay.publish(queue, task.json() - 1)
        return "done"

    assert wrs.drain(queue, handle) == 3
    assert seen == [(number, threading.get_ident()) for number in (2, 1, 0)]
    assert (wrs.relay.result(queue, cursor, 0), tasks(wrs, queue)) == ("done", [("delayed", 0)])


def test_delayed_tasks_run_in_the_order_of_their_times(wrs):
    queue, seen = unique("jobs"), []
    for data, delay in ("c", "3h"), ("a", "1h"), ("d", "4h"), ("now", None):
        wrs.relay.publish(queue, data, delay=delay)

    def handle(task):
        seen.append(task.data)
        if seen == ["now"]:
            raise Release("2h")

    assert (wrs.drain(queue, handle, delayed=True), seen) == (5, ["now", "a", "now", "c", "d"])


@pytest.mark.parametrize(
    ("error", "seconds"), [(KeyError("no"), 86400), (Nack("no"), 86400), (Nack("no", delay=600), 600)]
)
def test_an_error_fails_the_attempt_and_is_raised(wrs, error, seconds):
    queue = unique("jobs")
    cursor = wrs.relay.publish(queue, "data").cursor

    def handle(_):
        raise error

    with pytest.raises(type(error)) as raised:
        wrs.drain(queue, handle)
    task = wrs.relay.task(queue, cursor)
    assert (raised.value, task.attempts, "no" in task.error) == (error, 1, True)
    assert task.due / 1000 - time.time() == pytest.approx(seconds, abs=60)
    assert [wrs.drain(queue, repr, delayed=delayed) for delayed in (False, True)] == [0, 1]


def test_an_async_handler_runs_also_in_an_async_test(wrs):
    queue, relay = unique("jobs"), AsyncRelay(wrs.url, wrs.api_token)

    async def handle(task):
        if task.json():
            await relay.publish(queue, task.json() - 1)

    wrs.relay.publish(queue, 1)
    assert wrs.drain(queue, handle) == 2
    wrs.relay.publish(queue, 2)
    assert asyncio.run(asyncio.to_thread(wrs.drain, queue, handle)) == 3


def test_what_cannot_be_drained_does_not_hang(wrs, monkeypatch):
    monkeypatch.setattr("wrs_client._work.drain.ATTEMPTS_MAX", 3)
    queue, room = unique("jobs"), unique("room")
    wrs.relay.publish([queue, room], "data")
    with pytest.raises(RuntimeError, match="always add another"):
        wrs.drain(queue, lambda _: wrs.relay.publish(queue, "again").cursor)
    with pytest.raises(TypeError, match="generator"):
        wrs.drain(queue, lambda _: (yield))
    with pytest.raises(RelayError, match="queue"):
        wrs.drain(room, print)
    wrs.relay.pause(queue)
    assert (wrs.drain(queue, print, delayed=True), tasks(wrs, queue)) == (0, [("ready", 0)])
