"""`at`, pauses that end, full groups and schedules, also with servers that refuse them."""

import asyncio
import json
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta, timezone
from typing import Any

import httpx
import pytest
import respx
from mock_network import mock_network
from support import PATIENCE, both_clients, tasks, unique, until, work
from wrs_client import AsyncRelay, Nack, Relay, RelayError, Release, Task
from wrs_client._work.outcome import Outcome
from wrs_client._work.requests import Requests
from wrs_client.testing import Server

Kind = type[Relay | AsyncRelay]
SUCCESS = {"message": "Success: done."}
DAY = 86400


def call(kind: Kind, wrs: Server, method: str, *arguments: Any, **options: Any) -> Any:
    returned = getattr(kind(wrs.url, wrs.api_token, retry_for=0), method)(*arguments, **options)
    return returned if kind is Relay else asyncio.run(returned)


def after(seconds: float) -> datetime:
    return datetime.now(timezone(timedelta(hours=5, minutes=30))).replace(microsecond=0) + timedelta(seconds=seconds)


def channel(wrs: Server, queue: str) -> Any:
    return wrs.relay.request("GET", f"/channels/{queue}")["data"]


def raising(error: Exception) -> dict[str, Any]:
    """The arguments for a worker that makes one attempt."""
    stop = threading.Event()

    def handle(_: Task) -> None:
        stop.set()
        raise error

    return {"handler": handle, "stop": stop}


@both_clients
def test_a_timer_is_set_moved_and_cancelled(wrs: Server, kind: Kind) -> None:
    queue, first, second = unique("jobs"), after(40 * DAY), after(365 * DAY)
    utc = first.astimezone(UTC)
    for at, due in [
        (first, first.timestamp()),
        (second.isoformat(), second.timestamp()),
        (f"{utc:%Y-%m-%dT%H:%M:%S}.5Z", first.timestamp() + 0.5),
    ]:
        cursor = call(kind, wrs, "publish", queue, "remind", at=at, group="a+b", replace=True).cursor
        assert (wrs.relay.task(queue, cursor).due, tasks(wrs, queue)) == (due * 1000, [("delayed", 0)])
    assert [call(kind, wrs, "cancel_group", queue, "a+b") for _ in range(2)] == [1, 0]


def test_at_reaches_each_channel_and_a_past_time_means_now(wrs: Server) -> None:
    queues = [unique("jobs"), unique("jobs")]
    wrs.relay.publish(queues, "late", at=after(-DAY))
    wrs.relay.publish(queues, "early", at=after(DAY))
    assert [tasks(wrs, queue) for queue in queues] == [[("ready", 0), ("delayed", 0)]] * 2
    with pytest.raises(RelayError) as raised:
        wrs.relay.publish(queues[0], "too early", at=after(367 * DAY))
    assert raised.value.status == 400


def test_a_repeated_publish_confirms_its_time(wrs: Server) -> None:
    queue, at = unique("jobs"), after(DAY)
    assert len({wrs.relay.publish(queue, "once", at=at, key="k").cursor for _ in range(2)}) == 1


@pytest.mark.parametrize(
    "options",
    [
        {"at": datetime(2030, 1, 1)},
        {"at": ""},
        {"at": 1893456000},
        {"at": after(60).date()},
        {"at": after(60), "delay": 0},
    ],
)
def test_an_unclear_time_is_refused_before_it_is_sent(wrs: Server, options: dict[str, Any]) -> None:
    with mock_network():
        for use in (Release, Nack, lambda **given: wrs.relay.publish("jobs:any", "data", **given)):
            with pytest.raises((TypeError, ValueError), match="at must be|not both"):
                use(**options)


def test_the_server_judges_a_time_as_text(wrs: Server) -> None:
    queue, at = unique("jobs"), after(DAY).astimezone(UTC)
    cursor = wrs.relay.publish(queue, "data", at=f"{at:%Y-%m-%d %H:%M:%S}+00").cursor
    assert wrs.relay.task(queue, cursor).due == at.timestamp() * 1000
    with pytest.raises(RelayError, match='"at" is'):
        wrs.relay.publish(queue, "data", at=f"{at:%Y-%m-%d %H:%M:%S}")


