"""Enqueuing, results, signals, and the helpers for tests."""

import asyncio
import os
import socket
import subprocess
import unittest
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace

import httpx
import pytest
import respx
import site_tasks
from django.conf import settings
from django.tasks import signals
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.test import SimpleTestCase, override_settings
from django.utils import timezone
from mock_network import mock_network
from site_tasks import (
    Refused,
    count_down,
    describe,
    echo,
    fail,
    fail_in_stream,
    return_a_set,
    sleep,
)
from support import PATIENCE, Process, until, working
from wrs_client import Nack, Relay, RelayError
from wrs_client._transport_urllib3 import Transport
from wrs_client.django._handler import Handler
from wrs_client.django._invocation import read_invocation
from wrs_client.django.testing import run_tasks, task_server


def refreshed(result):
    result.refresh()
    return result


def cursor(result):
    return result.id.split(":")[1]


def with_options(**options):
    params = settings.TASKS["default"]
    return override_settings(TASKS={"default": params | {"OPTIONS": params["OPTIONS"] | options}})


@pytest.mark.parametrize("status", [200, 400, 404])
def test_the_response_of_a_proxy_is_no_missing_result(status):
    result = echo.enqueue()
    with mock_network(), pytest.raises(RelayError, match="is not from wrs"):
        respx.get().respond(status)
        echo.get_result(result.id)


def test_a_task_from_its_enqueue_to_its_result(server, signalled):
    text = 'é: "\n\N{GRINNING FACE}'
    result = echo.using(queue_name="ocr").enqueue(text, 2**70, rows=(1.5, None))
    assert echo.get_result(result.id) == result
    assert (server.relay.task("jobs:ocr", cursor(result)).state, len(result.id) < 64) == ("ready", True)
    assert run_tasks() == 1
    assert refreshed(result).return_value == [[text, 2**70], {"rows": [1.5, None]}]
    assert (result.errors, result.worker_ids, result.started_at <= result.finished_at) == ([], ["run_tasks"], True)
    assert signalled == [("enqueued", "READY", 0), ("started", "RUNNING", 1), ("finished", "SUCCESSFUL", 1)]


def test_a_priority_is_stored_beside_the_signed_message(server):
    results = [describe.using(priority=priority).enqueue() for priority in (-100, 0, 5.0)]
    assert [describe.get_result(result.id).task.priority for result in results] == [-100, 0, 5]
    assert "priority" not in server.relay.task("jobs:default", cursor(results[2])).data
    seen = []

    def record(task_result, **_):
        seen.append(task_result.task.priority)

    signals.task_started.connect(record)
    try:
        run_tasks()
    finally:
        signals.task_started.disconnect(record)
    assert seen == [5, 0, -100]


def test_a_task_is_named_after_its_function(server, caplog):
    long = site_tasks.größe_of_a_function_whose_path_is_longer_than_the_name_of_a_message
    stored = [server.relay.task("jobs:default", cursor(result)) for result in (long.enqueue(), fail.enqueue("own"))]
    assert [task.name for task in stored] == [
        "_e_of_a_function_whose_path_is_longer_than_the_name_of_a_message",
        "site_tasks.fail",
    ]
    with pytest.raises(Refused):
        run_tasks()
    assert f"Task {stored[1].cursor} (site_tasks.fail) failed" in caplog.text
    # wrs reserves this prefix.
    assert replace(read_invocation(stored[0], "default", {}), path="wrs.tasks.run").name == "_tasks.run"


@pytest.mark.parametrize("is_hung", [False, True])
def test_retry_for_limits_the_wait_for_a_server(is_hung, monkeypatch):
    # Without the option, a caller would outlast the test.
    monkeypatch.setattr("wrs_client.django._backend.RETRY_SECONDS", 3600)
    monkeypatch.setattr("wrs_client.django._backend.TIMEOUT_SECONDS_MIN", 0)
    timeouts, send = [], Transport.send

    def record(transport, request):
        timeouts.extend([request.connect_seconds, request.silent_seconds])
        return send(transport, request)

    monkeypatch.setattr(Transport, "send", record)
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        if is_hung:
            silent.listen()
        with with_options(URL=f"http://127.0.0.1:{silent.getsockname()[1]}", RETRY_FOR=0.2):
            for call in (echo.enqueue, lambda: echo.get_result("default:q8Zt1LmC-7:n")):
                with pytest.raises(RelayError):
                    call()
    assert set(timeouts) == {0.2}


def test_retry_for_does_not_apply_in_a_worker(monkeypatch):
    limits, publish = [], Relay.publish
    monkeypatch.setattr(
        Relay,
        "publish",
        lambda relay, *args, **kwargs: limits.append(relay._http.retry_for) or publish(relay, *args, **kwargs),
    )
    with with_options(RETRY_FOR=29):
        count_down.enqueue(1)
        run_tasks()
        count_down.enqueue(0)
    assert limits == [29, 30, 29]


