"""The chat's backend. It logs users in, decides who is in which room, and follows a feed to store what happens."""

import contextlib
import json
import os
import pathlib
import re
import secrets
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import store
from wrs_client import Relay, RelayError, SignatureError, sign_token, verify_authorize

HERE = pathlib.Path(__file__).parent
PORT = int(os.environ["CHAT_PORT"])
RELAY = os.environ["CHAT_RELAY"]
MODERATORS = {"admin"}
LOBBY = "general"
BAN_SECONDS = 3600
BODY_BYTES_MAX = 65536
FILES = {"/": ("index.html", "text/html"), "/app.js": ("dist/app.js", "text/javascript"), "/style.css": ("style.css", "text/css")}

relay = Relay(RELAY, os.environ["WRS_AUTH_TOKEN"])
# A real application keeps these in its database too.
sessions: dict[str, str] = {}
banned_until: dict[str, float] = {}


class Refusal(Exception):
    """A request that is answered with an error."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


def publish_notice(channel: str, text: str) -> None:
    """A notice follows a change that is already saved, so its failure must neither fail that request nor end the feed's loop."""
    try:
        relay.publish(channel, text)
    except RelayError as error:
        print(f"Cannot notify {channel}: {error}", file=sys.stderr)


def notify(user: str, text: str) -> None:
    publish_notice(f"user:{user}", text)


def announce_change() -> None:
    """Tells all pages to load their rooms and members again."""
    publish_notice("changes:members", "changed")


def valid_name(name: str) -> str:
    if not re.fullmatch("[a-z0-9_-]{1,20}", name):
        raise Refusal(400, "A name has 1 to 20 lowercase letters, digits, hyphens or underscores.")
    return name


def check_ban(user: str) -> None:
    if banned_until.get(user, 0) > time.time():
        raise Refusal(403, "You are banned.")


def log_in(user: str) -> dict[str, object]:
    """Anyone can log in under any name. Replace this with your own authentication."""
    check_ban(user)
    store.add_member(LOBBY, user)
    notify(user, f"Welcome, {user}.")
    session = secrets.token_urlsafe()
    sessions[session] = user
    return {"session": session, "user": user, "moderator": user in MODERATORS, "relay": RELAY}


def check_member(user: str, room: str) -> None:
    if room not in store.rooms_of(user):
        raise Refusal(403, f"You are not in #{room}. Ask a member to invite you.")


def apply_membership(user: str, room: str) -> None:
    """Call this after a change in the database. wrs forgets its earlier answer, and ends a subscription that is now refused."""
    relay.recheck(user=user, channel=f"room:{room}")
    announce_change()


def create_room(user: str, room: str) -> None:
    store.add_first_member(room, user)
    check_member(user, room)
    apply_membership(user, room)


def invite(member: str, user: str, room: str) -> None:
    check_member(member, room)
    store.add_member(room, user)
    apply_membership(user, room)
    notify(user, f"{member} has added you to #{room}.")


def remove(moderator: str, user: str, room: str) -> None:
    if moderator not in MODERATORS or room == LOBBY:
        raise Refusal(403, f"Only moderators can remove users, and not from #{LOBBY}.")
    store.remove_member(room, user)
    apply_membership(user, room)
    notify(user, f"{moderator} has removed you from #{room}.")


def ban(moderator: str, user: str) -> None:
    if moderator not in MODERATORS or user in MODERATORS:
        raise Refusal(403, "Only moderators can ban, and they cannot be banned.")
    banned_until[user] = time.time() + BAN_SECONDS
    relay.request("POST", "/revocations", {"user": user, "ban": f"{BAN_SECONDS}s"})
    notify(moderator, f"You have banned {user} for an hour.")


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.path not in FILES:
            return self.send_error(404)
        name, content_type = FILES[self.path]
        return self.respond(200, content_type, (HERE / name).read_text(encoding="utf-8"))

    def do_POST(self) -> None:
        try:
            status, result = 200, self.route()
        except Refusal as refusal:
            status, result = refusal.status, {"error": str(refusal)}
        except SignatureError as error:
            status, result = 401, {"error": str(error)}
        except RelayError as error:
            status, result = 502, {"error": f"The request to wrs has failed: {error}"}
        self.respond(status, "application/json", json.dumps(result))

    def route(self) -> dict[str, object]:
        length = self.headers.get("Content-Length", "0")
        if not length.isdecimal() or int(length) > BODY_BYTES_MAX:
            raise Refusal(400, "The request is too large.")
        body = self.rfile.read(int(length))
        if self.path == "/authorize":
            asked = verify_authorize(os.environ["WRS_AUTHORIZE_SECRET"], self.headers, body)
            return asked.grant(f"room:{room}" for room in store.rooms_of(asked.user))
        # The page sends its arguments one per line. Each is the name of a user or a room.
        names = [valid_name(name) for name in body.decode(errors="replace").splitlines()]
        if self.path == "/login" and names:
            return log_in(names[0])
        user = sessions.get(self.headers.get("Session", ""))
        if user is None:
            raise Refusal(401, "Please log in.")
        check_ban(user)
        match [self.path, *names]:
            case ["/token"]:
                return {"token": sign_token(os.environ["WRS_JWT_SECRET"], user, info={"moderator": user in MODERATORS})}
            case ["/rooms"]:
                return {"rooms": [{"name": room, "members": store.members(room)} for room in store.rooms_of(user)]}
            case ["/messages", room]:
                check_member(user, room)
                return {"messages": store.latest_messages(room)}
            case ["/create", room]:
                create_room(user, room)
            case ["/invite", other, room]:
                invite(user, other, room)
            case ["/remove", other, room]:
                remove(user, other, room)
            case ["/ban", other]:
                ban(user, other)
            case _:
                raise Refusal(404, "Not found.")
        return {}

    def respond(self, status: int, content_type: str, text: str) -> None:
        self.send_response(status)
        self.send_header("Content-Type", f"{content_type}; charset=utf-8")
        self.end_headers()
        self.wfile.write(text.encode())

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        """Leaves the terminal to the log of wrs."""


def main() -> None:
    relay.create_feed("feed:chat", ["room:*", "user:*"], events=["message", "occupancy"])
    feed = relay.follow_feed("feed:chat", since=store.feed_position())
    server = ThreadingHTTPServer(("127.0.0.1", PORT), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    print(f"Open the chat at http://127.0.0.1:{PORT}/ in two tabs. Log in as admin to remove and ban users.")
    print(f"The console is at {RELAY}/ and its API token is {os.environ['WRS_AUTH_TOKEN']}")
    print("Press Ctrl-C to stop.", flush=True)
    for event in feed:
        store.record(event, feed)
        if event.kind == "resync" or (event.kind != "message" and event.source and event.source.channel.startswith("user:")):
            announce_change()


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt), store.open_database():
        main()
