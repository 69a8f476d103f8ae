"""When the stream writer sends its next message. The usual pause is made endless, so whatever arrives has not waited for it."""

import contextlib

import pytest
from support import unique, until
from wrs_client._stream_buffer import StreamBuffer


@contextlib.contextmanager
def stream_without_pauses(wrs, monkeypatch, channel):
    with wrs.relay.stream(channel) as out, monkeypatch.context() as patch:
        for name in ("TEXT_SECONDS", "HEARTBEAT_SECONDS"):
            patch.setattr(f"wrs_client._stream_sender.{name}", 3600)
        yield out


@pytest.mark.parametrize(
    ("method", "count", "length"),
    [("write", 1, 5 * 8000 + 1), ("write", 401, 100), ("event", 5, 9000), ("event", 6, 4500), ("event", 550, 77)],
)
def test_full_messages_are_sent_at_once_and_the_rest_waits(wrs, monkeypatch, method, count, length):
    channel = unique("stream")

    def lengths():
        messages = (event.json() for event in wrs.relay.history(channel))
        return [len(message.get("text", "") + "".join(message.get("events", []))) for message in messages][1:]

    with stream_without_pauses(wrs, monkeypatch, channel) as out:
        for _ in range(count):
            getattr(out, method)("x" * length)
        until(lambda: len(lengths()), 5)
    assert sum(lengths()) == count * length


def test_a_write_that_fills_a_message_wakes_the_sender():
    buffer = StreamBuffer()
    assert [buffer.write("x" * 3000) for _ in range(4)] == [True, False, True, False]
    buffer.take_batch(1)
    assert [buffer.has_backlog, buffer.add_event("x"), buffer.write("x"), buffer.has_backlog] == [
        False,
        False,
        True,
        True,
    ]
