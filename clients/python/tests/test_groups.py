"""Priorities, receipts of repeats, and the calls for one group."""

import json
import time
from typing import Any

import httpx
import pytest
import respx
from mock_network import mock_network
from support import both_clients, unique, work
from test_timers import Kind, after, call, channel, raising
from wrs_client import GroupInfo, Relay, RelayError, Release
from wrs_client._io import NetworkError
from wrs_client._work.outcome import Outcome
from wrs_client._work.requests import Requests
from wrs_client.testing import Server

URL = "http://wrs.invalid"


def unordered(wrs: Server, **settings: Any) -> str:
    queue = unique("fair")
    wrs.relay.request("PUT", f"/channels/{queue}", {"pattern": "work-queue", "queue": {"ordered": False, **settings}})
    return queue


def lease(wrs: Server, queue: str) -> Any:
    return wrs.relay.request("POST", f"/channels/{queue}/leases", {"limit": 10})["data"]


def success(data: Any) -> httpx.Response:
    return httpx.Response(200, json={"message": "Success: done.", "data": data})


def problem(status: int, code: str, message: str) -> httpx.Response:
    headers = {"Content-Type": "application/problem+json"}
    return httpx.Response(status, json={"message": message, "code": code}, headers=headers)


def test_a_higher_priority_runs_first(wrs: Server) -> None:
    queue, seen = unordered(wrs), []
    low = wrs.relay.publish(queue, "low", group="a", priority=-1)
    wrs.relay.publish_many({"channel": queue, "data": "x", "group": "a", "priority": each} for each in (0, 100))
    wrs.relay.publish([queue], "high", group="a", priority=1)
    assert wrs.relay.task(queue, low.cursor).priority == -1
    wrs.drain(queue, lambda task: seen.append(task.priority))
    assert seen == [100, 1, 0, -1]


def test_a_repeat_says_so_whatever_its_options(wrs: Server) -> None:
    queue = unordered(wrs)
    changes = [{}, {}, {"priority": 5, "at": after(60)}]
    receipts = [wrs.relay.publish(queue, "once", key="k", **options) for options in changes]
    assert ([receipt.is_repeat for receipt in receipts], len(set(receipts))) == ([False, True, True], 1)


@both_clients
def test_a_group_is_paused_listed_and_resumed(wrs: Server, kind: Kind) -> None:
    queue = unordered(wrs, groupSize=2)
    for group in ("a+b", "a+b", 7):
        wrs.relay.publish(queue, "data", group=group)
    call(kind, wrs, "pause", queue, "10m", group="a+b")
    groups = call(kind, wrs, "groups", queue)
    assert [(each.group, each.tasks, each.blocked, each.is_full, each.is_paused) for each in groups] == [
        ("a+b", 2, 2, True, True),
        ("7", 1, 0, False, False),
    ]
    assert groups.is_complete and groups[0].paused_until / 1000 == pytest.approx(time.time() + 600, abs=20)
    assert [*wrs.relay.groups(queue, limit=1), *wrs.relay.groups(queue, group=7)] == groups
    assert wrs.relay.groups(queue, paused=True) == [group for group in groups if group.is_paused]
    assert [task["group"] for task in lease(wrs, queue)] == ["7"]
    call(kind, wrs, "resume", queue, group="a+b")
    assert [task["group"] for task in lease(wrs, queue)] == ["a+b", "a+b"]


def test_an_unused_queue_has_empty_groups(wrs: Server) -> None:
    assert wrs.relay.groups("jobs:unused") == []
    for queue in ("jobs:unused", unordered(wrs)):
        assert wrs.relay.groups(queue, group="a") == [GroupInfo(group="a")]


def test_the_error_names_the_full_group(wrs: Server) -> None:
    queue = unordered(wrs, groupSize=1)
    wrs.relay.publish(queue, "first", group="a")
    for arguments in (
        ("publish", queue, "x"),
        ("publish", [queue], "x"),
        ("publish_many", [{"channel": queue, "data": "x", "group": "a"}]),
        ("request", "POST", f"/channels/{queue}/messages?group=a", "x"),
    ):
        with pytest.raises(RelayError) as raised:
            call(Relay, wrs, *arguments, **({"group": "a"} if arguments[0] == "publish" else {}))
        assert (raised.value.code, raised.value.group) == ("group-full", "a")


def test_a_running_task_of_a_cancelled_group_keeps_its_retries(wrs: Server, caplog: pytest.LogCaptureFixture) -> None:
    queue = unordered(wrs)
    for delay in (None, 600):
        wrs.relay.publish(queue, "data", group="a", delay=delay)
    [running] = lease(wrs, queue)
    assert wrs.relay.cancel_group(queue, "a") == 1
    wrs.relay.request("POST", f"/channels/{queue}/leases/{running['lease']}/nack?delay=1h")
    assert (wrs.relay.task(queue, running["cursor"]).state, caplog.messages) == ("delayed", [])


def test_a_cancel_is_retried_after_an_outage_but_not_after_a_refusal() -> None:
    responses = [problem(503, "unavailable", "The node is stopping."), success({"count": 7})]
    with mock_network(), Relay(URL) as relay:
        route = respx.post().mock(side_effect=[*responses, problem(400, "malformed", "No.")])
        assert relay.cancel_group("jobs:a", "a") == 7
        with pytest.raises(RelayError, match="No."):
            relay.cancel_group("jobs:a", "a")
        assert [each.request.url.query for each in route.calls] == [b"group=a"] * 3


def test_a_cancel_waits_for_its_steps_and_never_returns_the_count_of_a_retry() -> None:
    with mock_network(), Relay(URL) as relay:
        route = respx.post().mock(side_effect=[NetworkError("timeout"), success({"count": 1})])
        with pytest.raises(RelayError) as raised:
            relay.cancel_group("jobs:a", "a")
        assert (raised.value.is_uncertain, route.calls[0].request.extensions["silent_seconds"]) == (True, 600)


@both_clients
def test_a_handler_pauses_its_group(wrs: Server, kind: Kind, caplog: pytest.LogCaptureFixture) -> None:
    queue = unordered(wrs)
    wrs.relay.publish(queue, "data", group="a")
    work(kind, wrs, queue, **raising(Release(600, pause="group")))
    [group] = wrs.relay.groups(queue)
    assert (group.is_paused, channel(wrs, queue)["paused"], caplog.messages) == (True, False, [])


def test_a_task_without_a_group_is_only_released(wrs: Server, caplog: pytest.LogCaptureFixture) -> None:
    queue = unordered(wrs)
    cursor = wrs.relay.publish(queue, "data").cursor
    work(Relay, wrs, queue, **raising(Release(600, pause="group")))
    task = wrs.relay.task(queue, cursor)
    assert (task.state, task.attempts, channel(wrs, queue)["paused"]) == ("delayed", 0, False)
    assert "without pausing its group" in caplog.text


def test_a_task_is_released_if_too_many_groups_are_paused(caplog: pytest.LogCaptureFixture) -> None:
    refusal = problem(429, "too-many-paused-groups", "No.")
    with mock_network(), Relay(URL) as relay:
        route = respx.post().mock(side_effect=[refusal, success(None)])
        outcome = Outcome("release", delay="1m", pause="group")
        Requests(relay._http, "jobs:a", "worker").settle("lease", "a-1", outcome, time.monotonic())
        bodies = [json.loads(each.request.content) for each in route.calls]
    assert bodies == [{"delay": "1m", "pause": "group"}, {"delay": "1m"}]
    assert "without pausing its group" in caplog.text
