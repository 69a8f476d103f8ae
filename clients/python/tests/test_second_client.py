"""A worker whose handler writes its stream through another client than the one that has leased the task."""

import asyncio
import contextlib
import pickle
import socket
import sys
import threading
from types import SimpleNamespace

import pytest
from support import (
    PACKAGE,
    PATIENCE,
    Process,
    both_clients,
    tasks,
    unique,
    until,
    working,
)
from wrs_client import AsyncRelay, Relay, RelayError

CONFIG = """
[namespaces.stream]
pattern = "pub-sub"
history = true
closable = true
"""


@pytest.fixture(scope="module")
def other(start_server):
    """A server with streams and without queues."""
    with start_server(CONFIG) as server:
        yield server


def ends(server, channel):
    """The attempt and the kind of each end of a stream."""
    return [
        (message["attempt"], message["end"])
        for event in server.relay.history(channel)
        if "end" in (message := event.json())
    ]


def closed_url(stack):
    """Its port is bound, and does not listen."""
    reservation = stack.enter_context(socket.socket())
    reservation.bind(("127.0.0.1", 0))
    return f"http://127.0.0.1:{reservation.getsockname()[1]}"


@both_clients
@pytest.mark.parametrize("writer", [Relay, AsyncRelay])
def test_the_stream_fails_with_the_last_attempt(wrs, other, kind, writer):
    jobs, channel = unique("jobs"), unique("stream")

    def fail(task):
        with other.relay.stream(channel, task=task):
            raise ValueError

    async def fail_async(task):
        async with AsyncRelay(other.url, other.api_token) as relay, relay.stream(channel, task=task):
            raise ValueError

    handlers = {
        (Relay, Relay): fail,
        (Relay, AsyncRelay): lambda task: asyncio.run(fail_async(task)),
        (AsyncRelay, Relay): lambda task: asyncio.to_thread(fail, task),
        (AsyncRelay, AsyncRelay): fail_async,
    }
    wrs.relay.publish(jobs, "one")
    with working(kind, wrs, jobs, handlers[kind, writer]):
        until(lambda: tasks(wrs, jobs), [("dead", 2)])
    assert ends(other, channel) == [(2, "failed")]


def test_a_child_process_fails_its_stream_and_stops_that_of_a_cancelled_task(wrs, other, stack, tmp_path):
    jobs, failing, cancelled = unique("jobs"), unique("stream"), unique("stream")
    program = tmp_path / "worker.py"
    # The children do not create the client that leases the tasks. Its first node refuses connections.
    program.write_text(f"""
from wrs_client import Relay

def handle(task):
    with Relay({other.url!r}, {other.api_token!r}).stream(task.data, task=task):
        if task.data == {failing!r}:
            raise ValueError
        print("waiting", flush=True)
        task.cancelled.wait({PATIENCE})

if __name__ == "__main__":
    Relay([{closed_url(stack)!r}, {wrs.url!r}], {wrs.api_token!r}).work({jobs!r}, handle, processes=1, lease=3)
""")
    wrs.relay.publish(jobs, failing)
    worker = Process(stack, [sys.executable, "-B", program], {"PYTHONPATH": str(PACKAGE)})
    until(lambda: tasks(wrs, jobs), [("dead", 2)])
    assert ends(other, failing) == [(2, "failed")]

    cursor = wrs.relay.publish(jobs, cancelled).cursor
    worker.logged("waiting")
    wrs.relay.cancel(jobs, cursor)
    until(lambda: other.relay.history(cancelled).is_closed, True)
    assert ends(other, cancelled) == []


def test_the_writer_asks_with_its_own_token_if_the_worker_may_not_read_the_queue(wrs):
    jobs, channel = unique("jobs"), unique("stream")

    def fail(task):
        with wrs.relay.stream(channel, task=task):
            raise ValueError

    wrs.relay.publish(jobs, "one")
    with working(
        AsyncRelay,
        SimpleNamespace(url=wrs.url, api_token=wrs.token("worker", receive=[jobs])),
        jobs,
        lambda task: asyncio.to_thread(fail, task),
    ):
        until(lambda: tasks(wrs, jobs), [("dead", 2)])
    assert ends(wrs, channel) == [(2, "failed")]


def test_a_lost_task_that_the_worker_may_not_read_is_not_taken_for_a_cancelled_one(wrs):
    jobs, channel, ended = unique("own"), unique("stream"), threading.Event()

    async def lose(task):
        async with AsyncRelay(wrs.url, wrs.api_token) as relay:
            with contextlib.suppress(RelayError):
                async with relay.stream(channel, task=task):
                    task.cancelled.set()
        ended.set()

    wrs.relay.publish(jobs, "one")
    with working(AsyncRelay, SimpleNamespace(url=wrs.url, api_token=wrs.token("worker", receive=[jobs])), jobs, lose):
        assert ended.wait(PATIENCE)
    assert not wrs.relay.history(channel).is_closed


def test_a_task_that_is_logged_or_pickled_does_not_reveal_the_token(wrs):
    jobs, copies = unique("jobs"), []
    wrs.relay.publish(jobs, "one")
    with working(Relay, wrs, jobs, lambda task: copies.append(repr([task, vars(task.cancelled), pickle.dumps(task)]))):
        until(lambda: len(copies), 1)
    assert wrs.api_token not in copies[0]
