"""A task runs only if its transactions have committed, and its markers are deleted only when it cannot run again."""

import contextlib
import signal
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from unittest.mock import AsyncMock, Mock

import pytest
from asgiref.sync import async_to_sync
from backend_cases import cursor, refreshed, with_options
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from django.db import DatabaseError, OperationalError, connections, transaction
from django.db.models import signals
from django.tasks import task_backends
from django.test import override_settings
from django.utils import timezone
from site_tasks import echo, write
from support import PATIENCE, Process, tasks, until, working
from transaction_cases import rolled_back
from wrs_client import Nack, Relay, RelayError
from wrs_client._http import Http
from wrs_client.django import _markers, _sqlite, _sweeper, _transactions
from wrs_client.django._handler import Handler
from wrs_client.django.testing import run_tasks

QUEUE = "jobs:default"
only_postgresql = pytest.mark.skipif(connections["default"].vendor != "postgresql", reason="It needs PostgreSQL.")
only_sqlite = pytest.mark.skipif(connections["default"].vendor != "sqlite", reason="It needs SQLite.")
# It kills itself after `enqueue`, or when the database in its argument has committed.
VIEW = """
import django, os, sys
from datetime import timedelta
django.setup()
from django.db import transaction
from django.utils import timezone
from site_tasks import echo

die = lambda: os.kill(os.getpid(), 9)
with transaction.atomic("other"), transaction.atomic("default"):
    if sys.argv[1] != "neither":
        transaction.on_commit(die, sys.argv[1])
    for task in (echo, echo.using(run_after=timezone.now() + timedelta(hours=1))):
        print(task.enqueue().id, flush=True)
    if sys.argv[1] == "neither":
        die()
"""
DATA_MIGRATION = """
from django.db import migrations
from site_tasks import echo

class Migration(migrations.Migration):
    operations = [migrations.RunPython(lambda apps, editor: echo.enqueue())]
"""


@pytest.fixture
def start_python(stack, server):
    variables = {"RELAY_URL": server.url, "RELAY_TOKEN": server.api_token}
    return lambda *arguments: Process(stack, [sys.executable, *arguments], variables)


@pytest.fixture
def worker(server):
    """A worker with database connections of its own."""
    with working(Relay, server, QUEUE, Handler("default", "default"), results=True):
        yield


@pytest.fixture
def sweep(tables):
    def sweep():
        for table in tables:
            table.update(check_at=0)
        for alias in ("replica", "default", "other"):
            _sweeper.sweep(task_backends["default"], alias, threading.Event())

    return sweep


@contextlib.contextmanager
def without_table(alias):
    call_command("migrate", "wrs_client", "zero", database=alias, verbosity=0)
    try:
        yield
    finally:
        call_command("migrate", database=alias, verbosity=0)


def committed(task=echo, *arguments):
    with transaction.atomic():
        return task.enqueue(*arguments)


def wait_for_release(server, caplog, result):
    until(lambda: f"Task {cursor(result)} waits" in caplog.text, True)
    until(lambda: server.relay.task(QUEUE, cursor(result)).state, "delayed")


def test_the_migration_matches_the_model():
    with override_settings(DATABASE_ROUTERS=[]):
        call_command("makemigrations", "--check", "--dry-run")


@pytest.mark.parametrize(("last", "missing"), [("neither", "default"), ("default", "other"), ("other", None)])
def test_the_tasks_of_a_killed_process_run_only_if_every_database_has_committed(
    server, start_python, monkeypatch, signalled, last, missing
):
    view = start_python("-c", VIEW, last)
    assert view.ended() == -signal.SIGKILL, view.lines
    results = [echo.get_result(line.strip()) for line in view.lines]
    assert run_tasks(deferred=True) == 2
    if not missing:
        assert [refreshed(result).status for result in results] == ["SUCCESSFUL"] * 2
        return
    assert tasks(server, QUEUE) == [("delayed", 0)] * 2
    monkeypatch.setattr(_markers, "TRANSACTION_SECONDS_MAX", 0)
    for _ in range(2):
        for _ in results:
            with pytest.raises(Nack):
                run_tasks(deferred=True)
        for result in results:
            assert refreshed(result).status == "FAILED"
            assert f"not committed within a day: the database {missing!r}" in result.errors[0].traceback
        server.relay.request("POST", f"/channels/{QUEUE}/dead/all/retry")
    assert signalled == []


