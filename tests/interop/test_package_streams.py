"""The stream writer of the Python package."""

import asyncio
import itertools
import threading
import time

import pytest
from processes import PATIENCE, eventually
from python_package import (  # noqa: F401
    tasks,
    unique,
    until,
    workers_stop_quickly,
    working,
    wrs_fixture,
)
from test_packages import LossyLine
from wrs_client import AsyncRelay, Nack, Relay, RelayError, Release, StreamClosed
from wrs_client._http import Http


def stored(wrs, channel):
    return [message.json() for message in wrs.relay.history(channel)]


def text_of(messages):
    return "".join(message.get("text", "") for message in messages)


def write(kind, wrs, channel, block, url=None):
    """Calls the blocking function `block` with a writer of either client."""
    if kind is Relay:
        with Relay(url or wrs.url, wrs.api_token).stream(channel) as out:
            block(out)
        return

    async def main():
        async with AsyncRelay(url or wrs.url, wrs.api_token).stream(channel) as out:
            await asyncio.to_thread(block, out)

    asyncio.run(main())


both_clients = pytest.mark.parametrize("kind", [Relay, AsyncRelay])


@both_clients
def test_2000_chunks_take_few_requests_and_arrive_exactly_despite_a_reload_and_a_crash(wrs, kind, monkeypatch):
    channel, chunks, requests, restarted = unique("stream"), [f"{number} é😀 " for number in range(2000)], [], threading.Event()
    original = Http._request
    monkeypatch.setattr("wrs_client._http.Http._request", lambda self, method, *more: requests.append(method) or original(self, method, *more))

    def read():
        with wrs.relay.follow(channel, since="all") as before_reload:
            next(event for event in before_reload if "text" in event.json())
        for event in wrs.relay.follow(channel, since="all"):
            events.append(event)
            if len(events) == 2:
                wrs.restart(downtime=0.3)
                restarted.set()

    def block(out):
        started = time.monotonic()
        for number, chunk in enumerate(chunks):
            out.write(chunk)
            # A sleep of 1 ms takes much longer on a busy machine.
            time.sleep(max(started + number / 1000 - time.monotonic(), 0))
            if number == 1900:
                assert restarted.wait(PATIENCE)
        out.result = {"chunks": 2000}

    events, reader = [], threading.Thread(target=read, daemon=True)
    reader.start()
    write(kind, wrs, channel, block)
    reader.join(PATIENCE)
    *messages, end = events
    assert text_of(message.json() for message in messages) == "".join(chunks)
    assert (messages[-1].json()["end"], messages[-1].json()["result"], end.kind) == ("done", {"chunks": 2000}, "closed")
    print(len(messages), "messages in", requests.count("POST"), "requests")
    assert requests.count("POST") < 200


@both_clients
def test_pending_text_and_progress_are_merged_and_the_last_request_closes(wrs, kind):
    channel, text = unique("stream"), "\x00é😀\ud83d" * 5000 + "end"

    def block(out):
        out.write(text[:1])
        out.write(text[1:])
        progress = {}
        for progress["percent"] in range(101):
            out.progress(progress)
        progress.clear()
        out.result = {"url": "/export.csv"}

    write(kind, wrs, channel, block, f"http://127.0.0.1:{LossyLine(int(wrs.url.rpartition(':')[2])).port}")
    first, *rest = stored(wrs, channel)
    assert (first, text_of(rest), max(len(message.get("text", "")) for message in rest)) == ({"attempt": 1}, text, 8000)
    assert [message["progress"] for message in rest if "progress" in message][-1] == {"percent": 100}
    assert (rest[-1]["end"], rest[-1]["result"], rest[-1]["text"][-3:]) == ("done", {"url": "/export.csv"}, "end")
    assert wrs.relay.history(channel).is_closed


def test_requests_keep_their_interval_and_an_idle_writer_sends_heartbeats(wrs, monkeypatch):
    monkeypatch.setattr("wrs_client._stream.HEARTBEAT_SECONDS", 0.6)
    channel, started = unique("stream"), time.monotonic()
    with wrs.relay.stream(channel) as out:
        for number in range(100):
            out.progress(number)
            time.sleep(0.01)
        seconds = time.monotonic() - started
        until(lambda: stored(wrs, channel)[-1] == {"attempt": 1} and {"attempt": 1, "progress": 99} in stored(wrs, channel), True)
    assert sum("progress" in message for message in stored(wrs, channel)) <= seconds / 0.5 + 1


@both_clients
def test_an_exception_fails_the_stream_without_showing_its_text(wrs, kind):
    channel = unique("stream")

    def block(out):
        out.write("partial")
        out.error = "Please try again."
        raise ValueError("the password is wrong")

    with pytest.raises(ValueError, match="password"):
        write(kind, wrs, channel, block)
    messages = stored(wrs, channel)
    assert (text_of(messages), messages[-1]["end"], messages[-1]["error"], "password" in str(messages)) == ("partial", "failed", "Please try again.", False)


