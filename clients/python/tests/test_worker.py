"""A worker's options, limits and stops. tests/interop/test_misbehaving_handlers.py has the cases that all kinds of worker share."""

import asyncio
import contextlib
import contextvars
import decimal
import signal
import socket
import threading
import time
import types

import anyio
import pytest
from support import (
    PATIENCE,
    both_clients,
    script,
    set_timeout,
    tasks,
    unique,
    until,
    work,
    working,
)
from wrs_client import AsyncRelay, Relay, Release


def filled(wrs, namespace, *data):
    queue = unique(namespace)
    for each in data:
        wrs.relay.publish(queue, each)
    return queue


def until_cancelled(kind):
    return (lambda task: task.cancelled.wait(PATIENCE)) if kind is Relay else (lambda _: asyncio.sleep(PATIENCE))


def seconds_left(wrs, queue):
    return [
        task["deadline"] / 1000 - time.time()
        for task in wrs.relay.request("GET", f"/channels/{queue}/tasks?state=leased")["data"]
    ]


@pytest.mark.parametrize(
    "options",
    [
        {"time_limit": 0},
        {"time_limit": float("nan")},
        {"stop_timeout": -1},
        {"processes": 0},
        {"max_tasks_per_process": 5},
        {"processes": 2, "max_tasks_per_process": 0},
        {"processes": 2, "concurrency": 8},
    ],
    ids=str,
)
def test_an_invalid_option_is_refused(wrs, options):
    with pytest.raises(ValueError, match=list(options)[-1]):
        wrs.relay.work("jobs:none", print, **options)


@both_clients
@pytest.mark.parametrize(("lease", "wanted"), [(None, 600), (200, 200)])
def test_leases_and_extensions_last_as_the_queue_says_unless_the_program_does(wrs, kind, lease, wanted, monkeypatch):
    monkeypatch.setattr("wrs_client._work.worker.EXTENSION_SECONDS", PATIENCE)
    jobs = filled(wrs, "slow", "one")
    with working(kind, wrs, jobs, until_cancelled(kind), lease=lease, stop_timeout=0):
        until(lambda: len(seconds_left(wrs, jobs)), 1)
        first = wrs.relay.request("GET", f"/channels/{jobs}/tasks?state=leased")["data"]
        assert wanted - PATIENCE < seconds_left(wrs, jobs)[0] <= wanted
        monkeypatch.setattr("wrs_client._work.worker.EXTENSION_SECONDS", 0)
        until(lambda: wrs.relay.request("GET", f"/channels/{jobs}/tasks?state=leased")["data"] != first, True)
        assert wanted - PATIENCE < seconds_left(wrs, jobs)[0] <= wanted


def test_the_lease_of_a_queue_that_the_worker_has_created_applies(wrs):
    jobs = unique("slow")
    with working(Relay, wrs, jobs, until_cancelled(Relay), stop_timeout=0):
        until(lambda: jobs in str(wrs.relay.request("GET", "/channels")), True)
        wrs.relay.publish(jobs, "one")
        until(lambda: [left > 500 for left in seconds_left(wrs, jobs)], [True])


@both_clients
def test_each_task_starts_in_a_copy_of_the_context_of_the_caller(wrs, kind):
    tenant, seen, stop = contextvars.ContextVar("tenant"), [], threading.Event()

    def handle(task):
        seen.append(tenant.get())
        tenant.set(task.data)
        if task.data == "b":
            stop.set()

    tenant.set("caller")
    work(kind, wrs, filled(wrs, "jobs", "a", "b"), handle, stop=stop)
    assert (seen, tenant.get()) == (["caller", "caller"], "caller")


@both_clients
def test_each_task_has_its_own_copy_of_the_decimal_context(wrs, kind):
    seen, stop = [], threading.Event()

    def handle(task):
        seen.append(decimal.getcontext().prec)
        decimal.getcontext().prec = 2
        if task.data == "b":
            stop.set()

    with decimal.localcontext(decimal.Context(prec=50)) as context:
        work(kind, wrs, filled(wrs, "jobs", "a", "b"), handle, stop=stop)
    assert (seen, context.prec) == ([50, 50], 50)


