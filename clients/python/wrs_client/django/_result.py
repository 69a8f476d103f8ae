"""Translates a task of wrs into Django's `TaskResult`."""

import builtins
import enum
import re
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any

from django.conf import settings
from django.tasks.base import TaskError, TaskResult, TaskResultStatus

from .._events import TaskInfo
from ._invocation import QUEUE_NAME, AnyTask, Invocation

RESULT_ID = re.compile(rf"(?P<queue>{QUEUE_NAME.pattern}):(?P<cursor>[\w-]{{1,64}})(:\w+)?", re.ASCII)
# Django counts attempts by their workers, and wrs knows at most the last of those.
UNKNOWN_WORKER = "unknown"
# The class of a failure that was no exception, such as a crash.
UNKNOWN_CLASS = "builtins.Exception"
STATUSES = {
    "leased": TaskResultStatus.RUNNING,
    "succeeded": TaskResultStatus.SUCCESSFUL,
    "dead": TaskResultStatus.FAILED,
    "cancelled": TaskResultStatus.FAILED,
    "replaced": TaskResultStatus.FAILED,
}

# Django's class is generic only in its type stubs.
if TYPE_CHECKING:
    _Base = TaskResult[..., Any]
else:
    _Base = TaskResult


class _ReturnValue(enum.Enum):
    OMITTED = enum.auto()


class Result(_Base):
    """Tells a return value that was not stored from `None`."""

    @property
    def return_value(self) -> Any:
        if (value := super().return_value) is _ReturnValue.OMITTED:
            raise ValueError(
                "The task has succeeded, but its return value was not stored. The worker's log has the reason."
            )
        return value


def result_id_of(invocation: Invocation, cursor: str | None) -> str:
    return ":".join(part for part in (invocation.queue, cursor, invocation.nonce) if part)


def new_result(task: AnyTask, alias: str, invocation: Invocation, cursor: str | None) -> Result:
    """The result of a task that has not started."""
    return Result(
        task=task,
        id=result_id_of(invocation, cursor),
        status=TaskResultStatus.READY,
        enqueued_at=to_datetime(invocation.enqueued_at),
        started_at=None,
        last_attempted_at=None,
        finished_at=None,
        args=invocation.args,
        kwargs=invocation.kwargs,
        backend=alias,
        errors=[],
        worker_ids=[],
    )


def update(result: Result, **fields: Any) -> None:
    """The class is frozen for applications. Django's own backends change it in the same way."""
    for name, value in fields.items():
        object.__setattr__(result, name, value)


def set_attempt(result: Result, number: int, worker: str | None, started_at: datetime | None) -> None:
    workers = [UNKNOWN_WORKER] * (number - 1) + [worker or UNKNOWN_WORKER] if number else []
    update(result, worker_ids=workers, started_at=started_at, last_attempted_at=started_at)


def set_stored_state(result: Result, stored: TaskInfo) -> None:
    set_attempt(result, stored.attempts, stored.worker, to_datetime(stored.started_at))
    update(
        result,
        status=STATUSES.get(stored.state, TaskResultStatus.READY),
        finished_at=to_datetime(stored.failed_at if stored.state == "dead" else stored.finished_at),
        errors=_errors(stored),
        _return_value=_ReturnValue.OMITTED if stored.is_result_omitted else stored.result,
    )


def to_datetime(milliseconds: int | None) -> datetime | None:
    return (
        None if milliseconds is None else datetime.fromtimestamp(milliseconds / 1000, UTC if settings.USE_TZ else None)
    )


def plain_error(text: str) -> TaskError:
    return TaskError(exception_class_path=UNKNOWN_CLASS, traceback=f"{text}\n")


def _errors(stored: TaskInfo) -> list[TaskError]:
    """The last failure that a worker has reported, and then any other reason for the task's end."""
    errors = [_reported_error(stored.error or "", stored.stack or "")] if stored.error or stored.stack else []
    if stored.state in ("cancelled", "replaced"):
        errors.append(plain_error(f"The task was {stored.state}."))
    elif stored.state == "dead" and (stored.reason != "nack" or not errors):
        errors.append(plain_error(f"The task is a dead letter with the reason {stored.reason}."))
    return errors


def _reported_error(error: str, stack: str) -> TaskError:
    """The error of an exception starts with the name of its class. Only the stack has the class's module."""
    name = error.partition(":")[0]
    paths = re.findall(rf"^((?:\w+\.)*{re.escape(name)})(?::|$)", stack, re.MULTILINE) if name.isidentifier() else []
    if paths and "." in paths[-1]:
        return TaskError(exception_class_path=paths[-1], traceback=f"{stack}\n")
    builtin = getattr(builtins, name, None)
    if isinstance(builtin, type) and issubclass(builtin, BaseException):
        return TaskError(exception_class_path=f"builtins.{name}", traceback=f"{stack or error}\n")
    return plain_error(stack if error in stack else f"{stack}\n{error}".lstrip())
