"""`task` and `result`. tests/interop/test_results.py has the limits of results on each kind of worker."""

import asyncio
import concurrent.futures
import os
import pickle
import threading

import pytest
import respx
from mock_network import mock_network
from support import PATIENCE, both_clients, unique, work, working
from wrs_client import NoResult, Relay, RelayError


def call(kind, wrs, method, *arguments):
    returned = getattr(kind(wrs.url, wrs.api_token, retry_for=3600), method)(*arguments)
    return returned if kind is Relay else asyncio.run(returned)


def settled(wrs, jobs, action, body):
    cursor = wrs.relay.publish(jobs, "data").cursor
    [task] = wrs.relay.request("POST", f"/channels/{jobs}/leases")["data"]
    wrs.relay.request("POST", f"/channels/{jobs}/leases/{task['lease']}/{action}", body)
    return cursor


@both_clients
def test_a_task_is_found_from_its_publish_to_its_result(wrs, kind, monkeypatch):
    monkeypatch.setattr("socket.gethostname", lambda: "é" * 100)
    jobs, seen = unique("kept"), []
    cursor = wrs.relay.publish(jobs, b"\xff", name="count", group=7, delay=0.3).cursor
    with pytest.raises(TimeoutError, match="is still (delayed|ready) after 0.1 seconds"):
        call(kind, wrs, "result", jobs, cursor, 0.1)
    with working(
        kind, wrs, jobs, lambda task: seen.extend([task, wrs.relay.task(jobs, cursor)]) or [2**80], results=True
    ):
        assert call(kind, wrs, "result", jobs, cursor, PATIENCE) == [2**80]
    (task, leased), record = seen, call(kind, wrs, "task", jobs, cursor)
    assert (leased.state, leased.worker, leased.finished_at) == ("leased", task.worker, None)
    assert task.worker.endswith(f"é:{os.getpid()}")
    assert (record.state, record.data, record.name, record.group, record.attempts) == (
        "succeeded",
        b"\xff",
        "count",
        "7",
        1,
    )
    assert leased.started_at == record.started_at <= record.finished_at


@both_clients
def test_result_says_why_there_is_none(wrs, kind):
    jobs = unique("kept")
    assert call(kind, wrs, "result", jobs, settled(wrs, jobs, "ack", {})) is None
    cursors = {
        "dead": settled(wrs, jobs, "nack", {"dead": True, "error": "no"}),
        "omitted": settled(wrs, jobs, "ack", {"resultOmitted": True}),
    }
    for state in ("replaced", "cancelled"):
        cursors[state] = wrs.relay.publish(jobs, state, group="g", replace=True).cursor
    wrs.relay.cancel(jobs, cursors["cancelled"])
    for reason, cursor in cursors.items():
        with pytest.raises(NoResult, match=reason) as raised:
            call(kind, wrs, "result", jobs, cursor, PATIENCE)
        copy = pickle.loads(pickle.dumps(raised.value))
        assert (copy.reason, copy.task.cursor) == (reason, cursor)


def test_a_task_without_a_record_is_missing(wrs):
    jobs = unique("jobs")
    cursor = settled(wrs, jobs, "ack", {})
    for queue in (jobs, unique("kept")):
        with pytest.raises(NoResult, match='"keep"') as raised:
            wrs.relay.result(queue, cursor, PATIENCE)
        assert (raised.value.reason, raised.value.task, wrs.relay.task(queue, cursor)) == ("missing", None, None)


@pytest.mark.parametrize("status", [404, 503])
def test_the_error_of_a_proxy_is_no_missing_task_and_is_not_retried_beyond_the_timeout(wrs, status):
    with mock_network(), pytest.raises(RelayError) as raised:
        respx.get().respond(status)
        call(Relay, wrs, "result", "kept:any", "a-1", 0.2)
    assert raised.value.status == status


@pytest.mark.parametrize(("cursor", "timeout"), [("", 1), (None, 1), ("..", 1), ("a-1", -1), ("a-1", float("nan"))])
def test_invalid_arguments_are_refused(wrs, cursor, timeout):
    with pytest.raises(ValueError, match="timeout" if cursor == "a-1" else "cursor"):
        wrs.relay.result("kept:any", cursor, timeout)


@both_clients
def test_the_last_task_before_a_stop_stores_the_value_of_its_future(wrs, kind):
    jobs, stop, future = unique("kept"), threading.Event(), concurrent.futures.Future()
    future.set_result("done")
    cursor = wrs.relay.publish(jobs, "data").cursor
    work(kind, wrs, jobs, lambda _: stop.set() or future, results=True, stop=stop)
    assert wrs.relay.result(jobs, cursor, 0) == "done"


def test_a_result_is_stored_if_keep_was_turned_on_while_its_task_ran(wrs):
    jobs = unique("jobs")
    cursor = wrs.relay.publish(jobs, "data").cursor
    with working(
        Relay,
        wrs,
        jobs,
        lambda _: wrs.relay.request("PATCH", f"/channels/{jobs}", {"queue": {"keep": "1h"}}) and "done",
        results=True,
    ):
        assert wrs.relay.result(jobs, cursor, PATIENCE) == "done"