@pytest.mark.parametrize("at", ["2099-01-01T00:00:00", "2020-02-30T00:00:00Z"])
def test_a_time_that_the_server_refuses_fails_the_attempt(
    wrs: Server, caplog: pytest.LogCaptureFixture, at: str
) -> None:
    for error, reason in [(Release(at=at, pause=True), '"at" is'), (Nack("busy", at=at), "busy")]:
        queue = unique("once")
        cursor = wrs.relay.publish(queue, "data").cursor
        wrs.relay.work(queue, **raising(error))
        assert (tasks(wrs, queue), reason in wrs.relay.task(queue, cursor).error) == ([("dead", 1)], True)
    assert caplog.text.count("has refused its time") == 2


@both_clients
def test_cancelling_a_group_leaves_running_tasks_and_other_groups(wrs: Server, kind: Kind) -> None:
    queue = unique("jobs")
    wrs.relay.request("PUT", f"/channels/{queue}", {"queue": {"groupLimit": 3}})
    for group, delay in [(7, None), (7, None), (7, 600), (7, None), (8, None), (None, None)]:
        wrs.relay.publish(queue, "data", group=group, delay=delay)
    wrs.relay.request("POST", f"/channels/{queue}/leases")
    with pytest.raises(RelayError):
        call(kind, wrs, "cancel_group", queue, "")
    assert call(kind, wrs, "cancel_group", queue, 7) == 3
    assert call(kind, wrs, "cancel_group", "unused:queue", 7) == 0
    assert (tasks(wrs, queue), channel(wrs, queue)["blocked"]) == ([("ready", 0), ("ready", 0), ("leased", 1)], 0)


def test_a_full_group_is_retried_and_holds_up_no_other(wrs: Server) -> None:
    queue, other = unique("jobs"), unique("jobs")
    wrs.relay.request("PUT", f"/channels/{queue}", {"queue": {"groupSize": 1}})
    blocker = wrs.relay.publish(queue, "first", group="a").cursor
    with pytest.raises(RelayError) as raised:
        call(Relay, wrs, "publish", [queue, other], "second", group="a")
    error = raised.value
    assert (error.status, error.code, error.is_temporary, error.is_uncertain) == (429, "group-full", True, False)
    assert (list(error.failed), tasks(wrs, other)) == ([queue], [("ready", 0)])
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(wrs.relay.publish, queue, "second", group="a")
        time.sleep(0.2)
        wrs.relay.publish(queue, "other", group="b")
        assert not waiting.done()
        wrs.relay.cancel(queue, blocker)
        assert waiting.result(PATIENCE).cursor


@both_clients
def test_a_pause_ends_by_itself(wrs: Server, kind: Kind) -> None:
    queue = unique("jobs")
    wrs.relay.publish(queue, "data")
    call(kind, wrs, "pause", queue, 600)
    assert channel(wrs, queue)["pausedUntil"] / 1000 == pytest.approx(time.time() + 600, abs=20)
    wrs.relay.resume(queue)
    call(kind, wrs, "pause", queue, 0.1)
    until(lambda: channel(wrs, queue)["paused"], False)


@both_clients
def test_a_schedule_is_created_replaced_and_deleted(wrs: Server, kind: Kind) -> None:
    queue = unique("jobs")
    assert call(kind, wrs, "schedule", "digest", queue, "@daily")["timezone"] == "UTC"
    wanted = {"queue": queue, "cron": "0 8 * * *", "timezone": "Europe/Berlin", "data": {"tenant": 7}}
    assert call(kind, wrs, "schedule", "digest", **wanted).items() >= (wanted | {"source": "api"}).items()
    with pytest.raises(RelayError) as raised:
        call(kind, wrs, "schedule", "digest", queue, "soon")
    assert raised.value.status == 400
    assert [call(kind, wrs, "unschedule", "digest") for _ in range(2)] == [True, False]


@both_clients
def test_a_404_of_a_proxy_does_not_say_that_a_schedule_is_gone(wrs: Server, kind: Kind) -> None:
    with mock_network():
        respx.delete().respond(404)
        with pytest.raises(RelayError):
            call(kind, wrs, "unschedule", "digest")


def test_a_channel_that_is_no_queue_refuses_the_options_of_a_task(wrs: Server) -> None:
    room = unique("room")
    wrs.relay.publish(room, "plain")
    for options in [{"at": after(60)}, {"delay": 5}, {"group": "a"}, {"group": "a", "replace": True}]:
        with pytest.raises(RelayError, match="queue"):
            wrs.relay.publish(room, "task", **options)
    assert len(wrs.relay.history(room)) == 1


