"""The chat's database: who is in which room, all messages, and when each user was last seen."""

import contextlib
import os
import sqlite3
import time
from collections.abc import Iterator
from typing import Any

from wrs_client import Event, Feed

SCHEMA = """
    CREATE TABLE IF NOT EXISTS members (room, user, PRIMARY KEY (room, user));
    CREATE TABLE IF NOT EXISTS messages (room, cursor, user, data, time, UNIQUE (room, cursor));
    CREATE TABLE IF NOT EXISTS users (user PRIMARY KEY, online, last_seen);
    CREATE TABLE IF NOT EXISTS position AS SELECT 'all' AS cursor;
"""
MESSAGES_SHOWN = 50


@contextlib.contextmanager
def open_database() -> Iterator[None]:
    """Creates the tables, and keeps writes from blocking reads while the backend runs.

    wrs asks for a user's rooms at each reconnect, and waits only 2 seconds. Without a write-ahead log, each commit locks readers out
    until the disk has synced, so a stream of messages on a slow disk would keep users from reconnecting.
    """
    # This connection stays open, because the last one to close locks the database while it removes the log.
    with contextlib.closing(sqlite3.connect(os.environ["CHAT_DATABASE"])) as db:
        db.execute("PRAGMA journal_mode = WAL")
        db.executescript(SCHEMA)
        yield


@contextlib.contextmanager
def transaction() -> Iterator[sqlite3.Connection]:
    with contextlib.closing(sqlite3.connect(os.environ["CHAT_DATABASE"])) as db, db:
        db.row_factory = sqlite3.Row
        yield db


def query(statement: str, *values: object) -> list[dict[str, Any]]:
    with transaction() as db:
        return [dict(row) for row in db.execute(statement, values)]


def feed_position() -> str:
    return str(query("SELECT cursor FROM position")[0]["cursor"])


def rooms_of(user: str) -> list[str]:
    return [row["room"] for row in query("SELECT room FROM members WHERE user = ? ORDER BY rowid", user)]


def members(room: str) -> list[dict[str, Any]]:
    return query("SELECT user, online, last_seen AS lastSeen FROM members LEFT JOIN users USING (user) WHERE room = ? ORDER BY user", room)


def add_member(room: str, user: str) -> None:
    query("INSERT OR IGNORE INTO members VALUES (?, ?)", room, user)


def add_first_member(room: str, user: str) -> None:
    """Does nothing if the room has members."""
    query("INSERT INTO members SELECT ?, ? WHERE NOT EXISTS (SELECT 1 FROM members WHERE room = ?)", room, user, room)


def remove_member(room: str, user: str) -> None:
    query("DELETE FROM members WHERE room = ? AND user = ?", room, user)


def latest_messages(room: str) -> list[dict[str, Any]]:
    return query("SELECT cursor, user, data, time FROM messages WHERE room = ? ORDER BY rowid DESC LIMIT ?", room, MESSAGES_SHOWN)[::-1]


def record(event: Event, feed: Feed) -> None:
    """Stores an event and its cursor in one transaction, so that the feed resumes exactly after a crash."""
    with transaction() as db:
        if event.kind == "resync":
            # Changes may be missing, so replace the state.
            db.execute("UPDATE users SET online = 0, last_seen = ? WHERE online", [int(time.time() * 1000)])
            online = [[channel.removeprefix("user:")] for channel in feed.occupancy if channel.startswith("user:")]
            db.executemany("INSERT OR REPLACE INTO users VALUES (?, 1, NULL)", online)
        elif source := event.source:
            namespace, _, name = source.channel.partition(":")
            if namespace == "room" and event.kind == "message" and isinstance(event.data, str):
                # A message that was copied twice has the same cursor in its room.
                db.execute("INSERT OR IGNORE INTO messages VALUES (?, ?, ?, ?, ?)", [name, source.cursor, event.user, event.data, source.time])
            elif namespace == "user" and event.kind in ("occupied", "vacated"):
                db.execute("INSERT OR REPLACE INTO users VALUES (?, ?, ?)", [name, event.kind == "occupied", source.time])
        db.execute("UPDATE position SET cursor = ?", [event.cursor])