def test_an_id_finds_its_result_after_a_restore(server, stack, tmp_path):
    result, binary, backup, data = echo.enqueue(7), os.environ["WRS_BIN"], tmp_path / "backup", tmp_path / "data"
    backup.write_bytes(
        httpx.get(
            f"{server.url}/backup",
            headers={"Authorization": f"Bearer {server.api_token}"},
            timeout=PATIENCE,
            trust_env=False,
        ).content
    )
    subprocess.run([binary, "restore", backup, "--data-dir", data], check=True, timeout=PATIENCE)
    node = Process(
        stack,
        [binary, "--data-dir", data, "--port-api", "0", "--port-node", "0", "--shards", "1"],
        {"WRS_AUTH_TOKEN": server.api_token},
    )
    url = node.logged(r"listening on (http://127\.0\.0\.1:\d+)")[1]
    with with_options(URL=url):
        assert echo.get_result(result.id) == result
        with working(
            Relay,
            SimpleNamespace(relay=echo.get_backend().relay),
            "jobs:default",
            Handler("default", "default"),
            results=True,
        ):
            until(lambda: refreshed(result).status, "SUCCESSFUL")
        assert result.return_value == [[7], {}]


def test_an_asynchronous_task():
    result = asyncio.run(sleep.aenqueue(0))
    run_tasks()
    assert asyncio.run(sleep.aget_result(result.id)).return_value == 0


@pytest.mark.parametrize("use_tz", [True, False])
def test_a_deferred_task_waits(server, use_tz):
    with override_settings(USE_TZ=use_tz):
        now = timezone.now().replace(microsecond=0)
        late, overdue = (describe.using(run_after=now + timedelta(days=days)).enqueue() for days in (365, -1))
        due = late.task.run_after.timestamp()
        assert server.relay.task("jobs:default", cursor(late)).due / 1000 == pytest.approx(due, abs=600)
        assert (run_tasks(), refreshed(overdue).status, describe.get_result(late.id)) == (1, "SUCCESSFUL", late)
        assert run_tasks(deferred=True) == 1
        assert refreshed(late).return_value.items() >= {"id": late.id, "attempt": 1, "due": due}.items()


@pytest.mark.parametrize(
    ("enqueue", "error", "text"),
    [
        (
            lambda: echo.using(run_after=timezone.now() + timedelta(days=366, hours=1)).enqueue(),
            InvalidTask,
            "at most 366 days",
        ),
        (lambda: site_tasks.task(site_tasks.undecorated).enqueue(), InvalidTask, "not decorated"),
        (lambda: echo.enqueue({1}), TypeError, "Unsupported type"),
        (lambda: echo.enqueue(float("nan")), ValueError, "JSON"),
    ],
)
def test_a_task_that_cannot_run_is_refused(enqueue, error, text, signalled):
    with pytest.raises(error, match=text):
        enqueue()
    assert (run_tasks(deferred=True), signalled) == (0, [])


@pytest.mark.parametrize(("kind", "error"), [("builtin", KeyError), ("own", Refused)])
def test_a_task_has_failed_only_after_its_last_attempt(kind, error, signalled):
    result = fail.enqueue(kind)
    for attempt, status in enumerate(["READY", "FAILED"], 1):
        with pytest.raises(error):
            run_tasks(deferred=True)
        assert signalled[-1] == ("finished", refreshed(result).status, result.attempts) == ("finished", status, attempt)
        [failure] = result.errors
        assert (failure.exception_class, "in fail" in failure.traceback, bool(result.finished_at)) == (
            error,
            True,
            status == "FAILED",
        )
        assert run_tasks() == 0


@pytest.mark.parametrize(
    ("enqueue", "text"), [(lambda: fail.enqueue("dead"), "hopeless"), (return_a_set.enqueue, "return value")]
)
def test_a_hopeless_task_is_not_retried(enqueue, text, signalled):
    result = enqueue()
    with pytest.raises(Nack, match=text):
        run_tasks()
    assert (signalled[-1], refreshed(result).status) == (("finished", "FAILED", 1), "FAILED")
    assert text in result.errors[0].traceback
    assert (result.worker_ids, bool(result.started_at)) == (["run_tasks"], True)


@pytest.mark.parametrize("kind", ["pause", "at"])
def test_a_release_with_a_time_or_a_pause_waits_only_for_the_next_deferred_run(server, caplog, kind):
    caplog.set_level("WARNING", "django.tasks")
    fail.enqueue(kind)
    echo.enqueue()
    assert (run_tasks(), run_tasks(), run_tasks(deferred=True), caplog.messages) == (2, 0, 1, [])


