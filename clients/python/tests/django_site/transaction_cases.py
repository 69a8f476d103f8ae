"""When a task that was enqueued inside a transaction starts, and when it is cancelled."""

import asyncio
import contextlib
import os
import time
import unittest
import unittest.mock
from datetime import timedelta

import pytest
import respx
from asgiref.sync import async_to_sync, sync_to_async
from backend_cases import with_options
from django.core.exceptions import ImproperlyConfigured
from django.db import IntegrityError, OperationalError, connections, transaction
from django.test import TestCase
from django.utils import timezone
from mock_network import mock_network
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
def test_a_token_that_cannot_cancel_is_refused_inside_a_transaction(server, states, kind):
    echo.enqueue()
    scoped = server.relay.request("POST", "/channels/jobs:default/tokens", {"may": ["send"]})["token"]
    with (
        with_options(TOKEN=scoped if kind == "scoped" else server.token("site", send=["jobs:*"])),
        transaction.atomic(),
    ):
        with pytest.raises(ImproperlyConfigured, match="Use the API token, or enqueue with transaction.on_commit"):
            echo.enqueue()
        transaction.on_commit(echo.enqueue)
    assert states() == ["ready"] * 2


def test_a_deferred_task_keeps_its_time(states):
    with transaction.atomic():
        echo.using(run_after=timezone.now() + timedelta(minutes=10)).enqueue()
    assert states() == ["delayed"]


@contextlib.contextmanager
def rolled_back(*arguments, **options):
    with pytest.raises(Refused), transaction.atomic(*arguments, **options):
        yield
        raise Refused


def test_a_rollback_cancels_its_tasks(states, caplog):
    with rolled_back():
        later = echo.using(run_after=timezone.now() + timedelta(minutes=10))
        results = [echo.enqueue(), async_to_sync(echo.aenqueue)(), later.enqueue()]
    assert (states(), [echo.get_result(result.id).status for result in results]) == ([], ["FAILED"] * 3)
    [warning] = caplog.messages
    assert "Cancelling 3 tasks" in warning
    with transaction.atomic():
        echo.enqueue()
    assert states() == ["ready"]


def test_a_rollback_in_an_async_view_cancels_its_task(states):
    @sync_to_async
    def view():
        with rolled_back():
            async_to_sync(echo.aenqueue)()

    asyncio.run(view())
    assert states() == []


@pytest.mark.parametrize("inner", ["default", "other"])
def test_an_inner_rollback_cancels_only_its_own_tasks(states, inner):
    with transaction.atomic():
        kept = [echo.enqueue()]
        with rolled_back(inner), transaction.atomic(inner):
            echo.enqueue()
        assert states() == ["delayed"]
        with transaction.atomic(inner):
            kept.append(echo.enqueue())
        with rolled_back(inner):
            pass
    assert (states(), [echo.get_result(result.id).status for result in kept]) == (["ready"] * 2, ["READY"] * 2)


@pytest.mark.parametrize("inner", ["default", "other"])
def test_an_outer_rollback_cancels_the_tasks_of_an_inner_block_that_has_succeeded(states, inner):
    with rolled_back(), transaction.atomic(inner):
        echo.enqueue()
    assert states() == []


def test_a_manual_savepoint_cancels_the_tasks_after_it(states):
    with transaction.atomic():
        kept = echo.enqueue()
        savepoint = transaction.savepoint_create()
        echo.enqueue()
        transaction.savepoint_rollback(savepoint)
    assert (states(), echo.get_result(kept.id).status) == (["ready"], "READY")


def test_a_rollback_without_an_exception_cancels_too(states):
    with transaction.atomic():
        echo.enqueue()
        transaction.set_rollback(True)
    with transaction.atomic():
        echo.enqueue()
        with rolled_back(savepoint=False):
            pass
    assert states() == []


def driver_error(**fields):
    error = OperationalError()
    error.__cause__ = type("DriverError", (Exception,), fields)()
    return error