@both_clients
def test_a_stream_stays_open_after_a_time_limit_and_fails_with_the_last_attempt(wrs, kind):
    jobs, channel, was_closed = filled(wrs, "jobs", "one"), unique("stream"), []

    def handle(task):
        with wrs.relay.stream(channel, task=task):
            task.cancelled.wait(PATIENCE)
            raise Release

    async def handle_async(task):
        async with AsyncRelay(wrs.url, wrs.api_token).stream(channel, task=task):
            await asyncio.sleep(PATIENCE)

    def note(task):
        was_closed.append(wrs.relay.history(channel).is_closed)
        return handle(task) if kind is Relay else handle_async(task)

    with working(kind, wrs, jobs, note, time_limit=2.5):
        until(lambda: tasks(wrs, jobs), [("dead", 2)])
    assert (was_closed, wrs.relay.history(channel)[-1].json()["end"]) == ([False, False], "failed")
    assert (
        wrs.relay.request("GET", f"/channels/{jobs}/dead")["data"][0]["error"]
        == "The handler exceeded its time limit of 2.5 seconds"
    )


def test_the_time_limit_does_not_count_while_a_task_waits_for_the_event_loop(wrs):
    jobs = filled(wrs, "once", "blocks", "waits")

    async def handle(task):
        if task.data == "blocks":
            time.sleep(1.5)  # noqa: ASYNC251
        assert task.data == "blocks" or not task.cancelled.is_set()

    with working(AsyncRelay, wrs, jobs, handle, concurrency=2, time_limit=1):
        until(lambda: tasks(wrs, jobs), [])


def test_a_hung_event_loop_loses_its_tasks_and_takes_none_until_it_runs_again(wrs, monkeypatch, caplog):
    monkeypatch.setattr("wrs_client._work.worker.SILENT_LEASES_MAX", 1)
    jobs, finish = filled(wrs, "once", "hangs", "has not begun"), threading.Event()
    with working(AsyncRelay, wrs, jobs, lambda _: finish.wait(PATIENCE), concurrency=3, lease=3):
        until(lambda: tasks(wrs, jobs), [("ready", 0), ("dead", 1)])
        finish.set()
        until(lambda: tasks(wrs, jobs), [])
    assert caplog.text.count("The event loop has been blocked") == 1


STUCK = """
from concurrent.futures import ThreadPoolExecutor
from wrs_client._work import attempt, forced_exit
attempt.GRACE_SECONDS = forced_exit.EXIT_SECONDS = 0.5
finish, options = threading.Event(), {"queue": os.environ["QUEUE"], "time_limit": 0.1, "handler": lambda _: finish.wait()}
"""


@pytest.mark.parametrize(
    "code",
    [
        "asyncio.run(AsyncRelay(URL, API).work(**options))",
        "ThreadPoolExecutor().submit(Relay(URL, API).work, **options, stop=threading.Event()); finish.wait()",
        "Relay(URL, API).work(**options | {'handler': lambda _: ThreadPoolExecutor().submit(finish.wait)})",
    ],
    ids=["blocked loop", "work in an executor", "handler in an executor"],
)
def test_a_stuck_worker_ends_its_process(wrs, stack, code):
    program = script(stack, wrs, STUCK + code, QUEUE=filled(wrs, "once", "one"))
    assert program.ended() == 1
    program.logged("The process exits, because the handler of task .* is still stuck")


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("signal.signal(signal.SIGTERM, print)", "pass"),
        ("forced_exit.EXIT_SECONDS = 3", "finish.set()"),
        ("forced_exit.postponed.acquire()", "pass"),
    ],
    ids=["own signal handler", "the handler ends", "other queues still finish"],
)
def test_a_stuck_worker_does_not_end_every_program(wrs, stack, before, after):
    program = script(
        stack,
        wrs,
        f"""{STUCK}
{before}
try:
    with Relay(URL, API) as relay:
        relay.work(**options)
except RuntimeError:
    {after}
    time.sleep(forced_exit.EXIT_SECONDS + 1)
    print("continued")
""",
        QUEUE=filled(wrs, "once", "one"),
    )
    assert (program.ended(), program.lines[-1]) == (0, "continued\n")


def test_the_lease_of_a_stuck_handler_is_kept_after_work_has_raised_and_its_late_result_counts(wrs, monkeypatch):
    monkeypatch.setattr("wrs_client._work.attempt.GRACE_SECONDS", 0.1)
    monkeypatch.setattr("wrs_client._work.worker.EXTENSION_SECONDS", 0.1)
    monkeypatch.setattr("wrs_client._work.forced_exit.EXIT_SECONDS", 3 * PATIENCE)
    jobs, finish = filled(wrs, "once", "stuck", "next"), threading.Event()

    def leased():
        return wrs.relay.request("GET", f"/channels/{jobs}/tasks?state=leased")["data"][0]["deadline"]

    with pytest.raises(RuntimeError, match="is stuck"):
        wrs.relay.work(jobs, lambda _: finish.wait(PATIENCE), time_limit=0.1, stop=threading.Event())
    deadline = leased()
    until(lambda: leased() > deadline + 500, True)
    finish.set()
    until(lambda: tasks(wrs, jobs), [("ready", 0)])