def test_a_savepoint_takes_its_markers_with_it_even_if_its_tasks_cannot_be_cancelled(monkeypatch, markers):
    with transaction.atomic():
        before = echo.enqueue()
        with monkeypatch.context() as patch, rolled_back():
            undone = async_to_sync(echo.aenqueue)()
            patch.setattr(Http, "request", AsyncMock(side_effect=RelayError("wrs is down.")))
        after = async_to_sync(echo.aenqueue)()
    assert (run_tasks(deferred=True), markers()) == (3, [2, 0])
    assert [refreshed(each).status for each in (before, undone, after)] == ["SUCCESSFUL", "READY", "SUCCESSFUL"]


@pytest.mark.parametrize("has_committed", [False, True])
def test_the_marker_decides_after_a_commit_with_an_unknown_outcome(monkeypatch, has_committed):
    commit = connections["default"]._commit

    def lose_response():
        if has_committed:
            commit()
        raise OperationalError("server closed the connection unexpectedly")

    with monkeypatch.context() as patch, pytest.raises(OperationalError), transaction.atomic():
        patch.setattr(connections["default"], "_commit", lose_response)
        result = echo.enqueue()
    assert (run_tasks(deferred=True), refreshed(result).status) == (1, "SUCCESSFUL" if has_committed else "READY")


def test_a_commit_that_postgresql_turns_into_a_rollback_runs_no_task():
    with transaction.atomic():
        result = echo.enqueue()
        with pytest.raises(DatabaseError), connections["default"].cursor() as query:
            query.execute("SELECT * FROM nothing")
    is_aborted = connections["default"].vendor == "postgresql"
    assert (run_tasks(), refreshed(result).status) == (1, "READY" if is_aborted else "SUCCESSFUL")


@only_sqlite
@pytest.mark.parametrize(("conflict", "count"), [("ROLLBACK", 0), ("ABORT", 1)])
def test_a_rollback_by_sqlite_itself_runs_no_task(server, markers, conflict, count):
    with transaction.atomic(), connections["default"].cursor() as query:
        echo.enqueue()
        # A full disk also ends the whole transaction.
        with pytest.raises(DatabaseError):
            query.execute(f"UPDATE OR {conflict} django_migrations SET name = NULL")
    assert (markers(), run_tasks(deferred=True), tasks(server, QUEUE)) == ([count, 0], count, [])


@only_sqlite
def test_a_script_that_commits_by_itself_keeps_the_tasks():
    with transaction.atomic(), connections["default"].cursor() as query:
        result = echo.enqueue()
        query.executescript("SELECT 1")
        with pytest.raises(DatabaseError):
            query.execute("SELECT * FROM nothing")
    assert (run_tasks(), refreshed(result).status) == (1, "SUCCESSFUL")


def test_a_task_whose_enqueue_has_raised_has_no_marker_and_does_not_run(server, monkeypatch, markers):
    publish = Relay.publish

    def lose_response(*arguments, **options):
        publish(*arguments, **options)
        raise RelayError("No response.", code="no-response")

    with transaction.atomic(), transaction.atomic("other"):
        kept = echo.enqueue()
        with monkeypatch.context() as patch, pytest.raises(RelayError):
            patch.setattr(Relay, "publish", lose_response)
            echo.enqueue()
    assert (markers(), run_tasks(deferred=True), refreshed(kept).status) == ([1, 1], 2, "SUCCESSFUL")
    assert tasks(server, QUEUE) == [("delayed", 0)]


@pytest.mark.parametrize("is_deferred", [False, True])
def test_a_task_waits_for_a_long_transaction_and_starts_at_its_commit(server, worker, monkeypatch, caplog, is_deferred):
    monkeypatch.setattr(_transactions, "HOLD_SECONDS", 0.01)
    monkeypatch.setattr(_markers, "RELEASE_SECONDS_MIN", 900)
    with transaction.atomic():
        result = echo.using(run_after=timezone.now() + timedelta(seconds=is_deferred)).enqueue()
        wait_for_release(server, caplog, result)
    until(lambda: refreshed(result).status, "SUCCESSFUL")
    assert (result.attempts, result.errors) == (1, [])


