"""No argument of any public call changes the route or the channel of a request."""

import asyncio
import contextlib
import inspect
import json
import posixpath
import random
import re
import threading
from urllib.parse import quote, unquote, urlsplit

import httpx
import pytest
from mock_network import mock_network
from wrs_client import AsyncRelay, Relay, RelayError

URL = "http://wrs.invalid"
REFUSAL = re.compile("must be one (path )?segment")
PLAIN = "room:plain"
PIECES = [*"/\\.%?#,;&= \t\n\0é+:", "..", "%2F", "%2e", "%5c", "%252F", "room:x", "user:bob", "messages"]
NOT_SEGMENTS = ["", ".", "..", "room:x/../user:bob", "room:x\\y", "room:x%2Fy", "%2e%2e", "room:*,user:bob"]
NAMES = ["room:a+b=c|d@e~.", "room:..", "392A-53D3", "q8Zt1LmC-7_133"]
_random = random.Random(1)
TEXTS = [*NOT_SEGMENTS, *NAMES, *("".join(_random.choices(PIECES, k=_random.randint(1, 5))) for _ in range(60))]

# A parameter that is in none of these lists fails the test, and so does a new method that has one.
SEGMENTS = {
    "channel",
    "queue",
    "cursor",
    "publish_many.messages",
    "feed",
    "create_feed.name",
    "follow_feed.name",
    "schedule.name",
    "unschedule.name",
}
DATA = {
    *("data", "name", "user", "key", "group", "traceparent", "tracestate", "since", "error", "channels", "events"),
    *("recheck.channel", "schedule.queue", "cron", "timezone"),
}
NOT_TEXT = {
    *("self", "settings", "delay", "replace", "timeout", "task", "interval", "last_attempt", "handler", "concurrency"),
    *("lease", "stop", "time_limit", "stop_timeout", "results", "processes", "max_tasks_per_process", "at", "seconds"),
    *("priority", "limit", "paused"),
}
# `request` takes a whole path, and has a test of its own.
METHODS = [name for name in dir(AsyncRelay) if not name.startswith("_") and name != "request"]
ARGUMENTS = [
    (method, name)
    for method in METHODS
    for name in inspect.signature(getattr(AsyncRelay, method)).parameters
    if name not in NOT_TEXT
]


def seen_by_server(request):
    """What reaches wrs through the worst proxy, which decodes a path twice and then resolves it."""
    decoded = unquote(unquote(request.url.raw_path.decode().partition("?")[0]))
    path = urlsplit(re.sub(";[^/]*", "", decoded).replace("\\", "/")).path
    messages = json.loads(request.content or "{}").get("messages", [])
    channels = [*request.url.params.get_list("channels"), *(name for each in messages for name in each["channels"])]
    return [request.method, *posixpath.normpath(path).split("/"), *request.url.params, *channels]


@pytest.fixture
def sent():
    requests = []

    def refuse(request):
        requests.append(seen_by_server(request))
        return httpx.Response(403, json={"message": "No."}, headers={"Content-Type": "application/problem+json"})

    with mock_network() as mock:
        mock.route().mock(side_effect=refuse)
        yield requests


def call_blocking(relay, method, arguments):
    result = getattr(relay, method)(**arguments)
    if hasattr(result, "__enter__"):
        with result:
            pass


async def call_async(relay, method, arguments):
    result = getattr(relay, method)(**arguments)
    if inspect.isawaitable(result):
        await result
    else:
        async with result:
            pass


@pytest.fixture(scope="module", params=["blocking", "asyncio"])
def call(request):
    """Calls a method with one given argument, and plain values for the other required ones."""
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        relay = (Relay if request.param == "blocking" else AsyncRelay)(URL, "token")

        def call(method, name, text):
            parameters = inspect.signature(getattr(AsyncRelay, method)).parameters.values()
            arguments = {
                each.name: "a:b" for each in parameters if each.default is each.empty and each.name not in NOT_TEXT
            }
            arguments |= {name: text} | ({"handler": print, "stop": threading.Event()} if method == "work" else {})
            arguments |= {each: [arguments[each]] for each in ("channels", "events") if each in arguments}
            if method == "publish_many":
                arguments = {"messages": [{"channel": text, "data": "text"}]}
            if request.param == "blocking":
                return call_blocking(relay, method, arguments)
            return loop.run_until_complete(call_async(relay, method, arguments))

        yield call
        if closing := relay.close():
            loop.run_until_complete(closing)


def test_both_clients_have_the_same_methods():
    assert {name for name in dir(Relay) if not name.startswith("_")} == {*METHODS, "request"}


@pytest.mark.parametrize(("method", "name"), ARGUMENTS)
def test_an_argument_is_refused_or_keeps_its_route_and_its_channel(call, sent, method, name):
    is_segment = bool({name, f"{method}.{name}"} & SEGMENTS) and f"{method}.{name}" not in DATA
    assert is_segment or name in DATA | SEGMENTS, "Add the parameter to one of the lists."
    with pytest.raises(RelayError):
        call(method, name, PLAIN)
    expected = sent.copy()
    for text in TEXTS:
        sent.clear()
        with pytest.raises(RelayError) as raised:
            call(method, name, text)
        if isinstance(raised.value, ValueError):
            assert (raised.value.status, raised.value.code) == (400, "bad-name")
            assert REFUSAL.search(str(raised.value)) and is_segment and text not in NAMES and not sent, text
        else:
            assert not (is_segment and text in NOT_SEGMENTS), text
            assert sent == [[text if part == PLAIN else part for part in request] for request in expected]


def test_a_feed_is_never_a_wildcard(call, sent):
    with pytest.raises(RelayError):
        call("follow_feed", "name", "feed:*")
    assert sent[0][2:5] == ["channels", "feed:*", "stream"]


def test_a_bad_name_in_a_list_fails_alone(wrs):
    with pytest.raises(RelayError) as raised:
        wrs.relay.publish(["room:x/../room:listed", "room:listed"], "text")
    assert (list(raised.value.failed), len(wrs.relay.history("room:listed"))) == (["room:x/../room:listed"], 1)


def test_request_sends_a_path_that_no_proxy_can_change_or_nothing(sent):
    relay = Relay(URL, "token")
    for text in TEXTS:
        sent.clear()
        with pytest.raises(RelayError) as raised:
            relay.request("DELETE", f"/channels/{quote(text, safe='')}/tokens/7")
        if isinstance(raised.value, ValueError):
            assert not sent and text not in NAMES
        else:
            assert re.search("[?#]", text) or len(sent[0]) == 6, text
    sent.clear()
    for text in ["", "..", "a/../b", "a/%2E%2e/b", "a/.\t./b", "a\\b", "a%2Fb", "a#", "a/..;/b"]:
        with pytest.raises(ValueError, match=REFUSAL):
            relay.request("DELETE", f"/channels/{text}/tokens/7")
    with pytest.raises(RelayError, match="Remove the slash"):
        relay.request("GET", "/channels/?limit=1")
    with pytest.raises(ValueError, match="Expected a method"):
        relay.request("GET /reset", "/channels")
    assert not sent
