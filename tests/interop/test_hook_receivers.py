"""Webhooks to an Express application, directly and through a proxy, and pushed tasks to it and to a Python one."""

import base64
import contextlib
import http.server
import json
import os
import pathlib
import queue
import socket
import socketserver
import subprocess
import threading
import time
import urllib.parse

import pytest
import requests
from processes import eventually
from standardwebhooks import Webhook

HERE = pathlib.Path(__file__).resolve().parent
PATIENCE = 60
API_TOKEN = "0123456789abcdef0123456789abcdef"
SETTINGS = {"WRS_HOOKS": "true", "WRS_AUTH": "true", "WRS_AUTH_TOKEN": API_TOKEN, "WRS_AUTH_RESOURCES": "manage"}


class Express:
    def __init__(self, process):
        self.lines = queue.Queue()
        threading.Thread(target=lambda: [self.lines.put(line) for line in process.stdout], daemon=True).start()
        self.port = self.next()
        self.url = f"http://127.0.0.1:{self.port}"

    def next(self):
        return json.loads(self.lines.get(timeout=PATIENCE))


@pytest.fixture
def express():
    if not (HERE / "node_modules" / "express").is_dir():
        subprocess.run(["npm", "ci", "--silent", "--no-audit", "--no-fund"], cwd=HERE, check=True)
    process = subprocess.Popen(["node", "express_receiver.mjs"], cwd=HERE, stdout=subprocess.PIPE, text=True)
    try:
        yield Express(process)
    finally:
        process.kill()
        process.wait()


@pytest.fixture
def proxy():
    """A proxy for ada:p@ss that opens tunnels to loopback. `targets` has the target of each request."""

    def copy(source, sink):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)

    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            head = list(iter(lambda: self.rfile.readline().decode().strip(), ""))
            method, target, _ = head[0].split()
            server.targets.append(f"{method} {target}")
            if f"Proxy-Authorization: Basic {base64.b64encode(b'ada:p@ss').decode()}" not in head:
                self.wfile.write(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n")
                return
            with socket.create_connection(("127.0.0.1", int(target.rpartition(":")[2]))) as upstream:
                self.wfile.write(b"HTTP/1.1 200 Connection established\r\n\r\n")
                threading.Thread(target=copy, args=(upstream, self.request), daemon=True).start()
                copy(self.request, upstream)

    server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)
    server.daemon_threads, server.targets = True, []
    server.address = f"127.0.0.1:{server.server_address[1]}"
    threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01}, daemon=True).start()
    yield server
    server.shutdown()
    server.server_close()


class Channel:
    def __init__(self, server, **wanted):
        wanted = wanted or {"pattern": "pub-sub", "history": True}
        created = requests.post(f"{server.http}/channels?auth={API_TOKEN}", json=wanted, timeout=PATIENCE).json()
        self.id, self.token = created["data"]["id"], created["token"]
        self.url = f"{server.http}/channels/{self.id}"

    def request(self, method, path, **more):
        return requests.request(method, f"{self.url}/{path}", params={"token": self.token, "auth": API_TOKEN}, timeout=PATIENCE, **more)

    def last_error(self):
        deadline = time.monotonic() + PATIENCE
        while not (error := self.request("GET", "hooks").json()["data"][0]["lastError"]):
            assert time.monotonic() < deadline
            time.sleep(0.02)
        return error


class PythonWorker(http.server.BaseHTTPRequestHandler):
    """The same worker as /tasks of the Express application."""

    def respond(self, status, body=b"", **headers):
        self.send_response(status)
        for name, value in {"Content-Length": len(body), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def read_body(self):
        return self.rfile.read(int(self.headers["Content-Length"]))

    def do_PUT(self):
        self.server.secret = self.read_body().decode()
        self.respond(200)

    def do_GET(self):
        self.respond(200, urllib.parse.parse_qs(urllib.parse.urlsplit(self.path).query)["challenge"][0].encode())

    def do_POST(self):
        task = Webhook(self.server.secret).verify(self.read_body(), dict(self.headers))["data"]
        self.server.tasks.put(task)
        if task["data"] == "invalid":
            self.respond(422, **{"WRS-Dead": "true"})
        else:
            self.respond(500 if task["data"] == "flaky" and task["attempt"] == 1 else 204)


@pytest.fixture
def python():
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), PythonWorker) as server:
        server.url, server.tasks = f"http://127.0.0.1:{server.server_address[1]}", queue.Queue()
        server.next = lambda: server.tasks.get(timeout=PATIENCE)
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01}, daemon=True).start()
        yield server
        server.shutdown()


