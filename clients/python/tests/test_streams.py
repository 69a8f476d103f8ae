"""The stream writer of the Python package."""

import asyncio
import contextlib
import itertools
import sys
import threading
import time

import pytest
from support import (
    PATIENCE,
    LossyLine,
    both_clients,
    eventually,
    script,
    tasks,
    unique,
    until,
    working,
)
from wrs_client import AsyncRelay, Nack, Relay, RelayError, Release, StreamClosed, Task
from wrs_client._delivery import publish_once
from wrs_client._http import Http
from wrs_client._stream_buffer import StreamBuffer


def stored(wrs, channel):
    """The messages of a stream, without `writer` and `index`. test_stream_releases.py has a reader that depends on those."""
    return [
        {name: value for name, value in message.json().items() if name not in ("writer", "index")}
        for message in wrs.relay.history(channel)
    ]


def text_of(messages):
    return "".join(message.get("text", "") for message in messages)


def write(kind, wrs, channel, block, url=None, token=None, **options):
    """Calls the blocking function `block` with a writer of either client."""
    if kind is Relay:
        with Relay(url or wrs.url, token or wrs.api_token).stream(channel, **options) as out:
            block(out)
        return

    async def main():
        async with AsyncRelay(url or wrs.url, token or wrs.api_token).stream(channel, **options) as out:
            await asyncio.to_thread(block, out)

    asyncio.run(main())


@both_clients
def test_2000_chunks_take_few_requests_and_arrive_exactly_despite_a_reload_and_a_crash(wrs, kind, monkeypatch):
    channel, chunks, requests, restarted = (
        unique("stream"),
        [f"{number} é😀 " for number in range(2000)],
        [],
        threading.Event(),
    )
    original = Http._request
    monkeypatch.setattr(
        "wrs_client._http.Http._request",
        lambda self, method, *more: requests.append(method) or original(self, method, *more),
    )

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
    assert rest[-1] == {"attempt": 1, "end": "done", "result": {"url": "/export.csv"}}
    assert wrs.relay.history(channel).is_closed


def alternate(out, pairs):
    for number in range(pairs):
        out.write("a\n")
        out.event(number)


@pytest.mark.parametrize(("pairs", "interval", "requests"), [(500, None, 52), (5, 0.001, 6)])
def test_text_and_events_that_alternate_share_requests(wrs, monkeypatch, pairs, interval, requests):
    channel, sizes, original = unique("stream"), [], Http._request

    def record(self, method, url, path, *more):
        request = original(self, method, url, path, *more)
        if method == "POST" and f"{channel}/messages" in path:
            sizes.append(len(request.content))
        return request

    monkeypatch.setattr(Http, "_request", record)

    async def main():
        # The sender cannot run before the block waits, so it finds the whole backlog.
        async with AsyncRelay(wrs.url, wrs.api_token).stream(channel, interval=interval) as out:
            alternate(out, pairs)

    asyncio.run(main())
    assert stored(wrs, channel)[1:-1] == [{"attempt": 1, "text": "a\n", "events": [number]} for number in range(pairs)]
    assert [message.json()["index"] for message in wrs.relay.history(channel)] == list(range(pairs + 2))
    assert len(sizes) == requests
    assert max(sizes) <= 8000


def test_messages_that_are_too_large_together_are_sent_one_by_one(start_server, monkeypatch):
    lines, original = [], Http._request

    def record(self, *arguments):
        request = original(self, *arguments)
        lines.append(len(request.content.splitlines()))
        return request

    monkeypatch.setattr(Http, "_request", record)
    namespace = 'small = { pattern = "pub-sub", durable = true, closable = true }'
    with start_server(f'max-message-size = "512B"\n[namespaces]\n{namespace}') as server:

        async def main():
            async with AsyncRelay(server.url, server.api_token).stream("small:1") as out:
                alternate(out, 30)

        asyncio.run(main())
        assert [message.json()["index"] for message in server.relay.history("small:1")] == list(range(32))
    assert [count for count in lines if count > 1] == [10]


