"""Shared channels with the real redis-server. Put a link to valkey-server named redis-server first in PATH to test Valkey."""

import json
import os
import pathlib
import random
import signal
import socket
import subprocess
import threading
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from typing import Any

import pytest
from processes import PATIENCE, Broker, Process, eventually, installed
from websockets.sync.client import connect

API_TOKEN = "0123456789abcdef0123456789abcdef"
AUTH = {"WRS_AUTH": "true", "WRS_AUTH_TOKEN": API_TOKEN, "WRS_AUTH_RESOURCES": "manage"}
SHORT = {"pattern": "pub-sub", "closable": True, "history": {"size": 12, "bytes": 400}}
NAMESPACES = {
    "room": {"pattern": "pub-sub", "shared": True, "history": {"size": 1000}},
    "brief": {"pattern": "pub-sub", "shared": True, "timeout": 250},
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

    def request(self, method: str, path: str, body: str | None = None, key: str = "") -> tuple[int, Any]:
        headers = {"Authorization": f"Bearer {API_TOKEN}", "Content-Type": "text/plain"} | ({"Idempotency-Key": key} if key else {})
        data = None if body is None else body.encode()
        request = urllib.request.Request(f"http://{self.address}/channels/{path}", data, headers, method=method)
        try:
            response = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=PATIENCE)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return response.status, json.loads(response.read() or "null")

    def post(self, channel: str, body: str, key: str = "") -> tuple[int, str | None]:
        status, response = self.request("POST", f"{channel}/messages", body, key)
        return status, response.get("code")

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


def test_clients_switch_relays_and_see_one_sequence(stack: ExitStack, each_binary: str) -> None:
    engine, choose = Broker(stack, "redis"), random.Random(1)
    relays = [Relay(stack, each_binary, engine.url) for _ in "ab"]
    steady = relays[0].subscribe("room:1")
    cursor, seen = steady.opened["cursor"], list[str]()
    with ThreadPoolExecutor() as pool:
        sent = [pool.submit(lambda n: [relays[n].post("room:1", f"{n}.{i}") for i in range(100)], n) for n in (0, 1)]
        while len(seen) < 200:
            client = choose.choice(relays).subscribe("room:1", cursor)
            assert client.opened["resume"] == "exact"
            for _ in range(min(choose.randint(1, 15), 200 - len(seen))):
                message = client.frame()
                cursor = message["cursor"]
                seen.append(message["data"])
            client.socket.close()
        assert [future.result() for future in sent] == [[OK] * 100] * 2
    assert [steady.frame()["data"] for _ in seen] == seen == relays[1].stored("room:1")
    for n in (0, 1):
        assert [data for data in seen if data.startswith(f"{n}.")] == [f"{n}.{i}" for i in range(100)]


def normalized(value: Any) -> Any:
    """Leaves out log ids and times."""
    if isinstance(value, dict):
        return {name: normalized(item) for name, item in value.items() if name not in ("time", "epoch", "channel")}
    if isinstance(value, list):
        return [normalized(item) for item in value]
    return value[9:] if isinstance(value, str) and value[8:9] == "-" else value


