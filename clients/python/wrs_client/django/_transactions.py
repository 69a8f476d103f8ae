"""Starts a task when the transactions around its `enqueue` have committed, and cancels it when one is rolled back.

The task is stored at once with a delay, which the commit ends. `enqueue` can therefore return an id or raise, and a process that dies after
its commit loses no task. If a start or a cancellation does not happen, the task's markers still decide whether it runs.
"""

import contextlib
import functools
import itertools
import os
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import DatabaseError, IntegrityError, connections

from .._blocking import Relay
from .._errors import RelayError
from .._http import channel_path, log
from .._io_blocking import run
from .._responses import ForeignResponse
from ._markers import NewMarkers, insert_deferred, sqlstate

# A task whose start has failed is this late.
HOLD_SECONDS = 15 * 60
# A caller that polls a result this often and for this long waits for it. One that only shows the status must not get an error.
WAITING_POLLS = 10
WAITING_SECONDS = 5
# A well-formed cursor that no task has.
UNUSED_CURSOR = "AAAAAAAA-1"
CHECKED_QUEUES_MAX = 256

# Orders tasks and savepoints.
_sequence = itertools.count(1)


@dataclass
class PendingTask:
    relay: Relay
    channel: str
    cursor: str
    markers: NewMarkers
    run_after: int | None
    is_held: bool
    """Whether the task waits for the commit."""
    polls: int = 0
    first_polled_at: float | None = None
    number: int = field(default_factory=lambda: next(_sequence))
    process: int = field(default_factory=os.getpid)
    uncommitted: set[_Observer] = field(default_factory=set)
    """The connections that can still cancel the task."""

    @property
    def can_start(self) -> bool:
        return self.is_held and (self.run_after or 0) <= time.time() * 1000