def test_a_released_task_uses_no_attempt():
    result = fail.enqueue("release")
    assert (run_tasks(), refreshed(result).status, result.attempts, result.errors) == (1, "READY", 0, [])


def test_a_stream_ends_with_the_last_attempt(server):
    fail_in_stream.enqueue()
    for is_last in (False, True):
        with pytest.raises(Refused):
            run_tasks(deferred=True)
        assert server.relay.history("stream:job").is_closed == is_last


def test_a_running_task_that_is_cancelled(server):
    result = echo.enqueue()
    server.relay.request("POST", "/channels/jobs:default/leases?worker=host:7&for=1h")
    assert (refreshed(result).status, result.worker_ids, bool(result.started_at)) == ("RUNNING", ["host:7"], True)
    server.relay.cancel("jobs:default", cursor(result))
    assert (refreshed(result).status, result.errors[0].traceback) == ("FAILED", "The task was cancelled.\n")


def test_a_lost_lease_follows_the_error_of_an_earlier_attempt(server):
    result = echo.enqueue()
    [leased] = server.relay.request("POST", "/channels/jobs:default/leases?for=1h")["data"]
    server.relay.request("POST", f"/channels/jobs:default/leases/{leased['lease']}/nack", {"error": "print: no class"})
    server.relay.request("POST", "/channels/jobs:default/leases?for=1s&wait=10s")
    until(lambda: refreshed(result).status, "FAILED")
    assert [(error.exception_class, error.traceback) for error in result.errors] == [
        (Exception, "print: no class\n"),
        (Exception, "The task is a dead letter with the reason expired.\n"),
    ]


def test_an_omitted_return_value_is_not_none():
    large, nothing = echo.enqueue("x" * 16384), count_down.enqueue(0)
    run_tasks()
    assert (refreshed(large).status, refreshed(nothing).return_value) == ("SUCCESSFUL", None)
    with pytest.raises(ValueError, match="not stored"):
        _ = large.return_value


def test_only_the_whole_id_finds_a_result():
    result = echo.enqueue()
    prefix = f"default:{cursor(result)}"
    for wrong in (
        prefix,
        f"{prefix}:{'a' * 16}",
        result.id.replace("default", "ocr"),
        f"x{result.id}",
        "default:all",
        "default:..",
        "",
        "é",
        7,
    ):
        with pytest.raises(TaskResultDoesNotExist):
            echo.get_result(wrong)
    with with_options(TOKEN="a-wrong-token"), pytest.raises(RelayError):
        echo.get_result(result.id)


def test_a_queue_without_keep_runs_tasks_and_forgets_them(server):
    result = echo.enqueue()
    server.relay.request("PATCH", "/channels/jobs:default", {"queue": {"keep": False}})
    assert run_tasks() == 1
    with pytest.raises(TaskResultDoesNotExist, match="keep"):
        result.refresh()


def test_run_tasks_follows_a_chain_up_to_its_limit(server, monkeypatch):
    monkeypatch.setattr("wrs_client.django.testing.ATTEMPTS_MAX", 4)
    server.relay.publish("jobs:other", "for another worker")
    count_down.enqueue(3)
    assert run_tasks() == 4
    count_down.enqueue(4)
    with pytest.raises(RuntimeError, match="still ready after 4"):
        run_tasks()


def test_run_tasks_reports_a_task_that_is_held_back(server, monkeypatch):
    monkeypatch.setattr("wrs_client._work.drain.WAIT", "100ms")
    count_down.enqueue(2)
    server.relay.request("PATCH", "/channels/jobs:default", {"queue": {"rate": "1/1h"}})
    with pytest.raises(RuntimeError, match="rate"):
        run_tasks()


def test_task_server_decorates_a_class_and_an_asynchronous_test(server):
    urls = []

    def use_server():
        urls.append(settings.TASKS["default"]["OPTIONS"]["URL"])
        echo.enqueue()
        assert run_tasks() == 1

    @task_server()
    class Decorated(SimpleTestCase):
        @classmethod
        def setUpClass(cls):
            super().setUpClass()
            use_server()
            echo.enqueue()

        def test(self):
            use_server()

    class Asynchronous(SimpleTestCase):
        @task_server()
        async def test(self):
            await asyncio.to_thread(use_server)

    outcome = unittest.TestSuite([Decorated("test"), Asynchronous("test")]).run(unittest.TestResult())
    assert (outcome.errors, outcome.failures, len(urls), server.url in urls) == ([], [], 3, False)
    assert settings.TASKS["default"]["OPTIONS"]["URL"] == server.url
    with pytest.raises(TypeError, match="parentheses"):
        task_server(Asynchronous)


def test_run_tasks_refuses_a_server_that_is_not_its_own(wrs):
    with with_options(URL=wrs.url, TOKEN=wrs.api_token), pytest.raises(RuntimeError, match="inside task_server"):
        run_tasks()
