"""Finds the changes that a Flask task has made to rows of its caller's `db.session`, which the task's own session does not save.

SQLAlchemy's events run in the context of the code that makes a change, so neither the caller's changes nor those of another task count.
This only observes: the caller's session belongs to the caller.
"""

import contextlib
import contextvars
import functools
import threading
from collections.abc import Iterator
from importlib import import_module
from typing import Any

# The caller's session, and the attributes of its rows that the current task has changed, each with the row's `InstanceState`.
_changes: contextvars.ContextVar[tuple[Any, set[tuple[Any, str]]]] = contextvars.ContextVar("wrs_client.changes")
_listening = threading.Lock()


class UnsavedChanges(RuntimeError):
    """A handler has returned, although a change of it is not saved."""


@contextlib.contextmanager
def guard(db: Any) -> Iterator[None]:
    """Enter it in the caller's application context. `db` is the extension, or `None`."""
    # Flask-SQLAlchemy-Lite registers under the same name, but its `session` is a property that would create one in the caller's `g`.
    # A test can replace `db.session` with a plain session, which has no registry.
    sessions = getattr(getattr(db, "__dict__", {}).get("session"), "registry", None)
    if not sessions or not sessions.has():
        yield
        return
    with _listening:
        _listen_to_flushes()
        for mapper in db.Model.registry.mappers:
            if mapper.configured:
                _listen_to_changes(mapper)
    session = sessions()
    changes: set[tuple[Any, str]] = set()
    # The task has its own copy of the context, which ends with it.
    _changes.set((session, changes))
    yield
    # A lazy load flushes the session. SQLAlchemy has no public list of the flushed rows.
    flushed = getattr(session.get_transaction(), "_dirty", ())
    if unsaved := {
        f"{row.class_.__name__}.{name}"
        for row, name in changes
        if row in flushed or row.attrs[name].history.has_changes()
    }:
        raise UnsavedChanges(
            f"Changes to {', '.join(sorted(unsaved))} are not saved, because the row belongs to the db.session of the code that "
            "called work(). Each task has its own db.session, so load the row inside the handler with db.session.get()."
        )


@functools.cache
def _listen_to_flushes() -> None:
    import_module("sqlalchemy.event").listen(import_module("sqlalchemy.orm").Session, "after_flush", _on_flush)


@functools.cache
def _listen_to_changes(mapper: Any) -> None:
    for name, attribute in mapper.class_manager.items():
        for event in ("set", "append", "remove", "modified"):
            import_module("sqlalchemy.event").listen(attribute, event, functools.partial(_on_change, name), raw=True)


def _on_change(name: str, row: Any, *_: object) -> None:
    session, changes = _changes.get((None, set()))
    if row.persistent and row.session is session:
        changes.add((row, name))


def _on_flush(flushing: Any, _: object) -> None:
    """Forgets the changes that another session has taken over, as with `merge`."""
    session, changes = _changes.get((None, set()))
    if changes and flushing is not session:
        copies = {copy.key: copy for copy in map(import_module("sqlalchemy").inspect, flushing.dirty)}
        changes -= {
            (row, name) for row, name in changes if row.key in copies and name not in copies[row.key].unmodified
        }