def test_requests_keep_their_interval_and_an_idle_writer_sends_heartbeats(wrs, monkeypatch):
    monkeypatch.setattr("wrs_client._stream_sender.HEARTBEAT_SECONDS", 0.6)
    channel, started = unique("stream"), time.monotonic()
    with wrs.relay.stream(channel) as out:
        for number in range(100):
            out.progress(number)
            time.sleep(0.01)
        seconds = time.monotonic() - started
        until(
            lambda: (
                stored(wrs, channel)[-1] == {"attempt": 1} and {"attempt": 1, "progress": 99} in stored(wrs, channel)
            ),
            True,
        )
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
    assert (text_of(messages), messages[-1]["end"], messages[-1]["error"], "password" in str(messages)) == (
        "partial",
        "failed",
        "Please try again.",
        False,
    )


@pytest.mark.parametrize(
    ("block", "error"),
    [
        (lambda out: out.write(b"bytes"), TypeError),
        (lambda out: out.write("é" * (4 * 1024 * 1024 + 1)), BufferError),
        (lambda out: out.event("é" * 4 * 1024 * 1024), BufferError),
        (lambda out: out.event(object()), TypeError),
        (lambda out: out.progress(float("nan")), ValueError),
        (lambda out: setattr(out, "error", object()) or 1 / 0, ZeroDivisionError),
        (lambda out: setattr(out, "error", "x" * 100_000) or 1 / 0, ZeroDivisionError),
        (lambda out: setattr(out, "result", object()), TypeError),
        (lambda out: setattr(out, "result", "x" * 100_000), RelayError),
        (lambda out: out.progress("x" * 100_000) or eventually(lambda: out.write("x"), str), RelayError),
    ],
)
def test_what_cannot_be_sent_raises_and_still_ends_the_stream(wrs, block, error):
    channel = unique("stream")
    with pytest.raises(error):
        write(Relay, wrs, channel, block)
    assert (stored(wrs, channel)[-1], wrs.relay.history(channel).is_closed) == (
        {"attempt": 1, "end": "failed", "error": None},
        True,
    )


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
        with wrs.relay.stream(channel, task=task) as out:
            if action == "cancel":
                wrs.relay.cancel(jobs, task.cursor)
            else:
                task.cancelled.set()
            assert out.cancelled.wait(PATIENCE)
            with pytest.raises(RelayError, match="lost"):
                out.write("late")
        ended.set()

    wrs.relay.publish(jobs, "one")
    with working(Relay, wrs, jobs, handle, lease=3):
        assert ended.wait(PATIENCE)
    assert (any("end" in message for message in stored(wrs, channel)), wrs.relay.history(channel).is_closed) == (
        False,
        is_closed,
    )


def test_events_keep_their_order_with_the_text_and_share_its_limits():
    buffer, call, large, small = StreamBuffer(), {"tool": "search"}, "x" * 9000, "y" * 2990
    buffer.write("ab")
    buffer.add_event(call)
    call.clear()
    buffer.add_event(None)
    buffer.write("c" * 8001)
    for value in (large, small, small, small):
        buffer.add_event(value)
    contents = [
        (len(content.get("text", "")), content.get("events", []))
        for [content] in iter(lambda: buffer.take_batch(1), [{}])
    ]
    assert contents == [
        (2, [{"tool": "search"}, None]),
        (8000, []),
        (1, []),
        (0, [large]),
        (0, [small, small]),
        (0, [small]),
    ]
    buffer.write("x" * 8 * 1024 * 1024)


def raise_from(error, cause):
    raise error from cause


def error_of(out):
    with pytest.raises(StreamClosed) as raised:
        out.write("late")
    return raised.value


@pytest.mark.parametrize(
    ("after_stop", "is_logged"),
    [
        (lambda out: out.write("late"), False),
        (lambda out: raise_from(ValueError("wrapped"), error_of(out)), False),
        (lambda out: raise_from(ValueError("cleanup has failed"), None), True),
        (lambda out: raise_from(ExceptionGroup("tools", [error_of(out)]), None), False),
        (lambda out: raise_from(ExceptionGroup("tools", [error_of(out), ValueError()]), None), True),
    ],
)
def test_stop_reaches_a_waiting_block_and_swallows_what_it_raises(wrs, monkeypatch, caplog, after_stop, is_logged):
    monkeypatch.setattr("wrs_client._stream_sender.HEARTBEAT_SECONDS", 2 * PATIENCE)
    monkeypatch.setattr("wrs_client._stream_sender.CHECK_SECONDS", 0.05)
    channel = unique("stream")
    with wrs.relay.stream(channel) as out:
        wrs.relay.close_stream(channel)
        was_cancelled = out.cancelled.wait(PATIENCE)
        after_stop(out)
    assert (was_cancelled, "raised after Stop" in caplog.text) == (True, is_logged)


