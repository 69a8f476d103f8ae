"""The worker that decides the bids, moves the deadline and publishes the ranking. See README.md."""

import os
import sqlite3
from datetime import UTC, datetime

from wrs_client import Relay, segment

relay = Relay(os.environ["RELAY_URL"], os.environ["WRS_AUTH_TOKEN"])
db = sqlite3.connect("auction.db", check_same_thread=False)
db.executescript("""
    CREATE TABLE IF NOT EXISTS lots (lot TEXT PRIMARY KEY, ends INTEGER, price INTEGER);
    CREATE TABLE IF NOT EXISTS bids (cursor TEXT PRIMARY KEY, lot TEXT, user TEXT, amount INTEGER, outcome TEXT);
""")

def start(task):
    with db:
        db.execute("INSERT OR IGNORE INTO lots VALUES (?, ?, 0)", [task.group, task.time + task.json()["seconds"] * 1000])
    announce(task)

def decide(task):
    if earlier := db.execute("SELECT outcome FROM bids WHERE cursor = ?", [task.cursor]).fetchone():
        return earlier[0]
    lot, amount = task.group, task.json()["amount"]
    ends, price = db.execute("SELECT ends, price FROM lots WHERE lot = ?", [lot]).fetchone() or (0, 0)
    outcome = "not open" if task.time >= ends else "too low" if amount <= price else "accepted"
    with db:
        db.execute("INSERT INTO bids VALUES (?, ?, ?, ?, ?)", [task.cursor, lot, task.user, amount, outcome])
        if outcome == "accepted":
            # The others get at least ten seconds to respond.
            db.execute("UPDATE lots SET price = ?, ends = ? WHERE lot = ?", [amount, max(ends, task.time + 10_000), lot])
    return outcome

def bid(task):
    outcome = decide(task)
    result = {"bid": task.cursor, "text": f"Your bid of {task.json()['amount']}: {outcome}"}
    relay.publish(f"user:{segment(task.user)}", result, name="bid", key=task.cursor)
    if outcome == "accepted":
        announce(task)

def set_timer(lot, ends):
    at = datetime.fromtimestamp(ends / 1000, UTC)
    relay.publish("jobs:auction", {"lot": lot, "ends": ends}, name="timer", group=f"timer:{lot}", at=at, replace=True)

def timer(task):
    relay.publish("jobs:auction", task.json(), name="end", group=task.json()["lot"])

def end(task):
    with db:
        db.execute("UPDATE lots SET ends = 0 WHERE lot = ? AND ends = ?", [task.group, task.json()["ends"]])
    announce(task)

def announce(task):
    [ends] = db.execute("SELECT ends FROM lots WHERE lot = ?", [task.group]).fetchone() or [0]
    if ends:
        set_timer(task.group, ends)
    leaders = db.execute("""
        SELECT user, max(amount) FROM bids WHERE lot = ? AND outcome = 'accepted'
        GROUP BY user ORDER BY 2 DESC LIMIT 10
    """, [task.group]).fetchall()
    relay.publish(f"lot:{task.group}", {"leaders": leaders, "hasEnded": ends == 0}, key=task.cursor)

def handle(task):
    handler = {"start": start, "bid": bid, "timer": timer, "end": end}[task.name]
    handler(task)

relay.work("jobs:auction", handle)
