"""Runs a blocking handler in threads."""

import concurrent.futures
import contextvars
import functools
import inspect
import threading
from collections.abc import Callable

from .._cancellation import Cancellation
from .._events import Task
from .._tracing import tracer
from . import frameworks
from .handlers import Call
from .options import Handler, Options
from .outcome import (
    HandlerNotRun,
    Outcome,
    check_not_generator,
    record_exception,
    record_return,
)
from .thread_pool import ThreadPool


def call_handler(handler: Handler, task: Task, cancellation: Cancellation, stores_result: bool) -> Outcome:
    with frameworks.error_scope(task), tracer().process(task) as span:
        try:
            frameworks.close_stale_connections()
            with frameworks.task_state():
                if (result := handler(task)) is not None:
                    result = _resolve(result)
        except BaseException as error:  # noqa: BLE001
            outcome = record_exception(task, cancellation, span, error)
        else:
            outcome = record_return(task, cancellation, span, result if stores_result else None)
        frameworks.close_stale_connections()
    return outcome


def _resolve(result: object) -> object:
    if isinstance(result, concurrent.futures.Future):
        result = result.result()
    if inspect.iscoroutine(result):
        result.close()
    if inspect.isawaitable(result):
        raise HandlerNotRun("The handler has returned an awaitable. An async handler needs AsyncRelay.")
    check_not_generator(result)
    return result


class ThreadHandlers:
    """The threads are reused, so that a handler can keep a database connection in each."""

    can_kill = False

    def __init__(self, handler: Handler, options: Options) -> None:
        self._handler = handler
        self._concurrency = options.concurrency
        self._stores_results = options.results
        self._context = contextvars.copy_context()
        # A stuck handler must not prevent the exit. Without a limit none counts as stuck, and the threads that it starts inherit this.
        is_daemon = options.has_limit or threading.current_thread().daemon
        self._pool = ThreadPool("wrs_client-task", options.concurrency, is_daemon=is_daemon)

    def capacity(self) -> int:
        return self._concurrency

    def silent_seconds(self, now: float) -> float:
        return 0

    def start(self, call: Call) -> None:
        self._pool.submit(functools.partial(self._run, call))

    def cancel(self, call: Call) -> None:
        call.cancellation.set()

    def close(self) -> None:
        self._pool.close()

    def _run(self, call: Call) -> Callable[[], None] | None:
        if not call.begin():
            return None
        return functools.partial(
            call.end,
            self._context.copy().run(call_handler, self._handler, call.task, call.cancellation, self._stores_results),
        )
