"""Runs one attempt at a Django task as the handler of a worker, and sends Django's signals around it."""

import sys
import traceback
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import django
from django.apps import apps
from django.conf import settings
from django.core import checks
from django.tasks import signals
from django.tasks.base import TaskError, TaskResultStatus
from django.utils import timezone
from django.utils.json import normalize_json

from .._blocking import Stream
from .._cancellation import Cancellation
from .._errors import Nack, RelayError
from .._events import Task as WrsTask
from .._fate import fate_of_task
from .._http import log, schedule_path
from .._io_blocking import run
from .._retry_delay import is_release
from .._work.failure import error_text
from ._backend import Backend, get_backend, is_in_worker, load_result
from ._invocation import Invocation, UntrustedMessage, read_invocation
from ._markers import require_commit
from ._result import Result, plain_error, set_attempt, update

# Django's class is generic only in its type stubs.
if TYPE_CHECKING:
    _Base = django.tasks.TaskContext[..., Any]
else:
    _Base = django.tasks.TaskContext


@dataclass(frozen=True, kw_only=True)
class TaskContext(_Base):  # type: ignore[misc]  # The stubs omit that Django's class is frozen.
    """The first argument of a task with `takes_context`."""

    wrs_task: WrsTask
    """The attempt as any other handler gets it, with its event `cancelled`."""

    def stream(self, channel: str) -> Stream:
        """A writer for a stream that stays open if the task will run again."""
        return get_backend(self.task_result.backend).relay.stream(channel, task=self.wrs_task)


class Handler:
    """Handles the tasks of one queue. It can be sent to a child process."""

    def __init__(self, alias: str, queue: str) -> None:
        self._alias = alias
        self._queue = queue

    def __reduce__(self) -> tuple[Any, ...]:
        # With --skip-checks the parent has not imported the URLconf, which may not even work on this machine.
        urlconf = getattr(settings, "ROOT_URLCONF", None)
        return _start_in_child, (self._alias, self._queue, not isinstance(urlconf, str) or urlconf in sys.modules)

    def __call__(self, attempt: WrsTask) -> Any:
        # Each attempt has a context of its own.
        is_in_worker.set(True)
        backend = get_backend(self._alias)
        invocation = self._verify(backend, attempt)
        require_commit(backend.relay, invocation, attempt.cursor)
        # A failed import is retried, because during a deployment only the new workers may have the function.
        result = load_result(self._alias, invocation, attempt.cursor, attempt.priority)
        set_attempt(result, attempt.attempt, attempt.worker, timezone.now())
        update(result, status=TaskResultStatus.RUNNING)
        # Django logs the exception of a receiver. It must not repeat finished work, or hide the task's own exception.
        signals.task_started.send_robust(type(backend), task_result=result)
        try:
            value = _call(result, attempt)
        except BaseException as error:
            _set_unsuccessful(backend, result, attempt, error)
            raise
        else:
            if _is_return_ignored(attempt):
                _set_unsuccessful(backend, result, attempt, None)
            else:
                update(result, status=TaskResultStatus.SUCCESSFUL, finished_at=timezone.now(), _return_value=value)
            return value
        finally:
            signals.task_finished.send_robust(type(backend), task_result=result)

    def _verify(self, backend: Backend, attempt: WrsTask) -> Invocation:
        try:
            invocation = read_invocation(attempt, self._queue, backend.schedules)
            if invocation.is_scheduled:
                _check_name_is_reserved(backend, attempt)
        except UntrustedMessage as error:
            log.error("Task %s of %s becomes a dead letter. %s", attempt.cursor, attempt.queue, error)
            raise Nack(str(error), dead=True) from None
        return invocation


def _start_in_child(alias: str, queue: str, runs_checks: bool) -> Handler:
    """This runs before the child gets a task, so an application that cannot start uses no attempts."""
    if not apps.ready:
        django.setup()
    if runs_checks:
        # The parent has reported their messages. They also import the URLconf and other modules, which register receivers and hooks.
        # Checks that query a database would end the worker if it replaces a child during an outage.
        checks.run_checks(databases=[])
    return Handler(alias, queue)


def _check_name_is_reserved(backend: Backend, attempt: WrsTask) -> None:
    """wrs reserves the name for managers only in the schedule's own queue. Anywhere else, every sender could start the task."""
    path = schedule_path(str(attempt.name))
    try:
        queue = run(backend.relay._http.request("GET", path, needs="data", in_loop=True))["data"]["queue"]
    except RelayError as error:
        if error.code != "no-schedule":
            raise
        queue = None
    if queue != attempt.queue:
        raise UntrustedMessage(f"wrs has no schedule {attempt.name} for this queue.")


def _call(result: Result, attempt: WrsTask) -> Any:
    context = [TaskContext(task_result=result, wrs_task=attempt)] if result.task.takes_context else []
    value = result.task.call(*context, *result.args, **result.kwargs)
    try:
        return normalize_json(value)
    except (TypeError, ValueError, RecursionError) as error:
        # Django defines this as a failure. Another attempt would repeat the work and fail again.
        raise Nack(f"{error_text(error)} in the task's return value", dead=True) from error


def _is_return_ignored(attempt: WrsTask) -> bool:
    """The worker does not acknowledge a task that may have returned because of its cancellation."""
    return isinstance(attempt.cancelled, Cancellation) and attempt.cancelled.was_used and attempt.cancelled.peek()


def _set_unsuccessful(backend: Backend, result: Result, attempt: WrsTask, error: BaseException | None) -> None:
    """As in `get_result`, the status is FAILED only if no attempt follows."""
    if error is None:
        result.errors.append(plain_error("The attempt was cancelled."))
    elif not is_release(error):
        path = f"{type(error).__module__}.{type(error).__qualname__}"
        result.errors.append(TaskError(exception_class_path=path, traceback="".join(traceback.format_exception(error))))
    update(result, status=TaskResultStatus.READY)
    try:
        if run(fate_of_task(backend.relay._http, attempt, error)) != "retried":
            update(result, status=TaskResultStatus.FAILED, finished_at=timezone.now())
    except RelayError as refusal:
        log.warning("Cannot find out whether task %s will run again: %s", attempt.cursor, refusal)
