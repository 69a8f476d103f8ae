"""Responses that are not from wrs. tests/interop/test_foreign_responses.py has the table that all clients share."""

import httpx
import pytest
import respx
from mock_network import mock_network
from wrs_client import Relay, RelayError
from wrs_client._io import NetworkError

URL = "http://wrs.invalid"
OPEN = b'{"event":"open"}\n'


def problem(status, **fields):
    return httpx.Response(status, json=fields, headers={"Content-Type": "application/problem+json"})


@pytest.mark.parametrize(
    "response",
    [problem(404, message="No such channel."), httpx.Response(404, json={"code": "no-channel"})],
    ids=["without a code", "a mock"],
)
def test_a_channel_is_gone_without_a_complete_error(response):
    with mock_network():
        respx.delete().mock(response)
        assert Relay(URL).delete_channel("room:a") is False


@pytest.mark.parametrize(("status", "body"), [(200, b""), (204, b""), (200, b'{"message":"OK"}'), (200, b"[]")])
@pytest.mark.parametrize(
    "call", ["cancel a:b c-1", "delete_channel a:b", "pause a:b", "resume a:b", "close_stream a:b"]
)
def test_the_success_of_a_proxy_confirms_nothing(call, status, body):
    method, *arguments = call.split()
    with mock_network(), pytest.raises(RelayError, match="is not from wrs") as raised:
        respx.route().respond(status, content=body)
        getattr(Relay(URL), method)(*arguments)
    assert raised.value.is_uncertain


def test_the_404_of_wrs_ends_a_loop_also_without_a_code():
    with mock_network():
        respx.route().mock(problem(404, message="No such channel."))
        with pytest.raises(RelayError, match="No such channel"):
            next(Relay(URL).follow("room:a"))
        with pytest.raises(RelayError, match="No such channel"):
            Relay(URL).work("jobs:a", print)


def test_a_feed_loads_its_occupancy_from_the_next_node_after_a_foreign_404():
    with mock_network():
        respx.get(path="/channels/feed:a/stream").respond(content=OPEN)
        respx.get(host="wrs.invalid").respond(404)
        respx.get(host="other.invalid").respond(json={"data": [{"channel": "room:a", "user": None}], "next": None})
        with Relay([URL, "http://other.invalid"]).follow_feed("feed:a") as feed:
            assert (next(iter(feed)).kind, feed.occupancy) == ("resync", {"room:a": {}})


@pytest.mark.parametrize(("seconds", "warnings"), [(3600, 1), (0, 3)])
def test_a_loop_repeats_its_warning_after_a_pause(seconds, warnings, monkeypatch, caplog):
    monkeypatch.setattr("wrs_client._responses.REPEAT_WARNING_SECONDS", seconds)
    with mock_network():
        respx.get().side_effect = [*(httpx.Response(404) for _ in range(3)), httpx.Response(200, content=OPEN)]
        with Relay(URL).follow("room:a"):
            assert len(caplog.messages) == warnings


def test_an_error_names_no_secret():
    with mock_network():
        location = "https://ada:secret@login.invalid/start?token=secret"
        respx.get().side_effect = [httpx.Response(302, headers={"Location": location}), NetworkError("unreachable")]
        for text in ("It redirects to https://login.invalid/start$", f"Cannot connect to {URL}:"):
            with pytest.raises(RelayError, match=text) as raised:
                Relay("http://ada:secret@wrs.invalid", retry_for=0).request("GET", "/channels")
            assert "secret" not in str(raised.value)


@pytest.mark.parametrize(("method", "status"), [("OPTIONS", 204), ("HEAD", 200)])
def test_a_response_that_has_no_body_by_definition_is_not_logged(method, status, caplog):
    with mock_network():
        respx.route().respond(status)
        assert (Relay(URL).request(method, "/channels"), caplog.messages) == ({}, [])


def test_follow_does_not_take_the_json_of_a_gateway_for_a_message():
    with mock_network():
        respx.get(host="wrs.invalid").respond(content=b'{"status":"ok"}\n')
        respx.get(host="other.invalid").respond(content=OPEN + b'{"type":"text","data":"real"}\n')
        with Relay([URL, "http://other.invalid"]).follow("room:a") as events:
            assert next(events).data == "real"
