"""Deletes the markers of tasks that cannot run again.

A handler cannot do that: its ack may still be lost, and a task that is cancelled or discarded reaches no handler. Each worker therefore
asks wrs about the markers' tasks, less often as they get older.
"""

import collections
import contextlib
import threading
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING

from django.conf import settings
from django.db import DatabaseError, ProgrammingError, connections
from django.db.models import F, QuerySet
from django.db.models.functions import Greatest, Least

from .._blocking import Relay
from .._errors import RelayError
from .._http import log
from . import _markers
from ._backend import Backend
from ._invocation import CHANNEL_PREFIX

if TYPE_CHECKING:
    from .models import Marker

SWEEP_SECONDS = 5 * 60
BATCH_SIZE = 100
DAY_MS = 86_400_000
# A task that this server has never had may be on another one. This is longer than any `run_after`.
UNKNOWN_TASK_MS = 400 * DAY_MS
FINAL_STATES = ("succeeded", "cancelled", "replaced")


def sweep_until(stop: threading.Event, backend: Backend) -> None:
    """The body of a thread."""
    while not stop.is_set():
        for alias in list(connections):
            try:
                with contextlib.closing(connections[alias]):
                    sweep(backend, alias, stop)
            except Exception as error:  # noqa: BLE001
                log.warning("Cannot delete the markers of finished tasks from the database %r: %s", alias, error)
        stop.wait(SWEEP_SECONDS)


def sweep(backend: Backend, alias: str, stop: threading.Event) -> None:
    """Checks the markers of one database that are due."""
    database = connections[alias].settings_dict
    if database["ENGINE"] == "django.db.backends.dummy" or database["TEST"]["MIRROR"]:
        return
    connections[alias].set_autocommit(True)
    _sweep_table(backend, alias, stop)
    # A missing grant on one tenant's table must not keep the markers of all the others.
    for schema in _markers.other_schemas(alias, "DELETE"):
        try:
            with _markers.in_schema(alias, schema):
                _sweep_table(backend, alias, stop)
        except ProgrammingError as error:
            text = "Cannot delete the markers of finished tasks from the schema %s of the database %r: %s"
            log.warning(text, schema, alias, error)


def _sweep_table(backend: Backend, alias: str, stop: threading.Event) -> None:
    try:
        with _markers.table(alias) as rows:
            # The markers of an entry that was removed from TASKS have no worker of their own.
            own = rows.exclude(backend__in=[other for other in settings.TASKS if other != backend.alias])
            now = round(time.time() * 1000)
            while not stop.is_set() and (batch := list(own.filter(check_at__lte=now)[:BATCH_SIZE])):
                if _claim(rows, batch, now):
                    ended = [marker.id for marker in _ended(backend.relay, batch, now)]
                    # Unlike `delete`, this sends no signal, whose receiver could enqueue another task.
                    rows.filter(id__in=ended)._raw_delete(alias)
    except _markers.MissingTable:
        # A database needs the table only if tasks are enqueued in its transactions.
        pass
    except DatabaseError as error:
        if not _markers.is_read_only(error):
            raise


def _claim(rows: QuerySet[Marker], batch: list[Marker], now: int) -> bool:
    """Postpones each marker's next check by its age. Returns false if another worker has taken the whole batch."""
    pause = Least(Greatest(now - F("created_at"), SWEEP_SECONDS * 1000), DAY_MS)
    return rows.filter(id__in=[marker.id for marker in batch], check_at__lte=now).update(check_at=now + pause) > 0


def _ended(relay: Relay, batch: list[Marker], now: int) -> Iterator[Marker]:
    queues = collections.defaultdict(list)
    for marker in batch:
        queues[CHANNEL_PREFIX + marker.queue].append(marker)
    for channel, markers in queues.items():
        try:
            queue_id = _queue_id(relay, channel)
            yield from (marker for marker in markers if _has_ended(relay, channel, queue_id, marker, now))
        except RelayError as error:
            if error.is_temporary:
                raise
            log.warning("Cannot find out which tasks of %s have ended, so their markers remain: %s", channel, error)


def _queue_id(relay: Relay, channel: str) -> str | None:
    try:
        return _markers.load_queue_id(relay, channel)
    except RelayError as error:
        if error.code != "no-channel":
            raise
        return None


def _has_ended(relay: Relay, channel: str, queue_id: str | None, marker: Marker, now: int) -> bool:
    """A dead letter has not ended, because an operator can retry it."""
    if task := relay.task(channel, marker.cursor):
        return task.state in FINAL_STATES
    # Without a record, a task's absence proves its end only in the queue that has stored it.
    return marker.queue_id == queue_id or now - marker.created_at > UNKNOWN_TASK_MS