@pytest.mark.parametrize("waits", [False, True])
def test_stop_cancels_an_asyncio_block_and_nothing_after_it(wrs, caplog, waits):
    channel = unique("stream")

    async def main():
        relay = AsyncRelay(wrs.url, wrs.api_token)
        # The second block finds the stream already stopped.
        for _ in range(2):
            async with relay.stream(channel):
                wrs.relay.close_stream(channel)
                if waits:
                    await asyncio.Event().wait()
            await asyncio.sleep(0.01)
        return asyncio.current_task().cancelling()

    assert asyncio.run(asyncio.wait_for(main(), PATIENCE)) == 0
    assert caplog.text.count("stopped before its block started") == 1


def test_stop_does_not_swallow_an_exit(wrs):
    channel = unique("stream")
    wrs.relay.close_stream(channel)
    with pytest.raises(SystemExit), wrs.relay.stream(channel):
        sys.exit()


def test_stop_does_not_swallow_a_cancellation_from_outside(wrs):
    channel = unique("stream")
    wrs.relay.close_stream(channel)

    async def main():
        async with AsyncRelay(wrs.url, wrs.api_token).stream(channel):
            try:
                await asyncio.sleep(PATIENCE)
            finally:
                asyncio.current_task().cancel()
                await asyncio.sleep(PATIENCE)

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(main())


def test_an_asyncio_block_is_cancelled_by_a_failure_or_a_lost_task_and_raises_the_cause(wrs):
    async def main(cause):
        task = Task(kind="message", attempt=1)
        async with AsyncRelay(wrs.url, wrs.api_token).stream(unique("stream"), task=task) as out:
            cause(out, task)
            await asyncio.Event().wait()

    for cause, status in [
        (lambda out, _: out.progress("x" * 100_000), 413),
        (lambda _, task: task.cancelled.set(), 409),
    ]:
        with pytest.raises(RelayError) as raised:
            asyncio.run(asyncio.wait_for(main(cause), PATIENCE))
        assert raised.value.status == status


@both_clients
@pytest.mark.parametrize("reason", ["done", "failed"])
@pytest.mark.parametrize("when", ["before", "during"])
def test_a_finished_stream_makes_a_block_raise_and_a_job_run_without_output(wrs, caplog, kind, reason, when):
    finished = []

    def run(**options):
        channel = unique("stream")

        def end():
            if reason == "done":
                wrs.relay.request("POST", f"/channels/{channel}/close", {"end": "done"})
            else:
                wrs.relay.close_stream(channel, error=None)

        def block(out):
            if when == "during":
                end()
            out.write("refused")
            until(lambda: out.cancelled.is_set() or "without output" in caplog.text, True)
            # This would exceed the limit if it were kept.
            for _ in range(3):
                out.write("x" * 4 * 1024 * 1024)
            finished.append(options)

        if when == "before":
            end()
        write(kind, wrs, channel, block, **options)

    with pytest.raises(StreamClosed) as raised:
        run()
    run(last_attempt=False)
    assert (raised.value.reason, finished) == (reason, [{"last_attempt": False}])


def test_a_dead_letter_that_is_retried_runs_and_its_stream_stays_failed(wrs):
    jobs, channel, errors = unique("jobs"), unique("stream"), [None, Nack(dead=True)]

    def handle(task):
        with wrs.relay.stream(channel, task=task) as out:
            out.write("text")
            if error := errors.pop():
                raise error

    wrs.relay.publish(jobs, "one")
    with working(Relay, wrs, jobs, handle):
        until(lambda: tasks(wrs, jobs), [("dead", 1)])
        wrs.relay.request("POST", f"/channels/{jobs}/dead/all/retry")
        until(lambda: (tasks(wrs, jobs), errors), ([], []))
    assert stored(wrs, channel)[-1]["end"] == "failed"


