"""When a task starts that was enqueued inside a transaction."""

import contextlib
import unittest
from datetime import timedelta

import pytest
import respx
from asgiref.sync import async_to_sync
from backend_cases import with_options
from django.db import transaction
from django.test import TestCase
from django.utils import timezone
from site_tasks import Refused, count_down, echo
from support import tasks, until
from wrs_client import RelayError
from wrs_client._http import Http
from wrs_client.django import _transactions
from wrs_client.django.testing import run_tasks


@pytest.fixture
def states(server):
    return lambda: [state for state, _ in tasks(server, "jobs:default")]


@pytest.mark.parametrize(
    "aliases", [["default"], ["other"], ["default", "default"], ["default", "other"], ["other", "default"]]
)
def test_tasks_start_in_order_at_the_last_commit(server, states, aliases):
    with transaction.atomic(aliases[0]):
        with transaction.atomic(aliases[-1]) if aliases[1:] else contextlib.nullcontext():
            results = [echo.enqueue(), async_to_sync(echo.aenqueue)(), echo.using(run_after=timezone.now()).enqueue()]
        assert states() == ["delayed"] * 3
    ready = server.relay.request("GET", "/channels/jobs:default/tasks?state=ready")["data"]
    assert [task["cursor"] for task in ready] == [result.id.split(":")[1] for result in results]


@pytest.mark.parametrize("kind", ["JWT", "scoped"])
def test_a_token_that_may_only_send_holds_no_task(server, states, caplog, kind):
    echo.enqueue()
    scoped = server.relay.request("POST", "/channels/jobs:default/tokens", {"may": ["send"]})["token"]
    with (
        with_options(TOKEN=scoped if kind == "scoped" else server.token("site", send=["jobs:*"])),
        transaction.atomic(),
    ):
        echo.enqueue()
        echo.enqueue()
        assert states() == ["ready"] * 3
    [warning] = caplog.messages
    assert "Use the API token" in warning


def test_a_deferred_task_keeps_its_time(states):
    with transaction.atomic():
        echo.using(run_after=timezone.now() + timedelta(minutes=10)).enqueue()
    assert states() == ["delayed"]


def test_a_rollback_starts_the_task_too(states):
    with pytest.raises(Refused), transaction.atomic():
        echo.enqueue()
        raise Refused
    assert states() == ["ready"]


@pytest.mark.parametrize("inner", ["default", "other"])
def test_an_inner_rollback_does_not_start_the_tasks_of_the_outer_transaction(states, inner):
    with transaction.atomic():
        echo.enqueue()
        with pytest.raises(Refused), transaction.atomic(inner):
            echo.enqueue()
            raise Refused
        assert states() == ["delayed"] * 2
    assert states() == ["ready"] * 2


def test_an_earlier_commit_hook_that_raises(states):
    with contextlib.suppress(ZeroDivisionError), transaction.atomic():
        transaction.on_commit(lambda: 1 / 0)
        echo.enqueue()
    assert states() == ["ready"]


def test_polling_starts_only_the_awaited_task(states):
    with transaction.atomic():
        echo.enqueue()
        result = echo.enqueue()
        result.refresh()
        assert states() == ["delayed"] * 2
        until(lambda: result.refresh() or states(), ["ready", "delayed"])


def test_a_transaction_that_outlasts_the_delay_is_reported(server, states, monkeypatch, caplog):
    monkeypatch.setattr(_transactions, "HOLD_SECONDS", 0.01)
    with transaction.atomic():
        cancelled, *_ = (echo.enqueue() for _ in range(3))
        server.relay.cancel("jobs:default", cancelled.id.split(":")[1])
        server.relay.request("POST", "/channels/jobs:default/leases?for=1h&wait=30s")
        until(states, ["ready", "leased"])
    [warning] = caplog.messages
    assert "3 tasks may have run without its changes" in warning


def test_an_outage_at_the_commit_costs_one_request_and_loses_no_task(states, monkeypatch, caplog):
    requests = []

    async def fail(*arguments):
        requests.append(arguments)
        raise RelayError("wrs is down.", code="unreachable")

    with monkeypatch.context() as patch, transaction.atomic():
        echo.enqueue()
        echo.enqueue()
        patch.setattr(Http, "request", fail)
    assert (len(requests), states(), "Cannot start 2 tasks" in caplog.text) == (1, ["delayed"] * 2, True)


@pytest.mark.parametrize("status", [404, 500])
def test_the_error_of_a_proxy_does_not_end_the_holding_of_tasks(states, status):
    _transactions.may_hold.cache_clear()
    with transaction.atomic():
        with respx.mock, pytest.raises(RelayError, match="is not from wrs"):
            respx.post().respond(status)
            echo.enqueue()
        echo.enqueue()
        assert states() == ["delayed"]


def test_manual_transaction_management_holds_no_task(states):
    transaction.set_autocommit(False)
    try:
        with transaction.atomic():
            echo.enqueue()
            assert states() == ["ready"]
    finally:
        transaction.set_autocommit(True)


def test_a_test_case_holds_no_task(states):
    class Case(TestCase):
        def test(self):
            with self.captureOnCommitCallbacks() as callbacks, transaction.atomic():
                echo.enqueue()
            assert (states(), callbacks) == (["ready"], [])

    outcome = unittest.TestSuite([Case("test")]).run(unittest.TestResult())
    assert (outcome.testsRun, outcome.errors, outcome.failures) == (1, [], [])


def test_run_tasks_does_not_wait_for_the_commit_of_its_thread():
    with transaction.atomic():
        count_down.enqueue(2)
        assert run_tasks() == 3
