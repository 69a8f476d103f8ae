"""Holds a task back until the transactions around its `enqueue` have ended, so that it reads what they have written.

The task is stored at once with a delay, which the commit ends. `enqueue` can therefore return an id or raise, and a process that dies after
its commit loses no task.
"""

# mypy: disable-error-code="import-untyped"

import functools
import threading
import time
import weakref
from dataclasses import dataclass
from typing import Any

from django.db import connections

from .._blocking import Relay
from .._errors import RelayError
from .._http import channel_path, log
from .._io_blocking import run
from .._responses import ForeignResponse

# A longer transaction cannot hold its tasks back, and a task whose start has failed is this late.
HOLD_SECONDS = 15 * 60
# A caller that polls a result for this long waits for it. One that only shows the status must not start the task.
POLL_SECONDS = 0.5
# A well-formed cursor that no task has.
UNUSED_CURSOR = "AAAAAAAA-1"
CHECKED_QUEUES_MAX = 256


@dataclass
class HeldTask:
    relay: Relay
    channel: str
    cursor: str
    due: float
    first_polled_at: float | None = None


class _Transaction:
    """The held tasks of a thread, by the ids of their results. Only Django's commit hooks keep this object alive."""

    def __init__(self) -> None:
        self.tasks: dict[str, HeldTask] = {}
        # Django has no hook for a rollback, but it drops the commit hooks. It also does so if one of them raises, so this must not cancel.
        weakref.finalize(self, _start, self.tasks).atexit = False

    def on_commit(self) -> None:
        if not open_transactions():
            _start(self.tasks)


_thread = threading.local()


def _current() -> _Transaction | None:
    return _thread.transaction() if hasattr(_thread, "transaction") else None


def open_transactions() -> list[Any]:
    """This thread's connections that will run their commit hooks. That excludes manual transaction management, and a `TestCase`."""
    atomic = (each for each in connections.all(initialized_only=True) if each.in_atomic_block and each.commit_on_exit)
    return [each for each in atomic if not any(block._from_testcase for block in each.atomic_blocks)]


@functools.lru_cache(CHECKED_QUEUES_MAX)
def may_hold(relay: Relay, channel: str) -> bool:
    """Whether the token may end a delay, which a JWT may not. Only the server knows the kind of a token, so this asks it once."""
    try:
        _run(relay, channel, UNUSED_CURSOR)
    except RelayError as error:
        # The task could not be stored either, and the cause may be gone at the next call.
        if error.is_temporary or error.status == 401 or (isinstance(error, ForeignResponse) and error.is_outage):
            raise
        log.warning(
            "The tasks of %s start before their transactions have ended. Use the API token as TOKEN: %s", channel, error
        )
        return False
    return True


def start_at_commit(result_id: str, task: HeldTask) -> None:
    transaction = _current() or _Transaction()
    _thread.transaction = weakref.ref(transaction)
    transaction.tasks[result_id] = task
    for connection in open_transactions():
        connection.on_commit(transaction.on_commit)


def start_if_awaited(result_id: str) -> None:
    """Otherwise the task and its caller would wait for each other."""
    if (transaction := _current()) and (task := transaction.tasks.get(result_id)):
        task.first_polled_at = task.first_polled_at or time.monotonic()
        if time.monotonic() - task.first_polled_at >= POLL_SECONDS:
            _run(task.relay, task.channel, task.cursor)
            del transaction.tasks[result_id]


def start_held_tasks() -> None:
    if transaction := _current():
        _start(transaction.tasks)


def _start(tasks: dict[str, HeldTask]) -> None:
    """Does not raise, because the transaction has ended. It stops at a failure, so that an outage costs the caller `RETRY_FOR` only once."""
    if early := [task.cursor for task in tasks.values() if task.due <= time.monotonic()]:
        text = "A transaction has lasted over %g seconds, so %d tasks may have run without its changes. The first is %s. Enqueue them with on_commit."
        log.warning(text, HOLD_SECONDS, len(early), early[0])
    try:
        for result_id, task in list(tasks.items()):
            _run(task.relay, task.channel, task.cursor)
            del tasks[result_id]
    except RelayError as error:
        log.warning(
            "Cannot start %d tasks after their transaction. They are stored, and start within %g seconds: %s",
            len(tasks),
            HOLD_SECONDS,
            error,
        )
        tasks.clear()


def _run(relay: Relay, channel: str, cursor: str) -> None:
    try:
        # Unlike `Relay.request`, this repeats a POST whose response was lost.
        run(relay._http.request("POST", channel_path(channel, "tasks", cursor, "run")))
    except RelayError as error:
        # The task has already started, or was cancelled.
        if error.code not in ("not-waiting", "no-task", "no-channel"):
            raise