@both_clients
def test_a_rerun_has_a_higher_attempt_and_last_attempt_says_whether_one_follows(wrs, kind):
    channel = unique("stream")
    for last_attempt in (False, True):
        with pytest.raises(ZeroDivisionError):
            write(kind, wrs, channel, lambda _: 1 / 0, last_attempt=last_attempt)
    assert stored(wrs, channel) == [{"attempt": 1}, {"attempt": 2}, {"attempt": 2, "end": "failed", "error": None}]


def test_close_stream_with_an_error_fails_the_stream_and_can_be_repeated(wrs):
    channel = unique("stream")
    for error in ("The worker has crashed.", "again"):
        wrs.relay.close_stream(channel, error=error)
    assert stored(wrs, channel) == [{"end": "failed", "error": "The worker has crashed."}]


@pytest.mark.parametrize(
    "next_step",
    [
        lambda out: out.cancelled.wait(PATIENCE),
        lambda out: out.write("more"),
        lambda out: alternate(out, 9),
        lambda _: None,
    ],
)
def test_a_stream_that_loses_its_messages_raises_whichever_request_shows_it(wrs, monkeypatch, next_step):
    monkeypatch.setattr("wrs_client._stream_sender.HEARTBEAT_SECONDS", 2 * PATIENCE)
    channel = unique("stream")
    with pytest.raises(StreamClosed) as raised, wrs.relay.stream(channel, last_attempt=False) as out:
        wrs.relay.delete_channel(channel)
        next_step(out)
    assert raised.value.reason == "expired"


def test_a_close_whose_end_cannot_be_read_is_not_taken_for_a_stop(wrs):
    evicted = unique("stream")
    wrs.relay.request("PUT", f"/channels/{evicted}", {"history": {"ttl": "1s"}})
    write(Relay, wrs, evicted, lambda _: None)
    until(lambda: stored(wrs, evicted), [])
    unreadable = unique("stream")
    send_only = wrs.token("ada", send=[unreadable])
    write(Relay, wrs, unreadable, lambda _: wrs.relay.close_stream(unreadable), token=send_only)
    for channel, token in [(evicted, None), (unreadable, send_only)]:
        with pytest.raises(StreamClosed) as raised:
            write(Relay, wrs, channel, pytest.fail, token=token)
        assert raised.value.reason == "unknown"


def test_a_stream_whose_namespace_is_full_still_ends(wrs):
    channel, relay = unique("full"), Relay(wrs.url, wrs.api_token, retry_for=0)
    with pytest.raises(RelayError) as raised, relay.stream(channel) as out:
        for size in (4000, 200, 1):
            with contextlib.suppress(RelayError):
                while True:
                    relay.publish("full:other", "x" * size)
        # Only a small end is exempt from the limit.
        out.error = "x" * 10_000
        out.write("refused")
    assert (raised.value.code, stored(wrs, channel)[-1]) == (
        "storage-full",
        {"attempt": 1, "end": "failed", "error": None},
    )


def test_a_writer_recognizes_its_own_end_when_the_retry_is_refused(wrs, monkeypatch):
    async def publish_with_forgotten_key(http, publisher, path, body, stop):
        if "end" in body:
            await http.send("POST", path, body)
        return await publish_once(http, publisher, path, body, stop=stop)

    monkeypatch.setattr("wrs_client._stream_channel.publish_once", publish_with_forgotten_key)
    channel = unique("stream")
    write(Relay, wrs, channel, lambda _: None)
    assert stored(wrs, channel)[-1]["end"] == "done"


def test_a_forked_child_cannot_write_and_does_not_end_the_stream(wrs, stack):
    channel = unique("stream")
    process = script(
        stack,
        wrs,
        f"""
with Relay(URL, API).stream({channel!r}) as out:
    if not os.fork():
        out.write("child")
    os.wait()
    out.write("parent")
""",
    )
    process.logged("RuntimeError: Only the process that has opened a stream")
    assert process.process.wait(PATIENCE) == 0
    assert stored(wrs, channel)[1:] == [{"attempt": 1, "text": "parent"}, {"attempt": 1, "end": "done", "result": None}]