def test_an_operator_can_retry_the_task_of_a_transaction_that_commits_after_a_day(server, worker, monkeypatch, sweep):
    monkeypatch.setattr(_transactions, "HOLD_SECONDS", 0.01)
    monkeypatch.setattr(_markers, "TRANSACTION_SECONDS_MAX", 0)
    with transaction.atomic():
        result = echo.enqueue()
        until(lambda: tasks(server, QUEUE), [("dead", 1)])
    sweep()
    server.relay.request("POST", f"/channels/{QUEUE}/dead/all/retry")
    until(lambda: refreshed(result).status, "SUCCESSFUL")


@pytest.mark.parametrize(("block", "status"), [(transaction.atomic, "SUCCESSFUL"), (rolled_back, "FAILED")])
def test_a_worker_does_not_run_a_task_that_its_transaction_polls(worker, monkeypatch, signalled, block, status):
    monkeypatch.setattr(_transactions, "HOLD_SECONDS", 0.01)
    monkeypatch.setattr(_transactions, "WAITING_SECONDS", 1)
    with block():
        result = echo.enqueue()
        with pytest.raises(RuntimeError, match="its own transaction waits for it"):
            until(lambda: refreshed(result).is_finished, True)
        assert signalled == [("enqueued", "READY", 0)]
    until(lambda: refreshed(result).status, status)


def test_a_read_only_transaction_gets_no_marker(markers):
    with transaction.atomic("replica"):
        alone = echo.enqueue()
        with transaction.atomic():
            beside = echo.enqueue()
        assert not connections["replica"].needs_rollback
    assert (markers(), run_tasks(), len(beside.id) < 64) == ([1, 0], 2, True)
    assert [refreshed(result).status for result in (alone, beside)] == ["SUCCESSFUL"] * 2


@pytest.mark.parametrize("has_autocommit", [True, False])
def test_a_read_only_transaction_needs_no_table(stack, markers, has_autocommit):
    stack.enter_context(without_table("other"))
    replica = stack.enter_context(contextlib.closing(connections["replica"]))
    replica.close()
    replica.set_autocommit(has_autocommit)
    with transaction.atomic(), transaction.atomic("replica"), replica.cursor() as query:
        result = echo.enqueue()
        query.execute("SELECT 1")
    replica.commit()
    assert (run_tasks(), refreshed(result).status) == (1, "SUCCESSFUL")


@only_postgresql
def test_a_transaction_that_may_not_insert_a_marker_stores_no_task_and_remains_usable(server):
    with transaction.atomic(), connections["default"].cursor() as query:
        query.execute("SET LOCAL ROLE pg_read_all_data")
        with pytest.raises(DatabaseError, match="permission denied for table wrs_client_marker"):
            echo.enqueue()
        query.execute("RESET ROLE")
        result = echo.enqueue()
    assert (tasks(server, QUEUE), run_tasks(), refreshed(result).status) == ([("ready", 0)], 1, "SUCCESSFUL")


@only_postgresql
def test_only_the_first_markers_use_subtransactions():
    with transaction.atomic(), connections["default"].cursor() as query:
        for _ in range(_markers.SAVEPOINTS_MAX + 3):
            echo.enqueue()
        # A row of a subtransaction has the id of that.
        query.execute("SELECT count(*) FROM wrs_client_marker WHERE xmin = pg_current_xact_id()::xid")
        assert query.fetchone() == (3,)


@only_postgresql
def test_a_marker_that_fails_cancels_its_task_and_leaves_the_transaction_usable(server):
    with transaction.atomic(), connections["default"].cursor() as query:
        result = echo.enqueue()
        query.execute("ALTER TABLE wrs_client_marker ADD CONSTRAINT refusal CHECK (false) NOT VALID")
        with pytest.raises(DatabaseError, match="refusal"):
            echo.enqueue()
        query.execute("ALTER TABLE wrs_client_marker DROP CONSTRAINT refusal")
    assert (tasks(server, QUEUE), run_tasks(), refreshed(result).status) == ([("ready", 0)], 1, "SUCCESSFUL")


def test_a_database_error_in_the_worker_only_fails_the_attempt(server, monkeypatch):
    result = committed()
    monkeypatch.setattr(_markers, "TRANSACTION_SECONDS_MAX", 0)
    broken = Mock(side_effect=OperationalError("The database is down."))
    with connections["default"].execute_wrapper(broken), pytest.raises(OperationalError):
        run_tasks()
    assert tasks(server, QUEUE) == [("delayed", 1)]
    assert (run_tasks(deferred=True), refreshed(result).status) == (1, "SUCCESSFUL")


