"""Gives a task what Django, Flask and Sentry give a web request. This does nothing unless the application has imported them.

With lazy imports, a framework's module in `sys.modules` does not imply that its other modules or its dependencies are there.
"""

import contextlib
import importlib
import sys
from collections.abc import Iterator
from types import ModuleType, TracebackType

from .._events import Task
from .._http import log
from . import caller_session


@contextlib.contextmanager
def error_scope(task: Task) -> Iterator[None]:
    """Keeps the user, tags and breadcrumbs of one task out of the reports of the others."""
    # Version 1 of the SDK has no isolation scopes.
    isolation_scope = getattr(sys.modules.get("sentry_sdk"), "isolation_scope", None)
    if isolation_scope is None:
        yield
        return
    with isolation_scope() as scope:
        scope.clear_breadcrumbs()
        scope.set_context("wrs", {"queue": task.queue, "cursor": task.cursor, "attempt": task.attempt})
        yield


def report_exception(error: BaseException) -> None:
    if capture := getattr(sys.modules.get("sentry_sdk"), "capture_exception", None):
        capture(error)


def task_state() -> contextlib.AbstractContextManager[object]:
    """Replaces the mutable objects that copies of a context are known to share: that of `decimal`, and Flask's, which owns `db.session`."""
    # Another thread may still be importing these modules.
    decimal = sys.modules.get("decimal")
    if decimal and hasattr(decimal, "setcontext"):
        decimal.setcontext(decimal.getcontext().copy())
    return _flask_task(flask) if (flask := _active_flask()) else contextlib.nullcontext()


def _active_flask() -> ModuleType | None:
    flask = sys.modules.get("flask")
    return flask if flask and hasattr(flask, "g") and flask.current_app else None


@contextlib.contextmanager
def _flask_task(flask: ModuleType) -> Iterator[None]:
    with caller_session.guard(flask.current_app.extensions.get("sqlalchemy")), _FlaskContext(flask):
        yield


class _FlaskContext:
    """A new application context, whose `g` starts with the values of the current one."""

    def __init__(self, flask: ModuleType) -> None:
        self._flask = flask
        self._inherited = dict(vars(flask.g))
        self._context = flask.current_app.app_context()

    def __enter__(self) -> None:
        # A receiver of `appcontext_pushed` may replace these.
        vars(self._context.g).update(self._inherited)
        self._context.push()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        own = vars(self._context.g)
        # If the handler has left a context of its own on top, `pop` would fail the finished task. Both end with the task's context variables.
        if not self._flask.current_app or vars(self._flask.g) is not own:
            return
        # The application's teardown functions must not close what belongs to the caller of `work`.
        for name in self._inherited.keys() & own.keys():
            if own[name] is self._inherited[name]:
                del own[name]
        self._context.pop(error)


def _uses_django() -> bool:
    # Another thread may still be importing the module.
    return (
        hasattr(sys.modules.get("django.db"), "close_old_connections")
        and importlib.import_module("django.conf").settings.configured
    )


def close_stale_connections(*, is_shared: bool = False) -> None:
    """Closes this thread's database connections that are broken or older than `CONN_MAX_AGE`.

    If the thread `is_shared` with other running handlers, only the broken ones are closed, because a handler may be reading from a cursor.
    """
    if not _uses_django():
        return
    try:
        for connection in sys.modules["django.db"].connections.all(initialized_only=True):
            # Closing would abort the transaction, such as that of a test.
            if connection.in_atomic_block:
                continue
            if is_shared and not (
                connection.errors_occurred and connection.connection is not None and not connection.is_usable()
            ):
                connection.health_check_done = False
            else:
                connection.close_if_unusable_or_obsolete()
    except Exception:  # noqa: BLE001
        log.warning("Cannot close Django's stale database connections.", exc_info=True)


# The asyncio handlers of all workers, whose queries run in the same thread.
_async_handlers: set[object] = set()


@contextlib.contextmanager
def sharing_orm_thread() -> Iterator[None]:
    _async_handlers.add(key := object())
    try:
        yield
    finally:
        _async_handlers.discard(key)


async def close_stale_connections_in_orm_thread() -> None:
    if _uses_django():
        await importlib.import_module("asgiref.sync").sync_to_async(
            lambda: close_stale_connections(is_shared=len(_async_handlers) > 1)
        )()