@pytest.mark.parametrize("receiver", ["express", "python"])
def test_a_receiver_processes_pushed_tasks_in_order(start, binary, tmp_path, request, receiver):
    receiver = request.getfixturevalue(receiver)
    server = start(**SETTINGS, WRS_HOOKS_ALLOW="127.0.0.1", WRS_DATA_DIR=str(tmp_path / "data"))
    eventually(lambda: requests.get(f"{server.http}/readyz", timeout=PATIENCE).ok, lambda: "the node is not ready")
    jobs = Channel(server, pattern="work-queue", queue={"backoff": 0})

    def wrs(*words, rest):
        command = [binary, *words, jobs.id, jobs.token, *rest, "--url", server.http]
        return subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=True).stdout

    _, secret = wrs("hook", "add", rest=[f"{receiver.url}/tasks", "--concurrency", "8", "--timeout", "1m"]).split()
    requests.put(f"{receiver.url}/secret", secret, headers={"content-type": "text/plain"}, timeout=PATIENCE)
    wrs("pub", rest=["--group", "g", "flaky", "invalid", "last"])
    tasks = [receiver.next() for _ in range(4)]
    assert [(task["data"], task["attempt"], task["group"]) for task in tasks] == [
        ("flaky", 1, "g"),
        ("flaky", 2, "g"),
        ("invalid", 1, "g"),
        ("last", 1, "g"),
    ]
    [letter] = jobs.request("GET", "dead").json()["data"]
    assert (letter["data"], letter["error"]) == ("invalid", "the endpoint responded with 422")


def test_batches_shrink_to_the_body_limit_of_express(start, express):
    channel = Channel(start(**SETTINGS, WRS_HOOKS_ALLOW="127.0.0.1"))
    created = channel.request("POST", "hooks", json={"url": f"{express.url}/signed", "batch": {"size": 100}})
    assert created.status_code == 201, created.text
    requests.put(f"{express.url}/secret", created.json()["secret"], headers={"content-type": "text/plain"}, timeout=PATIENCE)
    sent = [f"message {number}".ljust(1500, ".") for number in range(80)]
    channel.request("POST", "messages", data="\n".join(sent), headers={"content-type": "application/x-ndjson"})
    batches = [[message["data"] for message in express.next()["data"]] for _ in range(2)]
    assert batches == [sent[:40], sent[40:]]


def test_the_cli_adds_a_webhook_for_a_receiver_without_a_challenge(start, express, binary, tmp_path):
    server = start(**SETTINGS, WRS_HOOKS_ALLOW="127.0.0.1")
    channel = Channel(server)
    (tmp_path / "login").write_text("ada:pass:word\n")
    env = {name: value for name, value in os.environ.items() if not name.startswith("WRS_")}

    def add(*flags):
        command = [binary, "hook", "add", channel.id, channel.token, f"{express.url}/chat", "--url", server.http, *flags]
        return subprocess.run(command, env=env, check=False, capture_output=True, text=True, timeout=PATIENCE)

    assert "verification failed" in add().stderr
    assert "API token" in add("--no-verify").stderr
    assert add("--header", "no colon").returncode == 2
    headers = ["--header", "X-Key: k", "--header", "X-Other: o", "--basic-auth", f"@{tmp_path / 'login'}"]
    added = add("--no-verify", "--auth", API_TOKEN, "--raw", *headers)
    assert added.returncode == 0, added.stderr
    channel.request("POST", "messages", data='{"text":"Deployed"}')
    authorization = "Basic " + base64.b64encode(b"ada:pass:word").decode()
    assert express.next() == {"body": {"text": "Deployed"}, "authorization": authorization, "key": "k"}


@pytest.mark.parametrize(("exceptions", "tunnels"), [("", 1), ("127.0.0.0/8", 0)])
def test_the_proxy_gets_the_checked_address(start, express, proxy, exceptions, tunnels):
    through = {"WRS_HOOKS_PROXY": f"http://ada:p%40ss@{proxy.address}", "WRS_HOOKS_NO_PROXY": exceptions}
    channel = Channel(start(**SETTINGS, **through, WRS_HOOKS_ALLOW="127.0.0.1"))
    channel.request("POST", "hooks", json={"url": f"http://localhost:{express.port}/chat", "verify": False, "format": "raw"})
    channel.request("POST", "messages", data="[1]")
    assert express.next()["body"] == [1]
    assert proxy.targets == [f"CONNECT 127.0.0.1:{express.port}"] * tunnels


@pytest.mark.parametrize(("allowed", "error", "is_asked"), [("", "not public", False), ("127.0.0.1", "407", True)])
def test_refusals_of_the_address_filter_and_the_proxy_are_shown(start, express, proxy, allowed, error, is_asked):
    channel = Channel(start(**SETTINGS, WRS_HOOKS_PROXY=f"http://{proxy.address}", WRS_HOOKS_ALLOW=allowed))
    channel.request("POST", "hooks", json={"url": f"{express.url}/chat", "verify": False})
    channel.request("POST", "messages", data="x")
    assert error in channel.last_error()
    assert bool(proxy.targets) == is_asked