@both_clients
@pytest.mark.parametrize(
    ("error", "seconds", "attempts", "is_paused"),
    [
        (lambda: Release(at=after(600)), 600, 0, False),
        (lambda: Nack(at=after(600)), 600, 1, False),
        (lambda: Release("600", pause=True), 600, 0, True),
        (lambda: Release(at=after(600), pause=True), 600, 0, True),
        (lambda: Release(at=after(400 * DAY), pause=True), 366 * DAY, 0, True),
        (lambda: Release(at=after(-600), pause=True), 0, 0, False),
        (lambda: Release("0", pause=True), 0, 0, False),
    ],
)
def test_a_handler_sets_a_time_or_a_pause(
    wrs: Server,
    kind: Kind,
    caplog: pytest.LogCaptureFixture,
    error: Callable[[], Exception],
    seconds: int,
    attempts: int,
    is_paused: bool,
) -> None:
    queue = unique("jobs")
    cursor = wrs.relay.publish(queue, "data").cursor
    work(kind, wrs, queue, **raising(error()))
    task = wrs.relay.task(queue, cursor)
    assert (task.attempts, channel(wrs, queue)["paused"], caplog.messages) == (attempts, is_paused, [])
    assert (0 if task.state == "ready" else task.due / 1000 - time.time()) == pytest.approx(seconds, abs=20)


@pytest.mark.parametrize(("namespace", "dead"), [("jobs", True), ("once", False)])
def test_a_dead_letter_ignores_its_time(
    wrs: Server, caplog: pytest.LogCaptureFixture, namespace: str, dead: bool
) -> None:
    queue = unique(namespace)
    wrs.relay.publish(queue, "data")
    wrs.relay.work(queue, **raising(Nack(at=after(600), dead=dead)))
    assert (tasks(wrs, queue), caplog.messages) == ([("dead", 1)], [])


def test_a_pause_without_a_time_fails_the_attempt(wrs: Server, caplog: pytest.LogCaptureFixture) -> None:
    queue = unique("once")
    wrs.relay.publish(queue, "data")
    wrs.relay.work(queue, **raising(Release(None, pause=True)))
    assert (tasks(wrs, queue), "needs a delay or at" in caplog.text) == ([("dead", 1)], True)


@both_clients
def test_a_worker_that_may_not_pause_releases_its_task_and_raises(wrs: Server, kind: Kind) -> None:
    queue, at = unique("jobs"), after(600)
    cursor, _ = (wrs.relay.publish(queue, "data").cursor for _ in range(2))
    token = wrs.relay.request("POST", f"/channels/{queue}/tokens", {"may": ["receive"]})["token"]

    def handle(_: Task) -> None:
        raise Release(at=at, pause=True)

    with pytest.raises(RelayError, match="may not pause") as raised:
        returned = kind(wrs.url, token).work(queue, handle, lease=600)
        asyncio.run(returned)
    assert (raised.value.status, wrs.relay.task(queue, cursor).due) == (403, at.timestamp() * 1000)
    assert (tasks(wrs, queue), channel(wrs, queue)["paused"]) == ([("ready", 0), ("delayed", 0)], False)


def refusal(status: int, code: str) -> httpx.Response:
    headers = {"Content-Type": "application/problem+json"}
    return httpx.Response(status, json={"message": "No.", "code": code}, headers=headers)


@pytest.fixture
def route() -> Iterator[respx.Route]:
    with mock_network():
        yield respx.post()


@pytest.mark.parametrize(
    "failure", [refusal(503, "unavailable"), refusal(503, "storage-unavailable"), httpx.Response(503)]
)
def test_an_outage_does_not_drop_the_options(wrs: Server, route: respx.Route, failure: httpx.Response) -> None:
    route.side_effect = [failure, httpx.Response(200, json=SUCCESS)]
    outcome = Outcome("release", at=after(600).isoformat(), pause=True)
    Requests(wrs.relay._http, "jobs:a", "worker").settle("lease", "a-1", outcome, time.monotonic())
    assert [set(json.loads(each.request.content)) for each in route.calls] == [{"at", "pause"}] * 2
