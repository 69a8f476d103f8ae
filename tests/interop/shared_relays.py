"""Relays with shared channels and their clients. Put a link to valkey-server named redis-server first in PATH to test Valkey."""

import json
import subprocess
import time
import urllib.error
import urllib.request
from contextlib import ExitStack
from typing import Any

import jwt
from processes import PATIENCE, Broker, Process, eventually, installed
from websockets.sync.client import connect

API_TOKEN = "0123456789abcdef0123456789abcdef"
JWT_SECRET = "a secret of at least thirty-two bytes"
AUTH = {"WRS_AUTH": "true", "WRS_AUTH_TOKEN": API_TOKEN, "WRS_AUTH_RESOURCES": "manage", "WRS_JWT_SECRET": JWT_SECRET}
SHORT = {"pattern": "pub-sub", "closable": True, "history": {"size": 12, "bytes": 400}}
NAMESPACES = {
    "room": {"pattern": "pub-sub", "shared": True, "history": {"size": 1000}},
    "brief": {"pattern": "pub-sub", "shared": True, "timeout": "250ms"},
    "short": SHORT | {"shared": True},
    "durable": SHORT | {"durable": True},
    "local": {"pattern": "pub-sub", "history": True},
}


class Subscriber:
    """A client of one channel on `/connect`."""

    def __init__(self, stack: ExitStack, address: str, channel: str, since: str) -> None:
        self.socket = stack.enter_context(connect(f"ws://{address}/connect?auth={API_TOKEN}", open_timeout=PATIENCE, close_timeout=0))
        self.socket.send(json.dumps({"op": "subscribe", "channel": channel, "since": since}))
        while (frame := self.frame()).get("event") != "open":
            assert frame.get("event") == "hello", frame
        self.opened = frame

    def frame(self) -> Any:
        return json.loads(self.socket.recv(PATIENCE))

    def expect_reset(self, *stored: str) -> None:
        gap = self.frame()
        assert (gap.get("event"), gap.get("lost", 0)) == ("gap", None), gap
        assert [self.frame()["data"] for _ in stored] == list(stored)


class Relay(Process):
    def __init__(self, stack: ExitStack, wrs: str, urls: str, logs: str = "engine-connected", **settings: str) -> None:
        own = {"WRS_ENGINE": urls, "WRS_NAMESPACES": json.dumps(NAMESPACES), "WRS_SHARDS": "2"}
        super().__init__(stack, [wrs, "--port-api", "0", "--port-node", "0"], AUTH | own | settings)
        self.stack, self.address = stack, self.logged(r"listening on http://(\S+)")[1]
        self.logged(logs)
        # With a data directory, a node serves only after its first write to the disk.
        if "WRS_DATA_DIR" in settings:
            eventually(lambda: self.request("GET", "/readyz")[0] == 200, lambda: self.lines)

    def request(self, method: str, path: str, body: str | None = None, key: str = "", token: str = API_TOKEN) -> tuple[int, Any]:
        """A relative path is that of a channel."""
        path = path if path.startswith("/") else f"/channels/{path}"
        headers = {"Authorization": f"Bearer {token}", "Content-Type": "text/plain"} | ({"Idempotency-Key": key} if key else {})
        data = None if body is None else body.encode()
        request = urllib.request.Request(f"http://{self.address}{path}", data, headers, method=method)
        try:
            response = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=PATIENCE)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return response.status, json.loads(response.read() or "null")

    def post(self, channel: str, body: str, key: str = "") -> tuple[int, str | None]:
        status, response = self.request("POST", f"{channel}/messages", body, key)
        return status, response.get("code")

    def publish(self, channel: str, body: str) -> None:
        """Retries until the message is stored."""
        eventually(lambda: self.post(channel, body, body) == OK, lambda: self.lines)

    def status_of(self, user: str) -> int:
        return self.request("POST", "local:1/messages", "x", token=user_token(user))[0]

    def await_status(self, user: str, status: int) -> None:
        eventually(lambda: self.status_of(user) == status, lambda: self.lines)

    def stored(self, channel: str) -> list[str]:
        page = self.request("GET", f"{channel}/messages?since=all&wait=0&limit=1000")[1]
        return [message["data"] for message in page["data"]]

    def subscribe(self, channel: str, since: str = "all") -> Subscriber:
        return Subscriber(self.stack, self.address, channel, since)


OK = (200, None)
UNAVAILABLE = (503, "storage-unavailable")


def cli(engine: Broker, *command: str) -> str:
    program = [installed("redis-cli"), "-p", engine.port, *command]
    return subprocess.run(program, check=True, capture_output=True, text=True, timeout=PATIENCE).stdout


def check(wrs: str, urls: str, namespaces: Any = NAMESPACES, **more: str) -> subprocess.CompletedProcess[str]:
    settings = AUTH | {"WRS_ENGINE": urls, "WRS_NAMESPACES": json.dumps(namespaces)} | more
    return subprocess.run([wrs, "check"], env=settings, capture_output=True, text=True, check=False, timeout=PATIENCE)


def user_token(user: str) -> str:
    now = int(time.time())
    return jwt.encode({"sub": user, "iat": now - 60, "exp": now + 3600, "wrs": {"send": ["local:*"], "receive": ["local:*"]}}, jwt.Key.load(JWT_SECRET, "HS256"))