class _Observer:
    """The pending tasks of one connection. Django has no hook for a rollback, so this wraps the methods that end a transaction."""

    def __init__(self, connection: Any) -> None:
        self.tasks: dict[str, PendingTask] = {}
        self._connection = connection
        # The numbers of the savepoints that are newer than some pending task.
        self._savepoints: dict[str, int] = {}
        # The savepoints with which a `TestCase` cleans up, or `None` outside one.
        self._test_savepoints: set[str] | None = None
        self._is_in_hook = False
        self._wrap("savepoint", self._savepoint)
        self._wrap("savepoint_rollback", self._savepoint_rollback)
        self._wrap("commit", self._commit)
        self._wrap("run_and_clear_commit_hooks", self._run_hooks)
        self._wrap("rollback", self._rollback)
        self._wrap("close", self._close)
        if connection.vendor == "sqlite":
            # The block of an application's `execute_wrapper` removes the last one when it ends.
            connection.execute_wrappers.insert(0, self._execute_on_sqlite)

    def _wrap(self, name: str, wrapper: Callable[..., Any]) -> None:
        setattr(self._connection, name, functools.partial(wrapper, getattr(self._connection, name)))

    def add(self, result_id: str, task: PendingTask) -> None:
        connection = self._connection
        self.tasks[result_id] = task
        task.uncommitted.add(self)
        test_depth = sum(block._from_testcase for block in connection.atomic_blocks)
        # The outermost block has no savepoint.
        self._test_savepoints = set(connection.savepoint_ids[: test_depth - 1]) if test_depth else None
        if connection.closed_in_transaction:
            self._cancel_after(0)
        elif connection.commit_on_exit and not test_depth:
            # The task starts after the hooks that were registered before it.
            connection.on_commit(self._start_committed)

    def _savepoint(self, create: Callable[[], str]) -> str:
        sid = create()
        if self.tasks:
            self._savepoints[sid] = next(_sequence)
        return sid

    def _savepoint_rollback(self, roll_back: Callable[[str], None], sid: str) -> None:
        roll_back(sid)
        self._cancel_after(self._savepoints.get(sid, 0), is_cleanup=sid in (self._test_savepoints or ()))

    def _execute_on_sqlite(self, execute: Callable[..., Any], *arguments: Any) -> Any:
        """Some errors, such as a full disk, roll back the whole transaction. If the caller catches one, `atomic` still reports a commit."""
        was_open = self._is_open_on_sqlite()
        try:
            return execute(*arguments)
        except DatabaseError:
            if was_open and not self._is_open_on_sqlite():
                self._cancel_after(0)
            raise

    def _is_open_on_sqlite(self) -> bool:
        connection = self._connection
        return bool(
            connection.connection and not connection.closed_in_transaction and connection.connection.in_transaction
        )

    def insert_markers(self) -> None:
        insert_deferred(self._connection, [task.markers for task in self.tasks.values() if self in task.uncommitted])

    def _commit(self, commit: Callable[[], None]) -> None:
        try:
            if not self._connection.in_atomic_block:
                self.insert_markers()
        except BaseException:
            # `atomic` rolls back only after a database's error. After any other, it would commit without the markers.
            self._connection.rollback()
            raise
        try:
            commit()
        except BaseException as error:
            # Inside `atomic`, Django refuses the call and sends nothing.
            if not (self._connection.in_atomic_block or _is_certain_rollback(error)):
                self._leave_to_markers()
            raise
        for result_id, task in list(self.tasks.items()):
            if self not in task.uncommitted:
                continue
            task.uncommitted.remove(self)
            if task.uncommitted:
                del self.tasks[result_id]
        # Without autocommit, no hooks follow.
        if not self._connection.commit_on_exit:
            self._start_committed()

    def _leave_to_markers(self) -> None:
        """Keeps the tasks from the rollback that follows. Their delay stays, because the commit may still be in progress."""
        tasks = {result_id: task for result_id, task in self.tasks.items() if self in task.uncommitted}
        for result_id, task in tasks.items():
            task.uncommitted.remove(self)
            del self.tasks[result_id]
        if tasks:
            text = "The outcome of a commit is unknown, so %d tasks run only if it has succeeded, within %g seconds."
            log.warning(text, len(tasks), HOLD_SECONDS)

    def _run_hooks(self, run_hooks: Callable[[], None]) -> None:
        # A hook can have a transaction of its own.
        if self._is_in_hook:
            return run_hooks()
        self._is_in_hook = True
        try:
            run_hooks()
        finally:
            self._is_in_hook = False
            # Django drops the remaining hooks if one raises.
            self._start_committed()

    def _rollback(self, roll_back: Callable[[], None]) -> None:
        roll_back()
        self._cancel_after(0, is_cleanup=self._test_savepoints is not None)

    def _close(self, close: Callable[[], None]) -> None:
        try:
            close()
        finally:
            # A database in memory ignores the call.
            if self._connection.connection is None or self._connection.closed_in_transaction:
                self._cancel_after(0)

    def _take(self, is_wanted: Callable[[PendingTask], bool]) -> list[PendingTask]:
        """Removes tasks from all connections. A forked child only forgets those of its parent."""
        taken = {result_id: task for result_id, task in self.tasks.items() if is_wanted(task)}
        for result_id, task in taken.items():
            for observer in {self, *task.uncommitted}:
                del observer.tasks[result_id]
        if not self.tasks:
            self._savepoints.clear()
        return [task for task in taken.values() if task.process == os.getpid()]

    def _start_committed(self) -> None:
        _start(self._take(lambda task: not task.uncommitted))

    def _cancel_after(self, number: int, *, is_cleanup: bool = False) -> None:
        tasks = self._take(lambda task: self in task.uncommitted and task.number > number)
        # The server of a finished test may be gone.
        if tasks and not is_cleanup:
            _cancel(tasks)


def _is_certain_rollback(error: BaseException) -> bool:
    """Whether the database has refused a commit. After any other error, only its response may be lost."""
    code = sqlstate(error)
    return (
        isinstance(error, IntegrityError)
        # Class 40 is a rollback, apart from "statement completion unknown". P0 is the exception of a deferred trigger.
        or (code.startswith(("40", "P0")) and code != "40003")
        # MySQL's deadlock, and a busy SQLite.
        or error.args[:1] in ((1213,), ("database is locked",))
    )


def open_transactions() -> list[Any]:
    """This thread's connections that are inside `atomic`, apart from the blocks of a `TestCase` itself."""
    opened: Iterable[Any] = connections.all(initialized_only=True)
    return [each for each in opened if not all(block._from_testcase for block in each.atomic_blocks)]


def will_commit(connection: Any) -> bool:
    """A `TestCase` never commits, so its tasks cannot wait for that."""
    return not any(block._from_testcase for block in connection.atomic_blocks)


