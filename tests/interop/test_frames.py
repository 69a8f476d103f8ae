"""Every kind of frame that the server can write, to every shipped client that reads its format.

The samples come from the server's own encoders, in `frame_tests.rs`. A mock sends a format's opening, one sample and the message `last`.
The client must deliver `last`, if need be after a reconnect, and must take no other frame for a message.
"""

import base64
import hashlib
import json
import os
import pathlib
import socketserver
import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any

import pytest
from processes import PATIENCE, ROOT, installed
from wrs_client import Relay

FORMATS: dict[str, Any] = json.loads((ROOT / "core/src/protocol/multiplex/formats/frames.json").read_text())
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("WRS_") and not name.lower().endswith("_proxy")}
TEXT, BINARY, CLOSE = 1, 2, 8

# What an application has seen at each URL: its `messages`, and in a page its `errors`.
type Seen = dict[str, list[str]]
type Client = Callable[[str, str, list[str]], list[Seen]]


class Mock(socketserver.ThreadingTCPServer):
    """Serves one format. The first segment of a path is the index of a sample, which is sent only once."""

    daemon_threads = True
    request_queue_size = 256

    def __init__(self, name: str, skipped: str) -> None:
        super().__init__(("127.0.0.1", 0), Connection)
        self.name, self.format = name, FORMATS[name]
        self.samples = {kind: sample for kind, sample in self.format["samples"].items() if kind != skipped}
        self.unsent = dict(enumerate(self.samples.items()))
        self.urls = [f"http://127.0.0.1:{self.server_address[1]}/{index}" for index in self.unsent]


class Connection(socketserver.StreamRequestHandler):
    server: Mock

    def handle(self) -> None:
        with suppress(ConnectionError, IndexError):
            _, index, *path = self.rfile.readline().decode().split(" ")[1].partition("?")[0].split("/")
            lines = iter(lambda: self.rfile.readline().decode().strip(), "")
            self.headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
            self.index, kind = int(index), self.server.name.rpartition("-")[2]
            if (path[-1], kind) == ("connect", "socket"):
                self.serve_socket(has_many_channels=len(path) == 1)
            elif (path[-1], kind) in {("events", "events"), ("stream", "lines")}:
                self.respond("200 OK", "text/event-stream" if kind == "events" else "application/x-ndjson")
                self.serve_stream()
            elif path[0] == "channels" and len(path) == 2:
                self.respond("200 OK", "application/json", '{"message":"Success: it.","data":{"pattern":"push-pull","clients":9}}')
            else:
                self.respond("502 Bad Gateway", "text/plain")

    def respond(self, status: str, content_type: str, body: str = "") -> None:
        self.wfile.write(f"HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nConnection: close\r\n\r\n{body}".encode())

    def play(self, send: Callable[[Any], object], last: str, may_close: bool = True) -> bool:
        """Returns whether the connection stays open."""
        name, sample = self.server.unsent.pop(self.index, ("", None))
        if sample:
            send(sample)
        if name != "Close" or not may_close:
            send(last)
        return name != "Close"

    def serve_stream(self) -> None:
        def send(text: str) -> None:
            self.wfile.write(text.encode())

        send("".join(self.server.format["opening"]))
        if self.play(send, self.server.format["last"]):
            self.rfile.read()

    def serve_socket(self, has_many_channels: bool) -> None:
        key = self.headers["sec-websocket-key"] + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
        accept = base64.b64encode(hashlib.sha1(key.encode(), usedforsecurity=False).digest()).decode()
        head = f"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: {accept}\r\n"
        protocol = self.headers.get("sec-websocket-protocol", "").partition(",")[0]
        self.wfile.write((head + (f"Sec-WebSocket-Protocol: {protocol}\r\n\r\n" if protocol else "\r\n")).encode())
        opening, last = self.server.format["opening"], self.server.format["last"]
        # `wrs pub` opens the channel's own socket before it uses /connect.
        if has_many_channels == (len(opening) == 2):
            for frame in opening[:1]:
                self.send(frame)
            if not has_many_channels:
                self.play(self.send, last)
        while (operation := self.receive()) is not None:
            if operation["op"] == "subscribe":
                self.send(json.dumps(json.loads(opening[1]) | {"id": operation["id"]}))
                self.play(self.send, last)
            elif operation["op"] == "publish":
                self.play(self.send, json.dumps({"event": "ok", "id": operation["id"]}), may_close=False)
        self.send_frame(CLOSE, (1000).to_bytes(2))

    def send(self, sample: str | dict[str, str]) -> None:
        self.send_frame(*((TEXT, sample.encode()) if isinstance(sample, str) else (BINARY, sample["binary"].encode())))

    def send_frame(self, opcode: int, payload: bytes) -> None:
        length = bytes([len(payload)]) if len(payload) < 126 else bytes([126]) + len(payload).to_bytes(2)
        self.wfile.write(bytes([0x80 | opcode]) + length + payload)

    def receive(self) -> Any:
        """Returns the next operation, or `None` after a close frame."""
        head = self.rfile.read(2)
        length = int.from_bytes(self.rfile.read(2)) if head[1] & 0x7F == 126 else head[1] & 0x7F
        mask = self.rfile.read(4)
        payload = bytes(byte ^ mask[at % 4] for at, byte in enumerate(self.rfile.read(length)))
        return json.loads(payload) if head[0] & 0xF == TEXT else None


