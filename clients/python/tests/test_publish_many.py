"""`publish_many`: its order, the limits that divide a list, and what it reports after a failure."""

import asyncio
import time

import pytest
from support import PATIENCE, Gateway, add_faults, stored, unique
from wrs_client import AsyncRelay, Receipt, Relay, RelayError


@pytest.fixture
def gateway(stack, wrs):
    return Gateway(stack, wrs)


@pytest.fixture(params=[Relay, AsyncRelay])
def publish_many(request, wrs, gateway):
    def call(messages, retry_for=0):
        result = request.param(gateway.url, wrs.api_token, retry_for=retry_for).publish_many(messages)
        return result if request.param is Relay else asyncio.run(result)

    return call


def failure(call, *arguments):
    with pytest.raises(RelayError) as raised:
        call(*arguments)
    return raised.value


def test_each_message_gets_what_publish_would_return(wrs, gateway, publish_many):
    room, other, queue = unique("room"), unique("room"), unique("jobs")
    text, listed, task, nothing = publish_many(
        [
            {"channel": room, "data": "text", "user": 7},
            {"channel": [room, other, room], "data": b"\xff"},
            {"channel": queue, "data": None, "delay": "1h"},
            {"channel": [], "data": "nothing"},
        ]
    )
    first, second = wrs.relay.history(room)
    assert (first.cursor, first.user, second.data) == (text.cursor, "7", b"\xff")
    assert [each.cursor for each in listed] == [second.cursor, wrs.relay.history(other)[0].cursor, second.cursor]
    assert wrs.relay.task(queue, task.cursor).state == "delayed"
    assert (nothing, publish_many([]), len(gateway.requests)) == ([], [], 1)


@pytest.mark.parametrize(
    ("message", "text"),
    [
        ({"channel": "a:a", "data": 1, "dealy": 1}, "'dealy' is not an option"),
        ({"channel": "a:a"}, "needs a channel and data"),
        ({"channel": "a/b", "data": 1}, "one path segment"),
        ({"channel": "a:a", "data": {1}}, "not JSON serializable"),
        ("text", "must be a dictionary"),
    ],
)
def test_all_messages_are_checked_before_any_is_sent(gateway, publish_many, message, text):
    with pytest.raises((TypeError, ValueError), match=rf"^messages\[2000\].*{text}"):
        publish_many([{"channel": "room:a", "data": "good"}] * 2000 + [message])
    assert gateway.requests == []


def test_a_request_has_at_most_1000_messages(gateway, publish_many):
    assert len(publish_many([{"channel": "live:a", "data": "", "key": number} for number in range(1001)])) == 1001
    assert max(map(len, gateway.requests)) <= 1000 and len(gateway.requests) == 2


@pytest.mark.parametrize(("count", "size"), [(2500, 1), (100, 5000), (4, 100_000)])
def test_a_long_list_is_stored_once_and_in_order_despite_faults(wrs, gateway, publish_many, count, size):
    add_faults(gateway)
    rooms = [unique("room"), unique("room")]
    data = [f"{number}{'x' * size}" for number in range(count)]
    messages = [{"channel": rooms[number % 2], "data": each} for number, each in enumerate(data)]
    receipts = publish_many(messages, PATIENCE)
    for index, room in enumerate(rooms):
        wanted = [(receipt.cursor, each) for receipt, each in zip(receipts, data, strict=True)][index::2]
        assert [(event.cursor, event.data) for event in wrs.relay.history(room)] == wanted
    assert max(gateway.sizes) <= max(65_536, size + 200)


def test_a_lower_limit_of_a_proxy_divides_the_requests(wrs, gateway, publish_many):
    room, data = unique("room"), [str(number) for number in range(100)]
    gateway.rule = lambda messages, forward: (413, {}) if len(messages) > 30 else forward()
    publish_many([{"channel": room, "data": each} for each in data])
    assert (stored(wrs, room), list(map(len, gateway.requests))) == (data, [100, 50, 25, 25, 25, 25])


def test_an_invalid_message_ends_its_channel_after_its_own_request(wrs, gateway, publish_many):
    room = unique("room")
    messages = [{"channel": room, "data": data} for data in ["a", "bad", "b", "x" * 70_000]]
    messages[1]["name"] = "no name"
    error = failure(publish_many, messages)
    assert [getattr(each, "status", 200) for each in error.results] == [200, 400, 200, 400]
    assert (stored(wrs, room), len(gateway.requests)) == (["a", "b"], 1)


def test_a_message_that_exceeds_the_limit_of_a_request_stops_only_its_channel(wrs, publish_many):
    room, other = unique("room"), unique("room")
    messages = [{"channel": channel, "data": data} for data in "abc" for channel in (room, other)]
    messages[2]["data"] = "x" * 3_000_000
    error = failure(publish_many, messages)
    assert [isinstance(each, Receipt) for each in error.results] == [True, True, False, True, False, True]
    assert (error is error.results[2], error.status, error.results[4].status) == (True, 413, 413)
    assert str(error).startswith("messages[2]: ")
    assert str(error.results[4]).startswith("An earlier message of the channel has failed")
    assert (stored(wrs, room), stored(wrs, other)) == (["a"], [*"abc"])


def test_a_message_to_a_list_reports_its_failed_channels(wrs, publish_many):
    room, closed = unique("room"), unique("room")
    wrs.relay.close_stream(closed)
    error = failure(publish_many, [{"channel": room, "data": "a"}, {"channel": [room, closed], "data": "b"}])
    assert (list(error.failed), error.results[1] is error, stored(wrs, room)) == ([closed], True, ["a", "b"])


def test_after_a_lost_response_only_the_messages_that_were_sent_are_uncertain(gateway, publish_many):
    gateway.rule = lambda *_: None
    channels = ["room:a", "room:a", "room:b"]
    error = failure(publish_many, [{"channel": channel, "data": "x" * 40_000} for channel in channels])
    assert ([each.is_uncertain for each in error.results], len(gateway.requests)) == ([True, False, False], 1)


def test_a_full_queue_holds_up_no_other_channel(wrs, publish_many):
    full, room = unique("tiny"), unique("room")
    messages = [{"channel": channel, "data": data * 40_000} for data in "abc" for channel in (full, room)]
    error = failure(publish_many, messages)
    assert [getattr(each, "code", None) for each in error.results] == [None, None, *["queue-full", None] * 2]


def test_the_time_for_retries_counts_from_the_last_stored_message(gateway, publish_many, monkeypatch):
    now, room = time.monotonic, unique("room")
    # Each request takes 20 seconds.
    clock = type("Clock", (), {"monotonic": staticmethod(lambda: now() + 20 * len(gateway.requests))})
    for module in ("_http", "_publish_many"):
        monkeypatch.setattr(f"wrs_client.{module}.time", clock)
    gateway.rule = lambda _, forward: (503, {"message": "Later."}) if len(gateway.requests) % 2 else forward()
    assert len(publish_many([{"channel": room, "data": "x" * 40_000}] * 4, 30)) == 4
    gateway.rule = lambda *_: (503, {"message": "Later."})
    assert failure(publish_many, [{"channel": room, "data": "never"}], 30).status == 503


def test_a_refusal_names_the_position_in_the_list(publish_many):
    good = {"channel": unique("jobs"), "data": ""}
    error = failure(publish_many, [good | {"channel": [unique("jobs"), unique("jobs")]}, good, good | {"at": "soon"}])
    assert str(error).startswith("messages[2]: ")
