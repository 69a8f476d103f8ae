"""Keeps a task from running unless the transactions around its `enqueue` have committed.

`enqueue` inserts a marker row in each of them, and a worker runs the task only if it finds them all. The task's signed nonce names the
databases: it is a random key, followed by a tag for each.

SQLite has one write lock, so there the marker is *deferred* until just before the commit.
"""

import contextlib
import functools
import hashlib
import itertools
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import DatabaseError, connections, transaction
from django.db.models import QuerySet
from django.utils.crypto import get_random_string

from .._blocking import Relay
from .._errors import Nack, RelayError, Release
from .._fate import FORBIDDEN_STATUSES
from .._http import channel_path, log
from .._responses import ForeignResponse
from . import _sqlite
from ._invocation import Invocation

if TYPE_CHECKING:
    from .models import Marker

# Django promises ids of fewer than 64 characters, and an id contains the nonce.
KEY_LENGTH = 12
TAG_LENGTH = 6
TRANSACTION_SECONDS_MAX = 86400
# A task without its marker is released for a quarter of its age, within these limits. The commit ends that delay.
RELEASE_SECONDS_MIN = 1
RELEASE_SECONDS_MAX = 15 * 60
CACHED_QUEUES_MAX = 256
WAIVER_PREFIX = "wrs-django-awaited:"

MISSING_APP = "Add 'wrs_client.django' to INSTALLED_APPS, and run `manage.py migrate`."
NOT_COMMITTED = (
    "The transaction that enqueued this task has not committed within a day: the database {alias!r} has no marker for it. "
    "If it still commits, retry the task."
)
TABLE = "wrs_client_marker"
# PostgreSQL slows down once a transaction has written inside more than 64 savepoints, and the application needs some too.
SAVEPOINTS_MAX = 16
# It fails as the insert of a marker would. Because it writes nothing, PostgreSQL does not count its savepoint as a subtransaction.
INSERT_NOTHING = f"INSERT INTO {TABLE} SELECT * FROM {TABLE} WHERE 1 = 0"
# A tenant has a table of its own if its search path omits the shared schema.
OTHER_SCHEMAS = f"""
SELECT relnamespace::regnamespace::text FROM pg_class
WHERE relname = '{TABLE}' AND relkind = 'r' AND NOT pg_table_is_visible(oid)
    AND has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(oid, %s)
"""
SCHEMAS_PER_QUERY = 50


class MissingTable(ImproperlyConfigured):
    """The database has not been migrated."""


@contextlib.contextmanager
def table(alias: str) -> Iterator[QuerySet[Marker]]:
    """The markers of exactly this database. A router could choose a replica."""
    if not apps.is_installed("wrs_client.django"):
        raise ImproperlyConfigured(f"A task that is enqueued inside a transaction needs a table. {MISSING_APP}")
    try:
        yield apps.get_model("wrs_client", "Marker").objects.using(alias)
    except DatabaseError as error:
        if not _is_missing_table(error):
            raise
        raise MissingTable(
            f"A task that is enqueued inside a transaction needs the table wrs_client_marker, which the database {alias!r} lacks. "
            f"Run `manage.py migrate wrs_client --database {alias}`."
        ) from error


def other_schemas(alias: str, privilege: str) -> list[str]:
    """The schemas with a table that this connection's search path hides. The names are ready for SQL with parameters."""
    if connections[alias].vendor != "postgresql":
        return []
    with connections[alias].cursor() as cursor:
        cursor.execute(OTHER_SCHEMAS, [privilege])
        return [schema.replace("%", "%%") for (schema,) in cursor.fetchall()]


@contextlib.contextmanager
def in_schema(alias: str, schema: str) -> Iterator[None]:
    """Directs the queries of `table` to another schema. django-tenants and poolers would undo a change of the search path."""

    def qualify(execute: Callable[..., Any], sql: str, *arguments: Any) -> Any:
        return execute(sql.replace(f'"{TABLE}"', f'{schema}."{TABLE}"'), *arguments)

    with connections[alias].execute_wrapper(qualify):
        yield