@contextmanager
def serve(name: str, skipped: str = "") -> Iterator[Mock]:
    with Mock(name, skipped) as mock:
        threading.Thread(target=mock.serve_forever, args=[0.01]).start()
        try:
            yield mock
        finally:
            mock.shutdown()
    assert not mock.unsent


def run(*command: str | pathlib.Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, env=ENVIRONMENT, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=PATIENCE, check=False)


def javascript(file: pathlib.Path, call: str) -> Client:
    def read(_: str, channel: str, urls: list[str]) -> list[Seen]:
        done = run(installed("node"), ROOT / "tests/interop/frames/node_client.mjs", file, call, channel, *urls)
        assert done.returncode == 0, done.stderr[-2000:]
        return list(json.loads(done.stdout))

    return read


def python(_: str, channel: str, urls: list[str]) -> list[Seen]:
    def follow(url: str) -> Seen:
        messages: list[str] = []
        with Relay(url, "token") as relay, relay.follow(channel, since="all") as events:
            for event in events:
                if event.kind == "message":
                    messages.append(event.data.decode() if isinstance(event.data, bytes) else event.data)
                if event.data == "last":
                    break
        return {"messages": messages}

    with ThreadPoolExecutor(len(urls)) as pool:
        return list(pool.map(follow, urls))


def command_line(*options: str) -> Client:
    def read(binary: str, channel: str, urls: list[str]) -> list[Seen]:
        def subscribe(url: str) -> Seen:
            messages: list[str] = []
            command = [binary, "sub", "--url", url, "--auth", "token", "--json", *options, channel]
            with subprocess.Popen(command, env=ENVIRONMENT, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as process:
                assert process.stdout
                timeout = threading.Timer(PATIENCE, process.kill)
                timeout.start()
                for message in map(json.loads, process.stdout):
                    messages.append(base64.b64decode(message["data"]).decode() if message["type"] == "binary" else message["data"])
                    if message["data"] == "last":
                        process.kill()
                timeout.cancel()
            return {"messages": messages}

        with ThreadPoolExecutor(4) as pool:
            return list(pool.map(subscribe, urls))

    return read


PAGE_FORMATS = {
    "join": ["cursor-socket", "events"],
    "connect": ["multiplexed-socket", "multiplexed-events", "wildcard-socket", "wildcard-events"],
}
PAGES = {"source": ROOT / "clients/js/src/index.js", "wrs.js": ROOT / "pages/src/wrs.min.js"}
PAGES |= {f"release-{file.parent.name}": file for file in sorted(ROOT.glob("tests/released/*/wrs.js"))}
CLIENTS: dict[str, tuple[Client, list[str]]] = {
    **{f"{call}-{name}": (javascript(file, call), formats) for name, file in PAGES.items() for call, formats in PAGE_FORMATS.items()},
    "backend": (javascript(ROOT / "clients/js/backend/index.js", "follow"), ["lines", "wildcard-lines"]),
    "python": (python, ["lines", "wildcard-lines"]),
    "sub": (command_line(), ["socket"]),
    "sub-since": (command_line("--since", "-1"), ["lines", "wildcard-lines"]),
}


def test_every_format_has_a_client() -> None:
    assert {name for _, formats in CLIENTS.values() for name in formats} == set(FORMATS)


@pytest.mark.parametrize(("client", "name"), [(client, name) for client, (_, formats) in CLIENTS.items() for name in formats])
def test_a_subscriber_handles_every_frame(binary: str, client: str, name: str) -> None:
    # Up to 0.11, `connect` throws on an `open` without an id. The server sends that only if the application puts `channels` into the URL.
    throws_on_open = client == "connect-release-b855f32" and name.endswith("-socket")
    with serve(name, "Open" if throws_on_open else "") as mock:
        results = CLIENTS[client][0](binary, mock.format["channel"], mock.urls)
    for (kind, sample), seen in zip(mock.samples.items(), results, strict=True):
        is_warning = kind == "Warning" or str(sample).startswith("!warning")
        expected = ["sample"] if kind.startswith("Message") else []
        # On the socket of one channel, the other refusals are messages without a cursor.
        expected += [sample.lstrip()] if kind.startswith("Refusal") and not is_warning else []
        assert seen["messages"] == [*expected, "last"], (kind, seen)
        if is_warning and "errors" in seen:
            assert json.loads(sample[sample.index("{") :])["message"] in seen["errors"], (kind, seen)


def test_wrs_pub_handles_every_frame(binary: str) -> None:
    with serve("multiplexed-socket") as mock:
        for kind, url in zip(mock.samples, mock.urls, strict=True):
            done = run(binary, "pub", "--url", url, "--auth", "token", "jobs:a", "job")
            # An error without an id is about the connection.
            assert (done.returncode, "Retry later." in done.stderr) == ((1, True) if kind == "Error" else (0, False)), (kind, done.stderr)
