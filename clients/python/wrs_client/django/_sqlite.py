"""Inserts markers on SQLite, where a transaction keeps each lock until it ends, and only one can write.

Before the commit, nothing here takes a lock. Even a read would keep other connections from committing their writes.
"""

import os
from typing import Any
from urllib.parse import parse_qsl

from django.db import OperationalError


def is_read_only(connection: Any) -> bool:
    name = str(connection.settings_dict["NAME"])
    options = dict(parse_qsl(name.partition("?")[2])) if name.startswith("file:") else {}
    if options.get("mode") == "ro" or options.get("immutable", "").lower() in ("1", "true", "yes", "on"):
        return True
    with connection.cursor() as cursor:
        [(is_query_only,)] = cursor.execute("PRAGMA query_only").fetchall()
        # A database in memory has no path.
        (_, _, path), *_ = cursor.execute("PRAGMA database_list").fetchall()
    return bool(is_query_only or path and not os.access(path, os.W_OK))


def check_table(connection: Any, table: str) -> None:
    """Raises if the table is missing. `EXPLAIN` only compiles its statement, so a table that was just dropped may fail the commit instead."""
    with connection.cursor() as cursor:
        cursor.execute(f"EXPLAIN SELECT 1 FROM {table}").fetchall()


def insert(connection: Any, table: str, rows: list[dict[str, object]]) -> None:
    """Inserts the rows that are missing. It avoids the ORM, whose own `atomic` would disturb the one that is ending."""
    columns = list(rows[0])
    statement = f"INSERT OR IGNORE INTO {table} ({', '.join(columns)}) VALUES ({', '.join(['%s'] * len(columns))})"
    values = [[row[column] for column in columns] for row in rows]
    with connection.cursor() as cursor:
        try:
            cursor.executemany(statement, values)
        except OperationalError as error:
            if connection.in_atomic_block or error.args[:1] != ("database is locked",):
                raise
            # The transaction lacks the write lock, so it has changed nothing, and a new one can take its place. SQLite lets only a
            # transaction that has not read wait for the lock.
            cursor.execute("COMMIT")
            cursor.execute("BEGIN IMMEDIATE")
            cursor.executemany(statement, values)
