"""`manage.py check` and `manage.py wrs_worker`."""

import os
import sys

import pytest
from django.conf import settings
from django.core import checks
from django.core.management import CommandError, call_command
from django.test import override_settings
from site_tasks import crash, describe, has_urlconf, sleep, wait_for_cancellation
from support import Process, tasks, until, working
from wrs_client import Relay
from wrs_client.django._handler import Handler, _start_in_child

MANAGE = """
from django.core.management import execute_from_command_line
from wrs_client._work import attempt, forced_exit, requests
attempt.GRACE_SECONDS, requests.WAIT, forced_exit.EXIT_SECONDS = 0.1, "100ms", 3
execute_from_command_line()
"""


def changed(params, options):
    valid = settings.TASKS["default"]
    return override_settings(TASKS={"default": valid | {"OPTIONS": valid["OPTIONS"] | options} | params})


@pytest.fixture
def start(stack, server):
    variables = {"RELAY_URL": server.url, "RELAY_TOKEN": server.api_token}
    return lambda arguments: Process(stack, [sys.executable, "-c", MANAGE, "wrs_worker", *arguments.split()], variables)


@pytest.mark.parametrize(
    ("params", "options", "text"),
    [
        ({"SCHEDULES": {}}, {}, "E001) SCHEDULES belongs in OPTIONS"),
        ({"QUEUE": []}, {}, "E001) The key 'QUEUE' is unknown"),
        ({"OPTIONS": None}, {}, "E001) OPTIONS must be a dictionary"),
        ({}, {"QUEUES": []}, "E001) QUEUES belongs outside"),
        ({}, {"url": ""}, "E001) The option 'url' is unknown"),
        ({"QUEUES": "default"}, {}, "E002) QUEUES must be a list"),
        ({"QUEUES": ["jobs:ocr"]}, {}, "E002) The queue name 'jobs:ocr'"),
        *(({}, {"URL": url}, "E003) The option URL") for url in (None, [], [7], "wrs", "http://", "http://wrs:port")),
        *(({}, {"TOKEN": token}, "E003) The option TOKEN") for token in (None, " ", b"x")),
        *(
            ({}, {"RETRY_FOR": seconds}, "E003) The option RETRY_FOR")
            for seconds in (None, "5", -1, True, float("nan"))
        ),
        ({}, {"SCHEDULES": ["nightly"]}, "E004) The option SCHEDULES"),
        ({}, {"SCHEDULES": {"nightly": "site_tasks.missing"}}, "E004) Cannot import"),
        ({}, {"SCHEDULES": {"nightly": "site_tasks.undecorated"}}, "not decorated with @task"),
        ({}, {"SCHEDULES": {"nightly": "site_tasks.fail"}}, "without arguments"),
    ],
)
def test_check_reports_a_wrong_option(params, options, text):
    with changed(params, options):
        [message] = checks.run_checks()
    assert message.is_serious() and text in str(message)


def test_check_accepts_a_scheduled_task_whose_annotation_only_a_type_checker_imports():
    with changed({}, {"SCHEDULES": {"nightly": "site_tasks.annotated"}}):
        assert checks.run_checks() == []


def test_check_reports_a_missing_app_and_two_task_apis(monkeypatch):
    assert checks.run_checks() == []
    monkeypatch.setitem(sys.modules, "django_tasks", sys.modules.get("django_tasks"))
    with override_settings(INSTALLED_APPS=[]):
        assert [message.id for message in checks.run_checks()] == ["wrs.E005", "wrs.W002"]


@pytest.mark.parametrize(
    ("arguments", "params", "options", "text"),
    [
        ("orc", {}, {}, "not in QUEUES, which has default, ocr"),
        ("jobs:ocr", {}, {}, "without the prefix"),
        ("", {"QUEUES": []}, {}, "name the queues"),
        ("--backend other", {}, {}, "'other' doesn't exist"),
        ("--processes 0", {}, {}, "at least 1"),
        ("--processes 2 --concurrency 3", {}, {}, "not allowed with"),
        ("--max-tasks-per-process 2", {}, {}, "needs processes"),
        ("", {}, {"URL": None}, "The option URL"),
        ("", {}, {"TOKEN": "a-wrong-token"}, "token"),
    ],
)
def test_the_worker_says_why_it_cannot_start(arguments, params, options, text):
    with changed(params, options), pytest.raises(CommandError, match=text):
        call_command("wrs_worker", *arguments.split())


def test_processes_start_django_and_a_stop_gives_their_task_back(start, server):
    described = describe.enqueue()
    wait_for_cancellation.enqueue()
    describe.using(queue_name="ocr").enqueue()
    worker = start("default --processes 1 --stop-timeout 0")
    worker.logged("waiting")
    worker.process.terminate()
    assert (worker.ended(), tasks(server, "jobs:default"), tasks(server, "jobs:ocr")) == (
        0,
        [("ready", 0)],
        [("ready", 0)],
    ), worker.lines
    described.refresh()
    assert described.return_value["is_ready"] and described.return_value["pid"] not in (os.getpid(), worker.process.pid)
    assert described.worker_ids[0].endswith(f":{worker.process.pid}")


@pytest.mark.parametrize("flag", ["", "--skip-checks"])
def test_a_process_loads_the_urlconf_like_its_parent_and_a_crash_names_the_function(start, flag):
    result = has_urlconf.enqueue()
    crash.enqueue()
    start(f"default --processes 1 {flag}").logged(r"\(site_tasks.crash\) failed in attempt 1. .* status 3")
    until(lambda: has_urlconf.get_result(result.id).is_finished, True)
    assert has_urlconf.get_result(result.id).return_value == (not flag)


def test_a_process_runs_the_checks_without_a_database(monkeypatch):
    """Django 6.1 takes `None` for all databases, and connects to them to check a `GeneratedField`."""
    checked = []

    def check(databases, **_):
        checked.append(databases)
        return []

    monkeypatch.setattr(checks.registry.registry, "registered_checks", set())
    checks.register(check)
    _start_in_child("default", "default", runs_checks=True)
    assert checked == [[]]


def test_a_stuck_thread_ends_the_workers_of_all_queues(start):
    sleep.using(queue_name="ocr").enqueue(3600)
    worker = start("--time-limit 0.5")
    assert worker.ended() == 1
    worker.logged("CommandError: The handler of task .* is stuck")


def test_a_failed_worker_exits_despite_the_threads_and_signal_handlers_of_libraries(stack, server):
    library = "import signal, threading; signal.signal(signal.SIGTERM, print); threading.Thread(target=threading.Event().wait).start()"
    worker = Process(
        stack,
        [sys.executable, "-c", library + MANAGE, "wrs_worker"],
        {"RELAY_URL": server.url, "RELAY_TOKEN": "a-wrong-token"},
    )
    assert worker.ended() == 1
    worker.logged("(?s)CommandError: .*The process exits, because")


def test_a_return_because_of_the_time_limit_is_no_success(server, signalled):
    result = wait_for_cancellation.enqueue()
    with working(Relay, server, "jobs:default", Handler("default", "default"), time_limit=0.05):
        until(lambda: tasks(server, "jobs:default"), [("dead", 2)])
    assert [status for name, status, _ in signalled if name == "finished"] == ["READY", "FAILED"]
    result.refresh()
    assert "time limit" in result.errors[0].traceback
