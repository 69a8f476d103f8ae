"""The routes of README.md. They extend main.py of docs/guide-chat.md: run `uvicorn posts:app`."""

import sqlite3
from contextlib import closing
from typing import Annotated

from fastapi import BackgroundTasks, Body, Depends, HTTPException
from main import User, app, relay
from wrs_client import segment


def query(statement, *values):
    with closing(sqlite3.connect("chat.db")) as db, db:
        db.row_factory = sqlite3.Row
        return [dict(row) for row in db.execute(statement, values)]


query("""CREATE TABLE IF NOT EXISTS posts
    (number INTEGER PRIMARY KEY, id UNIQUE, room, user, text, version DEFAULT 1)""")
query("""CREATE TABLE IF NOT EXISTS members AS
    SELECT 'lobby' AS room, 'ada' AS user, 0 AS last_read UNION SELECT 'lobby', 'bob', 0""")


def own_room(user: User, room: str):
    if not query("SELECT 1 FROM members WHERE room = ? AND user = ?", room, user):
        raise HTTPException(403, "You are not in this room.")
    return room


Room = Annotated[str, Depends(own_room)]
Text = Annotated[str, Body(max_length=4000)]


@app.get("/api/rooms/{room}/posts")
def list_posts(room: Room, start: int | None = None):
    rows = query("SELECT * FROM posts WHERE room = ? ORDER BY number DESC LIMIT 500", room)
    count = 20 if start is None else sum(row["number"] >= start for row in rows)
    older = rows[count:count + 20]
    return {"posts": rows[:count][::-1], "older": older[-1]["number"] if older else None}


@app.post("/api/rooms/{room}/posts")
def add_post(user: User, room: Room, id: Text, text: Text, tasks: BackgroundTasks):
    query("INSERT OR IGNORE INTO posts (id, room, user, text) VALUES (?, ?, ?, ?)",
          id, room, user, text)
    members = query("SELECT user FROM members WHERE room = ?", room)
    counters = [f"unread:{segment(row['user'])}" for row in members]
    tasks.add_task(relay.publish, [f"posts:{room}", *counters], {})


@app.post("/api/rooms/{room}/posts/{number}")
def edit_post(user: User, room: Room, number: int, text: Text,
              version: Annotated[int, Body()], tasks: BackgroundTasks):
    if not query("""UPDATE posts SET text = ?, version = version + 1
            WHERE number = ? AND room = ? AND user = ? AND version = ? RETURNING id""",
            text, number, room, user, version):
        raise HTTPException(409)
    tasks.add_task(relay.publish, f"posts:{room}", {})


@app.get("/api/unread")
def count_unread(user: User):
    rows = query("""SELECT room, count(*) AS count FROM members JOIN posts USING (room)
        WHERE members.user = ? AND posts.user != members.user AND number > last_read
        GROUP BY room""", user)
    return {row["room"]: row["count"] for row in rows}


@app.post("/api/rooms/{room}/read")
def mark_read(user: User, room: Room, number: Annotated[int, Body(embed=True)],
              tasks: BackgroundTasks):
    query("UPDATE members SET last_read = max(last_read, ?) WHERE room = ? AND user = ?",
          number, room, user)
    tasks.add_task(relay.publish, f"unread:{segment(user)}", {})