def sqlstate(error: BaseException) -> str:
    """PostgreSQL's code for the error, from either version of psycopg."""
    return getattr(error.__cause__, "sqlstate", None) or getattr(error.__cause__, "pgcode", None) or ""


def _is_missing_table(error: DatabaseError) -> bool:
    """The errors of PostgreSQL, MySQL, SQLite and Oracle."""
    return (
        sqlstate(error) == "42P01" or error.args[:1] == (1146,) or str(error).startswith(("no such table", "ORA-00942"))
    )


def is_read_only(error: DatabaseError) -> bool:
    """The errors of PostgreSQL, MySQL and SQLite."""
    return (
        sqlstate(error) == "25006"
        or error.args[:1] in ((1290,), (1792,), (1836,))
        or error.args[:1] == ("attempt to write a readonly database",)
    )


def _tag(alias: str) -> str:
    return hashlib.sha256(alias.encode()).hexdigest()[:TAG_LENGTH]


def _marker_id(key: str, alias: str) -> str:
    """With the key alone, two connections to the same database would wait for each other."""
    return f"{key}_{_tag(alias)}"


@dataclass
class NewMarkers:
    """The markers of a task that is being enqueued."""

    fields: dict[str, object]
    key: str = field(default_factory=lambda: get_random_string(KEY_LENGTH))
    aliases: list[str] = field(default_factory=list)
    deferred: set[str] = field(default_factory=set)
    """The aliases whose marker `insert_deferred` inserts."""

    @property
    def nonce(self) -> str:
        return "_".join([self.key, *map(_tag, self.aliases)])

    def insert(self, relay: Relay, channel: str, cursor: str, *, earlier_tasks: int) -> None:
        """Call this after the publish, so that a task whose `enqueue` has raised lacks a marker, and never runs.

        A savepoint keeps the transaction usable if the insert fails. Only its first tasks get one.
        """
        if self.aliases:
            # With these, a worker can find out when the task has ended.
            queue_id = _cached_queue_id(relay, channel, cursor.partition("-")[0])
            self.fields |= {"queue_id": queue_id, "cursor": cursor}
        for alias in self.aliases:
            if alias not in self.deferred and not connections[alias].needs_rollback:
                savepoint = earlier_tasks < SAVEPOINTS_MAX
                with table(alias) as rows, transaction.atomic(alias, savepoint=savepoint):
                    # Unlike `create`, this sends no signal, whose receiver could enqueue another task.
                    rows.bulk_create([rows.model(**self.row(alias))])

    def row(self, alias: str) -> dict[str, object]:
        return {"id": _marker_id(self.key, alias)} | self.fields


def load_queue_id(relay: Relay, channel: str) -> str:
    return str(relay.request("GET", channel_path(channel))["data"]["id"])


@functools.lru_cache(CACHED_QUEUES_MAX)
def _cached_queue_id(relay: Relay, channel: str, log_id: str) -> str:
    """`log_id` is the first part of a cursor, which changes if the queue is created again."""
    return load_queue_id(relay, channel)


def prepare(transactions: list[Any], backend: str, queue: str, now: int) -> NewMarkers:
    """Chooses the transactions that get a marker. If one needs it and cannot have it, this raises, and the transaction remains usable."""
    new = NewMarkers({"backend": backend, "queue": queue, "created_at": now, "check_at": now})
    for connection in transactions:
        # A transaction that needs a rollback allows no query. Its task still needs the marker, and never gets it.
        if connection.needs_rollback or _is_writable(connection):
            new.aliases.append(connection.alias)
            if _defers_markers(connection) and not connection.needs_rollback:
                new.deferred.add(connection.alias)
    return new


def _defers_markers(connection: Any) -> bool:
    """Without autocommit, SQLite can commit without a call that the backend sees."""
    return bool(connection.vendor == "sqlite" and connection.commit_on_exit)


