"""Runs tasks one at a time in a test's own thread, for `Server.drain` and Django's `run_tasks`."""

import contextvars
import time
from collections.abc import Iterator
from functools import partial
from typing import Any
from urllib.parse import urlencode

from .._blocking import Relay
from .._cancellation import Cancellation
from .._errors import RelayError
from .._events import Task, parse_task
from .._http import channel_path, duration
from .._outbox_watch import OutboxWatch
from .._retry_delay import is_release
from .options import Handler
from .outcome import RELEASE, HandlerNotRun
from .requests import Requests
from .threads import call_handler

# A task that always adds another must not hang the test.
ATTEMPTS_MAX = 1000
# Nothing extends a lease here, and a task can wait in a debugger.
LEASE = "12h"
# How long a ready task may be held back, for example by its queue's `rate`.
WAIT = "10s"
# It replaces the backoff, so that the speed of a test does not decide whether a retry runs.
RETRY_DELAY = duration(86400)


def drain(relay: Relay, queue: str, handler: Handler, *, delayed: bool, outbox: OutboxWatch | None) -> int:
    count, has_next = 0, partial(_has_next, relay, queue)
    while outbox.wait_for_task(queue, has_next, delayed) if outbox else has_next(delayed):
        if count == ATTEMPTS_MAX:
            raise RuntimeError(f"{queue} still has tasks after {ATTEMPTS_MAX} have run. Does one always add another?")
        run_next(relay, queue, handler, "drain", keeps_time=True)
        count += 1
    return count


def _has_next(relay: Relay, queue: str, delayed: bool) -> bool:
    """Whether a task is ready. With `delayed`, this makes the earliest one ready if no other is."""
    while True:
        try:
            counts = relay.request("GET", channel_path(queue))["data"]
        except RelayError as error:
            # A namespace's queue exists only after its first task.
            if error.code != "no-channel":
                raise
            return False
        if counts.get("paused"):
            return False
        # Without a count, the request for a lease finds out, or says that this is no queue.
        if counts.get("ready") != 0:
            return True
        if not (delayed and counts["delayed"]):
            return False
        if earliest := min(delayed_tasks(relay, queue), key=lambda task: task["due"], default=None):
            relay.request("POST", channel_path(queue, "tasks", earliest["cursor"], "run"))


def delayed_tasks(relay: Relay, queue: str) -> Iterator[dict[str, Any]]:
    query = {"state": "delayed"}
    while True:
        page = relay.request("GET", f"{channel_path(queue, 'tasks')}?{urlencode(query)}")
        yield from page["data"]
        if page["next"] is None:
            return
        query["after"] = page["next"]


def run_next(relay: Relay, queue: str, handler: Handler, worker: str, *, keeps_time: bool) -> None:
    """Reports the outcome, and then raises what the handler has raised. `keeps_time` applies its own time and pause."""
    body = {"for": LEASE, "wait": WAIT, "worker": worker}
    if not (leased := relay.request("POST", channel_path(queue, "leases"), body)["data"]):
        raise RuntimeError(
            f"{queue} has a ready task, but has not leased it within {WAIT}. Check the queue's rate and concurrency."
        )
    cancellation = Cancellation()
    task = parse_task(leased[0], queue=queue, worker=worker, cancelled=cancellation)
    raised: list[BaseException] = []

    def handle(task: Task) -> object:
        try:
            return handler(task)
        except BaseException as error:
            raised.append(error)
            raise

    outcome = contextvars.copy_context().run(call_handler, handle, task, cancellation, stores_result=True)
    if outcome.kind == "unusable":
        raised.append(HandlerNotRun(outcome.error))
        outcome = RELEASE
    elif outcome.kind != "ack":
        if outcome.kind == "nack":
            # The failure can come from outside the handler, such as from a change that it has not saved.
            raised.append(RuntimeError(outcome.error))
        has_own_time = keeps_time and (outcome.kind == "release" or outcome.delay or outcome.at)
        if not (has_own_time or outcome.dead):
            outcome = outcome._replace(delay=RETRY_DELAY, at=None, pause=False)
    Requests(relay._http, queue, worker).settle(leased[0]["lease"], task.cursor, outcome, time.monotonic())
    if raised and not is_release(raised[0]):
        raise raised[0]
