"""Gives a task what Django, Flask and Sentry give a web request. This imports none of them, and does nothing unless the application has."""

import contextlib
import sys
import threading
from collections.abc import Iterator
from types import ModuleType, TracebackType
from typing import Any

from .._events import Task
from .._http import log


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


def check_caller() -> None:
    """Refuses changes that the first task would be blamed for, and would roll back."""
    if (flask := _active_flask()) and (session := _CallerSession.find(flask)) and (models := session.changed_models()):
        raise RuntimeError(f"db.session has uncommitted changes to {models}. Commit them before you call work().")


def _active_flask() -> ModuleType | None:
    flask = sys.modules.get("flask")
    return flask if flask and hasattr(flask, "g") and flask.current_app else None


@contextlib.contextmanager
def _flask_task(flask: ModuleType) -> Iterator[None]:
    session = _CallerSession.find(flask)
    with _FlaskContext(flask), session.guard() if session else contextlib.nullcontext():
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


class _CallerSession:
    """The `db.session` of the code that has called `work`. A task can change its rows, but commits only a session of its own."""

    def __init__(self, session: Any) -> None:
        self._session = session
        self._lock = threading.Lock()
        self._rollbacks = 0
        self._discarded_models = ""

    @staticmethod
    def find(flask: ModuleType) -> "_CallerSession | None":
        # Flask-SQLAlchemy-Lite registers under the same name, but its `session` is a property that would create one in the caller's `g`.
        scoped_session = getattr(flask.current_app.extensions.get("sqlalchemy"), "__dict__", {}).get("session")
        # A test can replace `db.session` with a plain session, which has no registry.
        sessions = getattr(scoped_session, "registry", None)
        if not sessions or not sessions.has():
            return None
        shared: _CallerSession = sessions().info.setdefault("wrs_client", _CallerSession(sessions()))
        return shared

    def changed_models(self) -> str:
        """The names of the models with uncommitted changes."""
        session = self._session
        try:
            models = {
                type(row) for row in (*session.new, *filter(session.is_modified, session.dirty), *session.deleted)
            }
            # A lazy load flushes the session. SQLAlchemy has no public list of the flushed changes.
            for name in ("_new", "_dirty", "_deleted"):
                models |= {state.class_ for state in getattr(session.get_transaction(), name, ())}
        except RuntimeError:
            # Another task is changing the session right now.
            return "a model"
        return ", ".join(sorted(model.__name__ for model in models))

    @contextlib.contextmanager
    def guard(self) -> Iterator[None]:
        """Fails a task that may have left changes behind. They are rolled back, or they would fail all later tasks too.

        Nothing tells which task has made a change, so a rollback fails all tasks that are running.
        """
        with self._lock:
            rollbacks = self._rollbacks
        try:
            yield
        finally:
            with self._lock:
                if models := self.changed_models():
                    self._rollbacks += 1
                    self._discarded_models = models
                    self._session.rollback()
                has_lost_changes = self._rollbacks != rollbacks
        if has_lost_changes:
            raise RuntimeError(
                f"Changes to {self._discarded_models} were rolled back, because the row belongs to the db.session of the code that "
                "called work(). Each task has its own db.session, so load the row inside the handler with db.session.get()."
            )


def _uses_django() -> bool:
    # Another thread may still be importing the module.
    return (
        hasattr(sys.modules.get("django.db"), "close_old_connections")
        and sys.modules["django.conf"].settings.configured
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
        await sys.modules["asgiref.sync"].sync_to_async(
            lambda: close_stale_connections(is_shared=len(_async_handlers) > 1)
        )()