@pytest.mark.parametrize(
    ("error", "left"),
    [
        (IntegrityError(), []),
        (driver_error(sqlstate="40001"), []),
        (driver_error(pgcode="40P01"), []),
        (OperationalError(1213, "Deadlock found"), []),
        (OperationalError("database is locked"), []),
        (OperationalError("server closed the connection unexpectedly"), ["delayed"]),
        (driver_error(sqlstate="57P01"), ["delayed"]),
        (driver_error(sqlstate="40003"), ["delayed"]),
    ],
)
def test_a_commit_that_fails_cancels_only_after_a_certain_rollback(states, monkeypatch, caplog, error, left):
    with monkeypatch.context() as patch, pytest.raises(type(error)), transaction.atomic():
        patch.setattr(connections["default"], "_commit", unittest.mock.Mock(side_effect=error))
        echo.enqueue()
    with rolled_back():
        pass
    [message] = caplog.messages
    assert (states(), "outcome of a commit is unknown" in message) == (left, bool(left))


def test_a_commit_that_django_refuses_leaves_the_task_in_its_transaction(states):
    with pytest.raises(transaction.TransactionManagementError), transaction.atomic():
        echo.enqueue()
        transaction.commit()
    assert states() == []


def test_the_success_of_a_proxy_is_no_cancellation(caplog):
    with contextlib.ExitStack() as stack, rolled_back():
        echo.enqueue()
        stack.enter_context(mock_network())
        respx.post().respond(200)
    assert "Cannot cancel 1 tasks" in caplog.text


def test_a_lost_connection_cancels(states):
    with transaction.atomic("other"), transaction.atomic():
        echo.enqueue()
        connections["other"].close()
        echo.enqueue()
    assert states() == []


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_does_not_cancel_the_tasks_of_its_parent(states):
    with transaction.atomic():
        savepoint = transaction.savepoint_create()
        echo.enqueue()
        if not (child := os.fork()):
            try:
                # The database's connection belongs to the parent.
                connections["default"]._savepoint_rollback = lambda _: None
                transaction.savepoint_rollback(savepoint)
            finally:
                os._exit(0)
        os.waitpid(child, 0)
    assert states() == ["ready"]


def test_an_earlier_commit_hook_that_raises(states):
    with pytest.raises(ZeroDivisionError), transaction.atomic():
        transaction.on_commit(lambda: 1 / 0)
        echo.enqueue()
    assert states() == ["ready"]


def test_a_task_starts_between_the_commit_hooks_around_it(states):
    seen = []

    def roll_back_another():
        with rolled_back():
            echo.enqueue()
        seen.extend(states())

    with transaction.atomic():
        transaction.on_commit(roll_back_another)
        echo.enqueue()
        transaction.on_commit(lambda: seen.extend(states()))
    assert seen == ["delayed", "ready"]


@pytest.mark.parametrize("delay", [0, 600])
def test_polling_starts_no_task_and_raises_after_ten_polls_and_five_seconds(states, monkeypatch, delay):
    clock = unittest.mock.Mock(wraps=time)
    monkeypatch.setattr(_transactions, "time", clock)

    def poll(result, *moments):
        for moment in moments:
            clock.monotonic.return_value = 1000 + moment
            result.refresh()

    with transaction.atomic(), transaction.atomic("other"):
        task = echo.using(run_after=timezone.now() + timedelta(seconds=delay))
        seldom, briefly = task.enqueue(), task.enqueue()
        poll(seldom, *range(0, 900, 100))
        poll(briefly, *[900] * 20, 904.9)
        for refresh in (lambda: poll(briefly, 905), async_to_sync(seldom.arefresh)):
            with pytest.raises(RuntimeError, match=r"its own transaction waits for it.* outside atomic\(\)"):
                refresh()
        assert states() == ["delayed"] * 2
    poll(seldom, 2000)
    assert states() == ["delayed" if delay else "ready"] * 2