@pytest.mark.parametrize(
    ("block", "error"),
    [
        (lambda out: out.write(b"bytes"), TypeError),
        (lambda out: out.write("é" * (4 * 1024 * 1024 + 1)), BufferError),
        (lambda out: out.progress(float("nan")), ValueError),
        (lambda out: setattr(out, "result", object()), TypeError),
        (lambda out: setattr(out, "result", "x" * 100_000), RelayError),
        (lambda out: out.progress("x" * 100_000) or eventually(lambda: out.write("x"), str), RelayError),
    ],
)
def test_what_cannot_be_sent_raises_and_still_ends_the_stream(wrs, block, error):
    channel = unique("stream")
    with pytest.raises(error):
        write(Relay, wrs, channel, block)
    assert (stored(wrs, channel)[-1], wrs.relay.history(channel).is_closed) == ({"attempt": 1, "end": "failed", "error": None}, True)


def test_a_writer_works_only_inside_its_block_and_with_the_right_to_send(wrs):
    with pytest.raises(RuntimeError, match="with"):
        wrs.relay.stream(unique("stream")).write("early")
    with pytest.raises(RelayError) as raised, Relay(wrs.url, wrs.token("ada")).stream(unique("stream")):
        pytest.fail("the block must not start")
    assert raised.value.code == "may-not-send"


def test_a_cancelled_coroutine_fails_its_stream(wrs):
    channel = unique("stream")

    async def main():
        async with AsyncRelay(wrs.url, wrs.api_token).stream(channel):
            asyncio.current_task().cancel()
            await asyncio.sleep(PATIENCE)

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(main())
    assert stored(wrs, channel)[-1]["end"] == "failed"


@pytest.mark.parametrize(
    ("errors", "attempts", "end", "left"),
    [
        ([ValueError(), None], [1, 2], "done", []),
        ([ValueError(), ValueError()], [1, 2], "failed", [("dead", 2)]),
        ([Nack(dead=True)], [1], "failed", [("dead", 1)]),
        ([ValueError(), Release(), None], [1, 2, 3], "done", []),
    ],
)
def test_the_stream_of_a_task_ends_with_its_last_attempt(wrs, errors, attempts, end, left):
    jobs, channel, outcomes = unique("jobs"), unique("stream"), iter(errors)

    def handle(task):
        with wrs.relay.stream(channel, task=task) as out:
            out.write("text")
            if error := next(outcomes):
                raise error

    wrs.relay.publish(jobs, "one")
    with working(Relay, wrs, jobs, handle):
        until(lambda: tasks(wrs, jobs) == left and wrs.relay.history(channel).is_closed, True)
    messages = stored(wrs, channel)
    assert [attempt for attempt, _ in itertools.groupby(message["attempt"] for message in messages)] == attempts
    assert [message["end"] for message in messages if "end" in message] == [end]


@pytest.mark.parametrize("when", ["queued", "running"])
def test_a_closed_stream_stops_its_writer_and_acknowledges_the_task(wrs, when):
    jobs, channel, continued = unique("jobs"), unique("stream"), []

    async def handle(task):
        async with AsyncRelay(wrs.url, wrs.api_token).stream(channel, task=task) as out:
            wrs.relay.close_stream(channel)
            for _ in range(100 * PATIENCE):
                out.write("more")
                await asyncio.sleep(0.01)
            raise AssertionError("was not stopped")
        continued.append(task.attempt)

    if when == "queued":
        wrs.relay.close_stream(channel)
    wrs.relay.publish(jobs, "one")
    with working(AsyncRelay, wrs, jobs, handle):
        until(lambda: tasks(wrs, jobs), [])
    assert (continued, text_of(stored(wrs, channel))) == ([1], "")


def test_a_block_swallows_only_the_close_of_its_own_stream(wrs):
    outer, inner = unique("stream"), unique("stream")
    wrs.relay.close_stream(outer)
    with wrs.relay.stream(outer) as closed:
        with pytest.raises(StreamClosed), wrs.relay.stream(inner):
            closed.write("refused")
        closed.write("swallowed")
    assert stored(wrs, inner)[-1]["end"] == "failed"


@pytest.mark.parametrize(("action", "is_closed"), [("cancel", True), ("lose", False)])
def test_a_handler_that_has_lost_its_task_does_not_report_done(wrs, action, is_closed):
    jobs, channel, ended = unique("jobs"), unique("stream"), threading.Event()

    def handle(task):
        with wrs.relay.stream(channel, task=task):
            if action == "cancel":
                wrs.relay.cancel(jobs, task.cursor)
            else:
                task.cancelled.set()
            task.cancelled.wait(PATIENCE)
        ended.set()

    wrs.relay.publish(jobs, "one")
    with working(Relay, wrs, jobs, handle, lease=3):
        assert ended.wait(PATIENCE)
    assert (any("end" in message for message in stored(wrs, channel)), wrs.relay.history(channel).is_closed) == (False, is_closed)
