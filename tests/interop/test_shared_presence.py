"""Presence and occupancy on a real redis-server. `tests/tests/in_memory/apps/shared_{presence,occupancy}.rs` have the other failures."""

import json
import time
from contextlib import ExitStack
from typing import Any

import jwt
from processes import PATIENCE, Broker, eventually
from shared_relays import JWT_SECRET, Relay, cli
from websockets.sync.client import ClientConnection, connect

NAMESPACES = json.dumps({"room": {"pattern": "pub-sub", "shared": True, "presence": True, "presenceState": True}})
FEED = json.dumps({"pattern": "pub-sub", "durable": True, "feed": {"channels": ["room:*"], "events": ["occupancy", "presence"]}})


def join(relay: Relay, user: str, state: str | None = None) -> ClientConnection:
    now = int(time.time())
    claims = {"sub": user, "iat": now, "exp": now + 3600, "wrs": {"send": ["room:*"], "receive": ["room:*"], "info": user.title()}}
    token = jwt.encode(claims, jwt.Key.load(JWT_SECRET, "HS256"))
    url = f"ws://{relay.address}/connect?token={token}"
    socket = relay.stack.enter_context(connect(url, open_timeout=PATIENCE, close_timeout=0, ping_interval=None))
    socket.send(json.dumps({"op": "subscribe", "channel": "room:1", "state": state}))
    while json.loads(socket.recv(PATIENCE))["event"] != "presence":
        pass
    return socket


def event(socket: ClientConnection) -> tuple[str, str, Any]:
    frame = json.loads(socket.recv(PATIENCE))
    return frame["event"], frame["user"], frame.get("info", frame.get("state"))


def records(relay: Relay) -> list[tuple[str, str | None, Any]]:
    page = relay.request("GET", "feed:app/messages?since=all&wait=0")[1]["data"]
    return [(record["name"].removeprefix("wrs.feed."), record.get("user"), json.loads(record["data"]).get("info")) for record in page]


def test_the_users_of_a_killed_relay_leave(stack: ExitStack, binary: str) -> None:
    engine = Broker(stack, "redis")
    one, other = (Relay(stack, binary, engine.url, WRS_NAMESPACES=NAMESPACES) for _ in range(2))
    eventually(lambda: one.request("GET", "/readyz")[0] == other.request("GET", "/readyz")[0] == 200, lambda: one.lines + other.lines)
    assert one.request("PUT", "feed:app", FEED)[0] == 201
    ada = join(one, "ada")
    arrivals = [("resync", None, None), ("occupied", None, None), ("join", "ada", "Ada"), ("join", "bob", "Bob")]
    eventually(lambda: records(other) == arrivals[:3], lambda: records(other))
    join(other, "bob", "typing")
    assert [event(ada), event(ada)] == [("join", "bob", "Bob"), ("state", "bob", "typing")]
    eventually(lambda: records(one) == arrivals, lambda: records(one))
    assert [row["user"] for row in one.request("GET", "feed:app/occupancy")[1]["data"]] == [None, "ada", "bob"]

    other.process.kill()
    assert [event(ada), event(ada)] == [("state", "bob", None), ("leave", "bob", None)]
    eventually(lambda: records(one) == [*arrivals, ("leave", "bob", None)], lambda: records(one))
    assert not [line for line in one.lines if "engine-error" in line]

    cli(engine, "FLUSHALL")
    eventually(lambda: [row["user"] for row in one.request("GET", "room:1/presence")[1]["data"]] == ["ada"], lambda: one.lines)
    eventually(lambda: records(one) == arrivals[:3], lambda: records(one))