def test_pages_equal_those_of_a_durable_channel(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    relay, choose = Relay(stack, binary, Broker(stack, "redis").url, WRS_DATA_DIR=str(tmp_path)), random.Random(2)
    for number in range(4):
        channels = [f"short:{number}", f"durable:{number}"]
        for channel in channels:
            eventually(lambda channel=channel: relay.post(channel, "first", "first") == OK, lambda: relay.lines)  # type: ignore[misc]
        logs = [relay.request("GET", f"{channel}/messages?since=all&wait=0")[1]["data"][0]["cursor"][:8] for channel in channels]
        for step in range(100):
            body, key = None, choose.choice(["", "", f"key{choose.randrange(10)}"])
            if step in (70, 80):
                path, body = "close", ""
            elif choose.random() < 0.4:
                path, body = "messages", "x" * choose.choice([1, 10, 30, 150])
            else:
                since = choose.choice(["all", "now", "1h", "AAAAAAAA-1", *(f"LOG-{choose.randrange(30)}" for _ in "abc")])
                start = choose.choice([f"since={since}", f"since={since}", f"last={choose.randint(1, 15)}", f"before=LOG-{step // 3}"])
                path = f"messages?{start}&limit={choose.randint(1, 15)}&wait=0"
            method = "GET" if body is None else "POST"
            shared, durable = (
                normalized(list(relay.request(method, f"{channel}/{path.replace('LOG', log)}", body, key if body else "")))
                for channel, log in zip(channels, logs, strict=True)
            )
            assert shared == durable, (number, step, path)
            assert shared[0] in (200, 409), (path, shared)


def test_lost_connections_and_scripts_are_exact_and_lost_data_is_a_reset(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    engine = Broker(stack, "redis", "--dir", str(tmp_path))
    relay = Relay(stack, binary, engine.url)
    client = relay.subscribe("room:1")

    def publish(data: str) -> None:
        eventually(lambda: relay.post("room:1", data, data) == OK, lambda: relay.lines)

    for command in ("PING", "CLIENT KILL TYPE pubsub", "SCRIPT FLUSH"):
        cli(engine, *command.split())
        publish(command)
        assert client.frame()["data"] == command
    cli(engine, "DEL", "wrs:{room:1}")
    publish("saved")
    client.expect_reset("saved")
    cli(engine, "SAVE")
    publish("lost")
    assert client.frame()["data"] == "lost"
    engine.server.stop()
    relay.logged("engine-connect-failed")
    assert (relay.post("room:1", "refused"), relay.post("local:1", "unaffected")) == (UNAVAILABLE, OK)
    engine.start()
    client.expect_reset("saved")
    publish("lost")
    assert client.frame()["data"] == "lost"

    # It is demoted and promoted with its connections open.
    cli(engine, "REPLICAOF", "127.0.0.1", engine.port)
    relay.logged("the server is a replica")
    assert relay.post("room:1", "refused") == UNAVAILABLE
    cli(engine, "REPLICAOF", "NO", "ONE")
    client.expect_reset("saved", "lost")


def cutting_proxy(stack: ExitStack, engine: Broker, marker: bytes) -> str:
    """Returns the URL of a proxy that passes on a request with the marker, and then no reply."""
    listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))

    def copy(source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(1 << 16):
                if marker in data:
                    source.shutdown(socket.SHUT_RDWR)
                target.sendall(data)

    def accept() -> None:
        with suppress(OSError):
            while True:
                ends = [listener.accept()[0], socket.create_connection(("127.0.0.1", int(engine.port)))]
                for source, target in (ends, ends[::-1]):
                    threading.Thread(target=copy, args=(stack.enter_context(source), target), daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return f"redis://127.0.0.1:{listener.getsockname()[1]}"


def test_an_unconfirmed_write_is_stored_once_by_a_retry_elsewhere(stack: ExitStack, binary: str) -> None:
    engine = Broker(stack, "redis")
    first, second = (Relay(stack, binary, url) for url in (cutting_proxy(stack, engine, b"<once>"), engine.url))
    assert first.post("room:1", "<once>", "key") == (504, "not-confirmed")
    eventually(lambda: second.stored("room:1"), lambda: second.lines)
    assert second.post("room:1", "<once>", "key") == OK
    assert second.stored("room:1") == ["<once>"]


def test_a_stalled_engine_is_given_up_and_other_channels_work(stack: ExitStack, binary: str) -> None:
    engine = Broker(stack, "redis")
    relay = Relay(stack, binary, engine.url)
    client = relay.subscribe("room:1")
    engine.server.process.send_signal(signal.SIGSTOP)
    assert relay.post("local:1", "unaffected") == OK
    relay.logged("engine-disconnected.*no reply within 5 s")
    engine.server.process.send_signal(signal.SIGCONT)
    eventually(lambda: relay.post("room:1", "after", "key") == OK, lambda: relay.lines)
    assert client.frame()["data"] == "after"


def test_a_history_outlives_a_relays_entry_and_cannot_be_configured(stack: ExitStack, binary: str) -> None:
    engine = Broker(stack, "redis")
    first, second = (Relay(stack, binary, engine.url) for _ in "ab")
    assert first.post("brief:1", "kept") == first.post("room:1", "kept") == OK
    eventually(lambda: first.request("GET", "brief:1")[0] == 404, lambda: first.lines)
    assert second.stored("brief:1") == ["kept"]
    for method, path in [("PUT", "room:2"), ("PATCH", "room:1"), ("POST", "room:1/tokens")]:
        status, problem = first.request(method, path, "{}")
        assert (status, problem["code"]) == (409, "shared-channel")


def test_a_full_engine_and_a_denied_info(stack: ExitStack, binary: str) -> None:
    engine = Broker(stack, "redis")
    relay = Relay(stack, binary, engine.url)
    assert relay.post("room:1", "kept") == OK
    cli(engine, "CONFIG", "SET", "maxmemory", "1")
    assert (relay.post("room:1", "refused"), relay.stored("room:1")) == ((503, "storage-full"), ["kept"])
    cli(engine, "CONFIG", "SET", "maxmemory", "0")
    cli(engine, "ACL", "SETUSER", "default", "-info")
    assert Relay(stack, binary, engine.url, "engine-connect-failed.*master_replid").post("room:1", "refused") == UNAVAILABLE


@pytest.mark.parametrize(
    ("engine", "more", "error"),
    [("", {}, "requires WRS_ENGINE"), ("redis://127.0.0.1:1/3", {}, "database 0"), ("redis://127.0.0.1:1", {"durable": True}, "durable")],
)
def test_invalid_settings_are_refused(binary: str, engine: str, more: dict[str, bool], error: str) -> None:
    namespaces = json.dumps({"room": {"pattern": "pub-sub", "shared": True} | more})
    settings = AUTH | {"WRS_ENGINE": engine, "WRS_NAMESPACES": namespaces, "PATH": os.environ["PATH"]}
    result = subprocess.run([binary, "check"], env=settings, capture_output=True, text=True, check=False, timeout=PATIENCE)
    assert result.returncode == 2
    assert error in result.stderr
