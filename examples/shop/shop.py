# shop.py
import os
from typing import Any

import psycopg
from flask import Flask, Response, abort, request, session
from psycopg.rows import dict_row
from wrs_client import outbox_cancel_group, outbox_row, segment, sign_token

type Json = dict[str, Any]
type Database = psycopg.Connection[Json]

RELAY_URLS = os.environ["RELAY_URLS"].split(",")
app = Flask(__name__, static_url_path="")
app.config.update(SECRET_KEY=os.environ["SESSION_SECRET"], SESSION_COOKIE_SAMESITE="Lax")

def connect() -> Database:
    """As a context manager, the connection is one transaction."""
    return psycopg.connect(os.environ["DATABASE_URL"], row_factory=dict_row)

def channel_of(user: str) -> str:
    return f"user:{segment(user)}"

def current_user() -> str:
    return str(session.get("user") or abort(401))

@app.get("/")
def index() -> Response:
    return app.send_static_file("index.html")

@app.post("/api/login")
def login() -> Json:
    name = str(request.get_json().get("name", ""))
    if not (name.isprintable() and 1 <= len(name) <= 16):
        abort(400)
    session["user"] = name
    return {}

@app.post("/api/logout")
def logout() -> Json:
    session.clear()
    return {}

@app.get("/api/token")
def token() -> Json:
    if not (user := session.get("user")):
        return {"urls": RELAY_URLS, "token": None}
    return {"urls": RELAY_URLS, "token": sign_token(os.environ["WRS_JWT_SECRET"], user), "channel": channel_of(user)}

@app.get("/api/orders")
def list_orders() -> list[Json]:
    with connect() as db:
        return db.execute("SELECT * FROM orders WHERE customer = %s ORDER BY id", [current_user()]).fetchall()

def add_to_outbox(db: Database, *rows: tuple[Any, ...]) -> None:
    for row in rows:
        db.execute("INSERT INTO wrs.outbox (channel, data, options) VALUES (%s, %s, %s)", row)

def place_order(db: Database, customer: str, item: str) -> Json:
    [order] = db.execute("INSERT INTO orders (customer, item) VALUES (%s, %s) RETURNING *", [customer, item])
    add_to_outbox(
        db,
        outbox_row("jobs:payments", order, group=order["id"]),
        outbox_row("jobs:deadlines", order, group=order["id"], delay="30m"),
        outbox_row(channel_of(customer), "changed"),
    )
    return order

@app.post("/api/orders")
def post_order() -> Json:
    if (item := request.get_json().get("item")) not in ("tea", "piano"):
        abort(400)
    with connect() as db:
        return place_order(db, current_user(), item)

def finish_order(db: Database, order: Json, status: str) -> bool:
    update = "UPDATE orders SET status = %s WHERE id = %s AND customer = %s AND status = 'unpaid'"
    if db.execute(update, [status, order["id"], order["customer"]]).rowcount == 0:
        return False
    add_to_outbox(
        db,
        outbox_cancel_group("jobs:payments", order["id"]),
        outbox_cancel_group("jobs:deadlines", order["id"]),
        outbox_row(channel_of(order["customer"]), "changed"),
    )
    return True

@app.post("/api/orders/<int(max=2147483647):order_id>/cancel")
def cancel_order(order_id: int) -> tuple[Json, int]:
    with connect() as db:
        is_cancelled = finish_order(db, {"id": order_id, "customer": current_user()}, "cancelled")
    return {}, 200 if is_cancelled else 409
