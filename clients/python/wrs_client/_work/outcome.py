"""Records how a handler has ended. This runs in the handler's own thread, task or process, so a later cancellation cannot change it."""

import inspect
import math
import reprlib
from typing import Literal, NamedTuple

from .._cancellation import Cancellation
from .._errors import Nack, Release
from .._events import Task
from .._http import duration, log
from .._retry_delay import SECONDS_MAX, is_release, is_too_late, retry_delay
from .._tracing import Span
from .._values import Pause, due_time
from . import frameworks
from .caller_session import UnsavedChanges
from .failure import error_text, stack_text, task_label
from .results import encode_result


class Outcome(NamedTuple):
    """It has only plain values, so that a child process can send it."""

    kind: Literal["ack", "nack", "release", "interrupted", "unusable"]
    """After `interrupted`, the cause of the cancellation decides. `unusable` means that the handler cannot run any task."""
    error: str | None = None
    stack: str | None = None
    delay: str | None = None
    dead: bool = False
    at: str | None = None
    pause: Pause = False
    result: bytes | None = None
    """The result of an ack as JSON. It is encoded at once, because the application can still change the value."""
    is_result_omitted: bool = False
    stops_worker: bool = False


ACK = Outcome("ack")
ACK_WITHOUT_RESULT = Outcome("ack", is_result_omitted=True)
RELEASE = Outcome("release")
INTERRUPTED = Outcome("interrupted")


class HandlerNotRun(TypeError):
    """Calling the handler has only created a coroutine or a generator."""


def check_not_generator(result: object) -> None:
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise HandlerNotRun("The handler has returned a generator, so its code has not run. Remove its `yield`.")


def record_return(
    task: Task, cancellation: Cancellation, span: Span, result: object, *, was_interrupted: bool = False
) -> Outcome:
    """`result` is the value to store, or `None`. `was_interrupted` says that the handler has received asyncio's cancellation."""
    if was_interrupted or (cancellation.was_used and cancellation.peek()):
        span.fail(None)
        return INTERRUPTED
    if result is None:
        return ACK
    return Outcome("ack", result=encoded) if (encoded := encode_result(task, result)) else ACK_WITHOUT_RESULT


def record_exception(
    task: Task, cancellation: Cancellation, span: Span, error: BaseException, *, was_interrupted: bool = False
) -> Outcome:
    if not is_release(error):
        span.fail(error)
    if isinstance(error, HandlerNotRun):
        return Outcome("unusable", str(error))
    if isinstance(error, UnsavedChanges):
        # Another attempt would repeat what the handler has saved, and the next task would lose its change too.
        return Outcome("nack", str(error), dead=True, stops_worker=True)
    try:
        return _record_failure(task, cancellation, error, was_interrupted)
    except Exception:  # noqa: BLE001
        # This runs the application's code too: attributes of its exception, and filters of its log.
        return Outcome("nack", error_text(error), stack_text(error))


def _record_failure(task: Task, cancellation: Cancellation, error: BaseException, was_interrupted: bool) -> Outcome:
    is_cancelled = was_interrupted or cancellation.peek()
    # A handler that knows of its cancellation may raise anything because of it.
    is_expected = was_interrupted or (is_cancelled and cancellation.was_used) or isinstance(error, Nack | Release)
    if not is_expected:
        frameworks.report_exception(error)
        log.error("Task %s failed in attempt %d.", task_label(task), task.attempt, exc_info=error)
    if is_cancelled:
        return Outcome("interrupted", stack=stack_text(error))
    if not isinstance(error, Nack | Release):
        return Outcome("nack", error_text(error), stack_text(error))
    seconds, fault = retry_delay(error.delay), ""
    at = due_time(error.at, error.delay)
    if at and is_too_late(at):
        at, seconds = None, SECONDS_MAX
    if seconds is not None and math.isnan(seconds):
        seconds, fault = None, f"The delay {reprlib.repr(error.delay)} is neither a duration nor an HTTP date."
    elif isinstance(error, Release) and not is_release(error):
        fault = "A Release with pause needs a delay or at."
    if fault:
        log.error("Task %s failed in attempt %d. %s", task_label(task), task.attempt, fault)
    if isinstance(error, Nack):
        return Outcome("nack", error_text(error), stack_text(error), duration(seconds), bool(error.dead), at)
    if fault:
        return Outcome("nack", fault, stack_text(error))
    # The server refuses a pause of no length, as from `Retry-After: 0`.
    delay = duration(seconds)
    return Outcome("release", delay=delay, at=at, pause=delay != duration(0) and error.pause)