def test_a_worker_that_lacks_the_database_only_fails_the_attempt(server, monkeypatch):
    with transaction.atomic("other"):
        result = echo.enqueue()
    with monkeypatch.context() as patch, pytest.raises(ImproperlyConfigured, match="not in DATABASES"):
        patch.delitem(connections.settings, "other")
        run_tasks()
    assert (run_tasks(deferred=True), refreshed(result).status) == (1, "SUCCESSFUL")


def test_a_missing_migration_names_its_command(server, markers):
    with transaction.atomic("other"):
        echo.enqueue()
    command = "manage.py migrate wrs_client --database other"
    with without_table("other"):
        with transaction.atomic(), transaction.atomic("other"), pytest.raises(ImproperlyConfigured, match=command):
            echo.enqueue()
        with pytest.raises(ImproperlyConfigured, match=command):
            run_tasks()
        _sweeper.sweep(task_backends["default"], "other", threading.Event())
    assert (tasks(server, QUEUE), markers()) == ([("delayed", 1)], [0, 0])


def test_a_missing_app_fails_only_an_enqueue_inside_a_transaction(server):
    with override_settings(INSTALLED_APPS=[]):
        echo.enqueue()
        with pytest.raises(ImproperlyConfigured, match="Add 'wrs_client.django' to INSTALLED_APPS"):
            committed()
    assert tasks(server, QUEUE) == [("ready", 0)]


@only_postgresql
def test_a_tenant_writes_its_markers_to_the_shared_schema(stack, worker, markers):
    query = stack.enter_context(connections["default"].cursor())
    query.execute("CREATE SCHEMA acme; CREATE TABLE acme.django_migrations (LIKE django_migrations INCLUDING ALL)")
    query.execute("SET search_path = acme, public")
    stack.callback(query.execute, "RESET search_path; DROP SCHEMA acme CASCADE")
    call_command("migrate", verbosity=0)
    result = committed()
    until(lambda: refreshed(result).status, "SUCCESSFUL")
    call_command("migrate", "wrs_client", "zero", verbosity=0)
    assert markers() == [1, 0]


@only_postgresql
@pytest.mark.parametrize("has_shared_table", [True, False])
def test_the_task_of_a_tenant_without_the_shared_schema_runs_and_its_marker_is_deleted(stack, has_shared_table):
    def query(statement):
        with connections["default"].cursor() as rows:
            rows.execute(statement)
            return rows.description and rows.fetchall()

    if not has_shared_table:
        stack.enter_context(without_table("default"))
    schema = '"Acme 100%"'
    query(f"CREATE SCHEMA {schema}; SET search_path = {schema}")
    stack.callback(query, f"RESET search_path; DROP SCHEMA {schema} CASCADE")
    call_command("migrate", verbosity=0)
    result = committed()
    query("RESET search_path")
    assert (run_tasks(), refreshed(result).status) == (1, "SUCCESSFUL")
    count = f"SELECT count(*) FROM {schema}.wrs_client_marker"
    assert query(count) == [(1,)]
    _sweeper.sweep(task_backends["default"], "default", threading.Event())
    assert query(count) == [(0,)]


@only_postgresql
def test_a_table_that_the_worker_may_not_update_does_not_stop_the_sweep_of_the_others(stack, caplog):
    query = stack.enter_context(connections["default"].cursor())
    query.execute("CREATE ROLE sweeper; GRANT ALL ON wrs_client_marker TO sweeper")
    stack.callback(query.execute, "RESET ROLE; DROP SCHEMA a, b, c CASCADE; DROP OWNED BY sweeper; DROP ROLE sweeper")
    for schema in "abc":
        query.execute(
            f"CREATE SCHEMA {schema}; CREATE TABLE {schema}.wrs_client_marker (LIKE wrs_client_marker);"
            f"INSERT INTO {schema}.wrs_client_marker VALUES ('id', 'default', 'default', '', 'AAAAAAAA-1', 0, 0);"
            f"GRANT USAGE ON SCHEMA {schema} TO sweeper; GRANT ALL ON {schema}.wrs_client_marker TO sweeper"
        )
    query.execute("REVOKE UPDATE ON b.wrs_client_marker FROM sweeper; SET ROLE sweeper")
    _sweeper.sweep(task_backends["default"], "default", threading.Event())
    counts = [query.execute(f"SELECT count(*) FROM {schema}.wrs_client_marker").fetchone()[0] for schema in "abc"]
    assert counts == [0, 1, 0]
    assert "the schema b of the database 'default': permission denied" in caplog.text