def test_an_earlier_commit_hook_can_wait_for_a_task(states):
    seen = []
    with transaction.atomic():
        transaction.on_commit(lambda: (result.refresh(), seen.extend(states())))
        result = echo.enqueue()
    assert seen == ["ready"]


def test_a_transaction_can_poll_the_tasks_that_do_not_wait_for_it(monkeypatch):
    monkeypatch.setattr(_transactions, "WAITING_SECONDS", 0)
    with transaction.atomic():
        finished = echo.using(run_after=timezone.now() + timedelta(minutes=10)).enqueue()
        run_tasks(deferred=True)
        for _ in range(_transactions.WAITING_POLLS):
            finished.refresh()
        earlier = echo.enqueue()
    with transaction.atomic():
        for _ in range(_transactions.WAITING_POLLS):
            earlier.refresh()
    assert (finished.status, earlier.status) == ("SUCCESSFUL", "READY")


def test_a_commit_skips_the_tasks_that_no_longer_wait(server, states, monkeypatch, caplog):
    monkeypatch.setattr(_transactions, "HOLD_SECONDS", 0.01)
    with transaction.atomic():
        cancelled, *_ = (echo.enqueue() for _ in range(3))
        server.relay.cancel("jobs:default", cancelled.id.split(":")[1])
        server.relay.request("POST", "/channels/jobs:default/leases?for=1h&wait=30s")
        until(states, ["ready", "leased"])
    assert (states(), caplog.messages) == (["ready", "leased"], [])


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
    _transactions.check_token.cache_clear()
    with transaction.atomic():
        with mock_network(), pytest.raises(RelayError, match="is not from wrs"):
            respx.post().respond(status)
            echo.enqueue()
        echo.enqueue()
        assert states() == ["delayed"]


def test_an_outage_at_the_rollback_costs_one_request_and_runs_no_task(monkeypatch, caplog, signalled):
    fail = unittest.mock.AsyncMock(side_effect=RelayError("wrs is down.", code="unreachable"))
    with monkeypatch.context() as patch, rolled_back():
        echo.enqueue()
        echo.enqueue()
        patch.setattr(Http, "request", fail)
    assert (fail.call_count, "Cannot cancel 2 tasks" in caplog.text) == (1, True)
    assert (run_tasks(deferred=True), [name for name, *_ in signalled]) == (2, ["enqueued"] * 2)


@pytest.mark.parametrize(("end", "left"), [(transaction.commit, ["ready"]), (transaction.rollback, [])])
def test_without_autocommit_the_task_of_a_block_waits_for_the_manual_end(states, end, left):
    transaction.set_autocommit(False)
    try:
        with transaction.atomic():
            echo.enqueue()
        assert states() == ["delayed"]
        end()
        assert states() == left
    finally:
        transaction.set_autocommit(True)


def test_a_test_case_holds_no_task_and_only_its_own_rollbacks_cancel(states, markers, monkeypatch):
    monkeypatch.setattr(_transactions, "WAITING_SECONDS", 0)

    class Case(TestCase):
        databases = ("default", "other")

        @classmethod
        def setUpTestData(cls):
            with transaction.atomic():
                echo.enqueue()

        def test(self):
            with self.captureOnCommitCallbacks() as callbacks, transaction.atomic():
                result = echo.enqueue()
                for _ in range(_transactions.WAITING_POLLS):
                    result.refresh()
            with rolled_back():
                echo.enqueue()
            assert (states(), callbacks, markers()) == (["ready"] * 2, [], [0, 0])

    outcome = unittest.TestSuite([Case("test")]).run(unittest.TestResult())
    assert (outcome.testsRun, outcome.errors, outcome.failures, states()) == (1, [], [], ["ready"] * 2)
    with rolled_back():
        echo.enqueue()
    assert (states(), run_tasks(), states()) == (["ready"] * 2, 2, [])


def test_run_tasks_does_not_wait_for_the_commit_of_its_thread():
    with transaction.atomic():
        count_down.enqueue(2)
        assert run_tasks() == 3