def _is_writable(connection: Any) -> bool:
    """A read-only transaction, as on a replica, has nothing to commit, so its database needs no table."""
    if connection.vendor == "sqlite" and _sqlite.is_read_only(connection):
        return False
    try:
        with table(connection.alias):
            if _defers_markers(connection):
                _sqlite.check_table(connection, TABLE)
            else:
                with transaction.atomic(connection.alias), connection.cursor() as cursor:
                    cursor.execute(INSERT_NOTHING)
    except MissingTable:
        # PostgreSQL reports a missing table before a read-only transaction.
        if not _is_read_only_on_postgresql(connection):
            raise
        return False
    except DatabaseError as error:
        if not is_read_only(error):
            raise
        return False
    return True


def _is_read_only_on_postgresql(connection: Any) -> bool:
    if connection.vendor != "postgresql":
        return False
    with connection.cursor() as cursor:
        cursor.execute("SELECT current_setting('transaction_read_only')::boolean")
        return bool(cursor.fetchone()[0])


def insert_deferred(connection: Any, markers: list[NewMarkers]) -> None:
    if rows := [each.row(connection.alias) for each in markers if connection.alias in each.deferred]:
        with table(connection.alias):
            _sqlite.insert(connection, TABLE, rows)


def _is_waived(relay: Relay, nonce: str) -> bool:
    """A transaction in the package of 0.12 creates this channel while it polls its own task. It would never commit unless the task runs."""
    try:
        relay.request("GET", channel_path(WAIVER_PREFIX + nonce))
    except RelayError as error:
        # Only the API token can read or create a waiver.
        if isinstance(error, ForeignResponse) or error.status not in (404, *FORBIDDEN_STATUSES):
            raise
        return False
    return True


def require_commit(relay: Relay, invocation: Invocation, cursor: str | None) -> None:
    """Raises `Release` while a marker is missing, and in the end `Nack`. Any other error only fails the attempt."""
    nonce = invocation.nonce or ""
    alias = _first_uncommitted(nonce)
    if alias is None or _is_waived(relay, nonce):
        return
    age = time.time() - (invocation.enqueued_at or 0) / 1000
    if age < TRANSACTION_SECONDS_MAX:
        text = "Task %s waits, because the database %r has no marker for it. Its transaction has not committed."
        log.warning(text, cursor, alias)
        raise Release(min(max(age / 4, RELEASE_SECONDS_MIN), RELEASE_SECONDS_MAX))
    reason = NOT_COMMITTED.format(alias=alias)
    log.error("Task %s of the queue %s becomes a dead letter. %s", cursor, invocation.queue, reason)
    raise Nack(reason, dead=True)


def _first_uncommitted(nonce: str) -> str | None:
    key, *tags = nonce.split("_")
    for tag in tags:
        # Two aliases can have the same tag.
        aliases = [alias for alias in connections if _tag(alias) == tag]
        if not aliases:
            raise ImproperlyConfigured("The task was enqueued in a transaction on a database that is not in DATABASES.")
        if not any(_has_marker(key, alias) for alias in aliases):
            return aliases[0]
    return None


def _has_marker(key: str, alias: str) -> bool:
    """Leaves the connection as it was, because the task may use the database much later, or never."""
    connection = connections[alias]
    was_closed, was_checked = connection.connection is None, connection.health_check_done
    try:
        return _find_marker(_marker_id(key, alias), alias)
    finally:
        connection.health_check_done = was_checked
        if was_closed:
            connection.close()


def _find_marker(marker_id: str, alias: str) -> bool:
    """The task does not name its schema, so it still runs after that was renamed."""
    try:
        with table(alias) as rows:
            if rows.filter(id=marker_id).exists():
                return True
    except MissingTable:
        if connections[alias].in_atomic_block or not other_schemas(alias, "SELECT"):
            raise
    for schemas in itertools.batched(other_schemas(alias, "SELECT"), SCHEMAS_PER_QUERY, strict=False):
        with connections[alias].cursor() as cursor:
            selects = (f"SELECT 1 FROM {schema}.{TABLE} WHERE id = %(id)s" for schema in schemas)
            cursor.execute(" UNION ALL ".join(selects), {"id": marker_id})
            if cursor.fetchone():
                return True
    return False