@pytest.mark.parametrize("is_open", [False, True])
def test_reading_a_marker_leaves_the_connection_as_it_was(monkeypatch, is_open):
    connection = connections["default"]
    nonce = committed().id.rpartition(":")[2]
    monkeypatch.setattr(connection, "health_check_enabled", True)
    connection.health_check_done = False
    if not is_open:
        connection.close()
    assert _markers._first_uncommitted(nonce) is None
    assert (connection.connection is not None, connection.health_check_done) == (is_open, False)


@only_postgresql
def test_serializable_transactions_that_enqueue_do_not_conflict(tables):
    barrier = threading.Barrier(2, timeout=PATIENCE)

    def view():
        with contextlib.closing(connections["default"]) as connection, transaction.atomic():
            connection.cursor().execute("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
            for _ in range(2):
                echo.enqueue()
                barrier.wait()

    with ThreadPoolExecutor() as pool:
        for future in [pool.submit(view), pool.submit(view)]:
            future.result()
    assert (tables[0].exclude(cursor="").count(), run_tasks()) == (4, 4)


def test_a_data_migration_can_enqueue_on_a_fresh_database(tmp_path, monkeypatch, markers):
    (tmp_path / "shop/migrations").mkdir(parents=True)
    (tmp_path / "shop/migrations/__init__.py").touch()
    (tmp_path / "shop/migrations/0001_initial.py").write_text(DATA_MIGRATION)
    monkeypatch.syspath_prepend(tmp_path)
    with without_table("default"), override_settings(INSTALLED_APPS=["shop", *settings.INSTALLED_APPS]):
        call_command("migrate", verbosity=0)
        call_command("migrate", "shop", "zero", fake=True, verbosity=0)
    assert (markers(), run_tasks()) == ([1, 0], 1)


def test_concurrent_transactions_can_read_and_enqueue(markers):
    barrier = threading.Barrier(4, timeout=PATIENCE)

    def view():
        with contextlib.closing(connections["default"]), transaction.atomic():
            markers()
            barrier.wait()
            result = echo.enqueue()
            barrier.wait()
        return result

    with ThreadPoolExecutor(barrier.parties) as pool:
        results = [future.result() for future in [pool.submit(view) for _ in range(barrier.parties)]]
    assert (markers(), run_tasks()) == ([4, 0], 4)
    assert [refreshed(result).status for result in results] == ["SUCCESSFUL"] * 4


def test_a_transaction_that_has_enqueued_keeps_no_other_from_writing():
    def write_and_close():
        with contextlib.closing(connections["default"]):
            return write.call()

    connections["default"].close()
    with ThreadPoolExecutor() as pool, transaction.atomic():
        echo.enqueue()
        assert pool.submit(write_and_close).result(PATIENCE) > 0


@only_sqlite
@pytest.mark.parametrize("error", [OperationalError("disk I/O error"), KeyboardInterrupt()])
def test_a_transaction_does_not_commit_without_its_markers(server, monkeypatch, markers, error):
    monkeypatch.setattr(_sqlite, "insert", Mock(side_effect=error))
    with pytest.raises(type(error)), transaction.atomic():
        connections["default"].cursor().execute("CREATE TABLE orders (id int)")
        echo.enqueue()
    assert ("orders" in connections["default"].introspection.table_names(), tasks(server, QUEUE)) == (False, [])


@only_sqlite
def test_a_connection_that_may_only_query_gets_no_marker(stack, markers):
    stack.enter_context(contextlib.closing(connections["default"])).cursor().execute("PRAGMA query_only = on")
    result = committed()
    assert (markers(), run_tasks(), refreshed(result).status) == ([0, 0], 1, "SUCCESSFUL")


def test_markers_send_no_signals(stack, sweep, markers):
    senders = []

    def receiver(sender, **_):
        senders.append(sender)

    for each in (signals.post_save, signals.post_delete):
        each.connect(receiver)
        stack.callback(each.disconnect, receiver)
    committed()
    run_tasks()
    sweep()
    assert (markers(), senders) == ([0, 0], [])


@pytest.mark.parametrize("keep", ["1h", False])
@pytest.mark.parametrize("end", ["ack", "cancel", "discard"])
def test_markers_stay_until_their_task_cannot_run_again(server, sweep, markers, keep, end):
    def post(path, body=None):
        response = server.relay.request("POST", f"/channels/{QUEUE}/{path}", body)
        sweep()
        return response

    def lease():
        return post("leases?for=1h&wait=30s")["data"][0]["lease"]

    with transaction.atomic(), transaction.atomic("other"):
        result = echo.enqueue()
    server.relay.request("PATCH", f"/channels/{QUEUE}", {"queue": {"keep": keep}})
    sweep()
    post(f"leases/{lease()}/nack", {"delay": "1h"})
    post(f"tasks/{cursor(result)}/run")
    post(f"leases/{lease()}/nack")
    assert (tasks(server, QUEUE), markers()) == ([("dead", 2)], [1, 1])
    if end == "discard":
        post("dead/all/discard")
    else:
        post("dead/all/retry")
        assert markers() == [1, 1]
        if end == "ack":
            assert run_tasks() == 1
            sweep()
        else:
            post(f"tasks/{cursor(result)}/cancel")
    assert (tasks(server, QUEUE), markers()) == ([], [0, 0])


def test_the_marker_of_one_database_is_deleted_after_the_rollback_of_another(sweep, markers):
    with rolled_back(), transaction.atomic("other"):
        echo.enqueue()
    assert markers() == [0, 1]
    sweep()
    assert markers() == [0, 0]


@pytest.mark.parametrize("has_queue", [False, True])
def test_a_worker_of_another_server_deletes_no_marker(wrs, sweep, markers, has_queue):
    committed()
    wrs.reset()
    with with_options(URL=wrs.url, TOKEN=wrs.api_token):
        if has_queue:
            echo.enqueue()
        sweep()
    assert markers() == [1, 0]


def test_the_markers_of_a_deleted_queue_are_deleted_in_the_end(server, sweep, markers, monkeypatch):
    committed()
    server.relay.delete_channel(QUEUE)
    monkeypatch.setattr(_sweeper, "UNKNOWN_TASK_MS", -1)
    sweep()
    assert markers() == [0, 0]


def test_a_worker_leaves_the_markers_of_another_backend_while_that_exists(sweep, markers):
    with override_settings(TASKS=settings.TASKS | {"second": settings.TASKS["default"]}):
        committed(echo.using(backend="second"))
        run_tasks()
        sweep()
        assert markers() == [1, 0]
    sweep()
    assert markers() == [0, 0]


def test_a_failed_lookup_deletes_no_marker(server, sweep, markers, monkeypatch, caplog):
    committed()
    run_tasks()
    with with_options(TOKEN=server.token("worker", receive=["jobs:*"])):
        sweep()
    with monkeypatch.context() as patch, pytest.raises(RelayError):
        patch.setattr(Http, "request", AsyncMock(side_effect=RelayError("wrs is down.")))
        sweep()
    assert (markers(), "their markers remain" in caplog.text) == ([1, 0], True)


def test_a_sweep_passes_waiting_tasks_and_checks_old_ones_less_often(server, tables, monkeypatch):
    monkeypatch.setattr(_sweeper, "BATCH_SIZE", 2)
    ages = [0, 0, 3_600_000, 30 * _sweeper.DAY_MS]
    now = time.time() * 1000
    for age in ages:
        result = committed(echo.using(run_after=timezone.now() + timedelta(days=1)))
        tables[0].filter(cursor=cursor(result)).update(created_at=now - age)
    for _ in range(3):
        committed()
    run_tasks()
    _sweeper.sweep(task_backends["default"], "default", threading.Event())
    pauses = sorted((marker.check_at - time.time() * 1000) / 1000 for marker in tables[0].all())
    assert pauses == pytest.approx([300, 300, 3600, 86400], abs=120)


def test_the_command_deletes_markers_while_it_runs(start_python, markers):
    manage = "from django.core.management import execute_from_command_line as run; from wrs_client.django import _sweeper; _sweeper.SWEEP_SECONDS = 0.1; run()"
    worker = start_python("-c", manage, "wrs_worker", "default", "--processes", "1")
    worker.logged("Waiting for tasks")
    with transaction.atomic("other"):
        result = echo.enqueue()
    until(markers, [0, 0])
    assert (refreshed(result).status, "Cannot delete" in "".join(worker.lines)) == ("SUCCESSFUL", False)