@functools.lru_cache(CHECKED_QUEUES_MAX)
def check_token(relay: Relay, channel: str) -> None:
    """Raises unless the token may start and cancel tasks. Only the server knows the rights of a token, so this asks it once."""
    try:
        _request(relay, channel, UNUSED_CURSOR, "run")
    except RelayError as error:
        if error.status != 403 or isinstance(error, ForeignResponse):
            raise
        raise ImproperlyConfigured(
            f"TOKEN may not start or cancel the tasks of {channel} when their transaction ends. "
            "Use the API token, or enqueue with transaction.on_commit()."
        ) from error


def settle_with(transactions: list[Any], result_id: str, task: PendingTask) -> None:
    """Inserts the task's markers, and ties it to the end of its transactions."""
    earlier_tasks = max((len(each.tasks) for each in _observers()), default=0)
    try:
        task.markers.insert(task.relay, task.channel, task.cursor, earlier_tasks=earlier_tasks)
    except Exception:
        # Without its markers the task can never run, and would otherwise become a dead letter.
        with contextlib.suppress(RelayError):
            _request(task.relay, task.channel, task.cursor, "cancel")
        raise
    # A connection that is already lost cancels the task at once, so it must come last.
    for connection in sorted(transactions, key=lambda each: each.closed_in_transaction):
        if not hasattr(connection, "_wrs_observer"):
            connection._wrs_observer = _Observer(connection)
        connection._wrs_observer.add(result_id, task)
        if connection.closed_in_transaction:
            break


def _observers() -> Iterator[_Observer]:
    opened: Iterable[Any] = connections.all(initialized_only=True)
    return (each._wrs_observer for each in opened if hasattr(each, "_wrs_observer"))


def count_poll(result_id: str) -> None:
    """Raises if this thread waits for a task that waits for this thread's commit."""
    task = next((each.tasks[result_id] for each in _observers() if result_id in each.tasks), None)
    if not (task and task.is_held and task.process == os.getpid()):
        return
    if not task.uncommitted:
        # The caller is a commit hook that precedes the task's own.
        return _start([task])
    task.polls += 1
    task.first_polled_at = task.first_polled_at or time.monotonic()
    if task.polls >= WAITING_POLLS and time.monotonic() - task.first_polled_at >= WAITING_SECONDS:
        raise RuntimeError(
            f"Task {task.cursor} of {task.channel} cannot start while its own transaction waits for it, because it starts only after "
            "the commit. Wait for the result outside atomic(). With ATOMIC_REQUESTS, decorate the view with "
            "@transaction.non_atomic_requests."
        )


def start_held_tasks() -> None:
    """Lets the tasks run in this thread, which sees their markers before the commit."""
    for observer in _observers():
        observer.insert_markers()
        for task in observer.tasks.values():
            if task.can_start:
                _end_hold(task)


def _end_hold(task: PendingTask) -> None:
    _request(task.relay, task.channel, task.cursor, "run")
    task.is_held = False


def _start(tasks: list[PendingTask]) -> None:
    """Does not raise, because the transaction has ended. It stops at a failure, so that an outage costs the caller `RETRY_FOR` only once."""
    try:
        for task in tasks:
            if task.can_start:
                _end_hold(task)
    except RelayError as error:
        log.warning(
            "Cannot start %d tasks after their transaction. They are stored, and start within %g seconds: %s",
            sum(task.can_start for task in tasks),
            HOLD_SECONDS,
            error,
        )


def _cancel(tasks: list[PendingTask]) -> None:
    """Like `_start`, this does not raise, and stops at a failure."""
    log.warning(
        "Cancelling %d tasks, because their transaction was rolled back. The first is %s %s. "
        "To run a task in any case, enqueue it outside atomic().",
        len(tasks),
        tasks[0].channel,
        tasks[0].cursor,
    )
    for index, task in enumerate(tasks):
        try:
            _request(task.relay, task.channel, task.cursor, "cancel")
        except RelayError as error:
            text = "Cannot cancel %d tasks of a transaction that was rolled back. They become dead letters instead: %s"
            log.warning(text, len(tasks) - index, error)
            return


def _request(relay: Relay, channel: str, cursor: str, action: str) -> None:
    try:
        # Unlike `Relay.request`, this repeats a POST whose response was lost.
        run(relay._http.request("POST", channel_path(channel, "tasks", cursor, action)))
    except RelayError as error:
        # The task has already started, or has ended.
        if error.code not in ("not-waiting", "no-task", "no-channel"):
            raise
