"""The chat's backend. It logs users in, signs their tokens and bans them. Chat messages do not pass through it."""

import base64
import contextlib
import hmac
import json
import os
import pathlib
import re
import secrets
import time
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

HERE = pathlib.Path(__file__).parent
PORT = int(os.environ["CHAT_PORT"])
RELAY = os.environ["CHAT_RELAY"]
MODERATORS = {"admin"}
TOKEN_SECONDS = 300
BAN_SECONDS = 3600
BODY_BYTES_MAX = 1000
FILES = {"/": ("index.html", "text/html"), "/app.js": ("app.js", "text/javascript"), "/style.css": ("style.css", "text/css")}

# A real application keeps these in its database.
sessions: dict[str, str] = {}
banned_until: dict[str, float] = {}


class Refusal(Exception):
    """A request that is answered with an error."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status


def sign_token(user: str) -> str:
    """A JWT with HS256. Any JWT library produces the same."""
    now = int(time.time())
    claims = {"sub": user, "iat": now, "exp": now + TOKEN_SECONDS, "wrs": {"info": {"moderator": user in MODERATORS}}}
    signed = b".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256", "typ": "JWT"}, claims))
    signature = hmac.digest(os.environ["WRS_JWT_SECRET"].encode(), signed, "sha256")
    return (signed + b"." + encode(signature)).decode()


def encode(data: bytes) -> bytes:
    return base64.urlsafe_b64encode(data).rstrip(b"=")


def call_relay(path: str, body: str) -> None:
    """Sends a POST request with the API token."""
    headers = {"Authorization": f"Bearer {os.environ['WRS_AUTH_TOKEN']}"}
    urllib.request.urlopen(urllib.request.Request(RELAY + path, body.encode(), headers), timeout=10).close()


def notify(user: str, text: str) -> None:
    call_relay(f"/channels/user:{user}/messages", text)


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
    notify(user, f"Welcome, {user}.")
    session = secrets.token_urlsafe()
    sessions[session] = user
    return {"session": session, "user": user, "moderator": user in MODERATORS, "relay": RELAY}


def ban(moderator: str, user: str) -> None:
    if moderator not in MODERATORS or user in MODERATORS:
        raise Refusal(403, "Only moderators can ban, and they cannot be banned.")
    banned_until[user] = time.time() + BAN_SECONDS
    call_relay("/revocations", json.dumps({"user": user, "ban": f"{BAN_SECONDS}s"}))
    notify(moderator, f"You have banned {user} for an hour.")


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.path not in FILES:
            return self.send_error(404)
        name, content_type = FILES[self.path]
        return self.respond(200, content_type, (HERE / name).read_text(encoding="utf-8").replace("{{RELAY}}", RELAY))

    def do_POST(self) -> None:
        try:
            status, result = 200, self.route()
        except Refusal as refusal:
            status, result = refusal.status, {"error": str(refusal)}
        except OSError as error:
            status, result = 502, {"error": f"The request to wrs has failed: {error}"}
        self.respond(status, "application/json", json.dumps(result))

    def route(self) -> dict[str, object]:
        length = self.headers.get("Content-Length", "0")
        if not length.isdecimal() or int(length) > BODY_BYTES_MAX:
            raise Refusal(400, "The request is too large.")
        body = self.rfile.read(int(length)).decode(errors="replace")
        if self.path == "/login":
            return log_in(valid_name(body))
        user = sessions.get(self.headers.get("Session", ""))
        if user is None:
            raise Refusal(401, "Please log in.")
        if self.path == "/token":
            check_ban(user)
            return {"token": sign_token(user)}
        if self.path == "/ban":
            ban(user, valid_name(body))
            return {}
        raise Refusal(404, "Not found.")

    def respond(self, status: int, content_type: str, text: str) -> None:
        self.send_response(status)
        self.send_header("Content-Type", f"{content_type}; charset=utf-8")
        self.end_headers()
        self.wfile.write(text.encode())

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        """Leaves the terminal to the log of wrs."""


if __name__ == "__main__":
    with ThreadingHTTPServer(("127.0.0.1", PORT), Handler) as server, contextlib.suppress(KeyboardInterrupt):
        print(f"Open the chat at http://127.0.0.1:{PORT}/ in two tabs. Log in as admin to ban users.")
        print(f"The console is at {RELAY}/ and its API token is {os.environ['WRS_AUTH_TOKEN']}")
        print("Press Ctrl-C to stop.", flush=True)
        server.serve_forever()
