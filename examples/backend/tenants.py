"""A backend that grants rooms, archives their messages and knows who is online. See README.md."""

import os
import sqlite3
import threading
from contextlib import closing
from urllib.parse import unquote

from flask import Flask, request
from wrs_client import Relay, SignatureError, segment, verify_authorize

app = Flask(__name__)
relay = Relay("http://127.0.0.1:8080", os.environ["WRS_AUTH_TOKEN"])


def query(statement, *values):
    with closing(sqlite3.connect("app.db")) as db, db:
        return db.execute(statement, values).fetchall()


def migrate():
    # The first members are added with the table, so a restart does not restore a removed one.
    query("""CREATE TABLE IF NOT EXISTS members AS
        SELECT 'ada' AS user, 'room:acme:general' AS room
        UNION SELECT 'bob', 'room:acme:general'""")
    query("""CREATE TABLE IF NOT EXISTS messages
        (position, channel, cursor, user, data, UNIQUE (channel, cursor))""")
    relay.create_feed("feed:app", ["room:*", "user:*"], events=["message", "occupancy"])


def rooms_of(user):
    return [room for (room,) in query("SELECT room FROM members WHERE user = ?", user)]


def last_position():
    rows = query("SELECT position FROM messages ORDER BY rowid DESC LIMIT 1")
    return rows[0][0] if rows else "all"


def archive(event):
    query(
        "INSERT OR IGNORE INTO messages VALUES (?, ?, ?, ?, ?)",
        event.cursor, event.source.channel, event.source.cursor, event.user, event.data,
    )


@app.errorhandler(SignatureError)
def reject(error):
    return {"error": "Invalid signature."}, 401


@app.post("/authorize")
def authorize():
    asked = verify_authorize(os.environ["WRS_AUTHORIZE_SECRET"], request.headers, request.data)
    return asked.grant(rooms_of(asked.user))


@app.get("/online/<org>")
def online(org):
    prefix = f"user:{segment(org)}:"
    users = [name.removeprefix(prefix) for name in feed.occupancy if name.startswith(prefix)]
    return sorted(unquote(user.replace("!", "%")) for user in users)  # Reverses segment().


@app.delete("/members/<room>/<user>")
def remove_member(room, user):
    query("DELETE FROM members WHERE user = ? AND room = ?", user, room)
    return relay.recheck(user=user, channel=room)


if __name__ == "__main__":
    migrate()
    feed = relay.follow_feed("feed:app", since=last_position())
    threading.Thread(target=app.run, kwargs={"port": 8000}, daemon=True).start()
    for event in feed:
        if event.kind == "message":
            archive(event)