def test_a_handler_that_cancels_its_worker_and_returns_is_acknowledged(wrs):
    jobs, ran = filled(wrs, "jobs", "a", "b", "c"), []

    async def main():
        async def handle(task):
            ran.append(task.data)
            worker.cancel()

        worker = asyncio.create_task(AsyncRelay(wrs.url, wrs.api_token).work(jobs, handle, stop=asyncio.Event()))
        await asyncio.wait([worker])

    asyncio.run(main())
    # A task that was leased and given back would be behind the last one.
    assert (ran, [task["data"] for task in wrs.relay.request("POST", f"/channels/{jobs}/leases?limit=5")["data"]]) == (
        ["a"],
        ["b", "c"],
    )


@pytest.mark.parametrize("how", ["repeated", "anyio", "shutdown"])
def test_a_handler_is_cancelled_once_and_its_task_is_given_back_even_if_it_returns(wrs, how):
    jobs, steps = filled(wrs, "once", "one"), []

    async def main():
        started = asyncio.Event()

        async def handle(_task):
            started.set()
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(PATIENCE)
            await asyncio.sleep(0.3)
            steps.append("cleaned up")

        def run():
            return AsyncRelay(wrs.url, wrs.api_token).work(jobs, handle, stop=asyncio.Event())

        if how == "anyio":
            async with anyio.create_task_group() as group:
                group.start_soon(run)
                await started.wait()
                group.cancel_scope.cancel()
        else:
            worker = asyncio.create_task(run())
            await started.wait()
            while how == "repeated" and worker.cancel():
                await asyncio.sleep(0.01)
        assert how == "shutdown" or steps

    asyncio.run(main())
    assert (steps, tasks(wrs, jobs)) == (["cleaned up"], [("ready", 0)])


@both_clients
def test_a_task_that_arrives_after_the_stop_is_given_back(wrs, kind, monkeypatch):
    monkeypatch.setattr("wrs_client._work.requests.WAIT", "10s")
    jobs, ran, stop = filled(wrs, "once", "first"), [], threading.Event()

    def handle(task):
        ran.append(task.data)
        # By then, the request for the other slot is waiting.
        time.sleep(0.3)
        stop.set()
        wrs.relay.publish(jobs, "second")

    work(kind, wrs, jobs, handle, concurrency=2, stop=stop)
    assert (ran, tasks(wrs, jobs)) == (["first"], [("ready", 0)])


@both_clients
def test_a_silent_server_does_not_outlast_the_stop_timeout(kind, stack, monkeypatch, caplog):
    monkeypatch.setattr("wrs_client._work.worker.HURRIED_SECONDS", 0.1)
    set_timeout(monkeypatch, 2 * PATIENCE)
    listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    url = f"http://127.0.0.1:{listener.getsockname()[1]}"
    with working(
        kind,
        types.SimpleNamespace(url=url, api_token=None, relay=Relay(url)),
        "jobs:1",
        print,
        lease=30,
        stop_timeout=0,
    ):
        stack.enter_context(listener.accept()[0])
    assert "ends without a response" in caplog.text


@pytest.mark.parametrize("run", ["Relay(URL, API).work({})", "asyncio.run(AsyncRelay(URL, API).work({}))"])
def test_a_slow_signal_handler_does_not_delay_extensions(wrs, stack, run):
    jobs = filled(wrs, "slow", "one")
    worker = script(
        stack,
        wrs,
        f"""
signal.signal(signal.SIGUSR1, lambda *_: print("slow") or time.sleep({2 * PATIENCE}))
def handle(task):
    print("started")
    return asyncio.sleep({2 * PATIENCE}) if {"asyncio" in run} else time.sleep({2 * PATIENCE})
{run.format(f"{jobs!r}, handle")}
""",
    )

    def deadline():
        return wrs.relay.request("GET", f"/channels/{jobs}/tasks?state=leased")["data"][0]["deadline"]

    worker.logged("started")
    worker.process.send_signal(signal.SIGUSR1)
    worker.logged("slow")
    before = deadline()
    until(lambda: deadline() > before, True)
