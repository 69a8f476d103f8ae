"""What the tests share: waiting, programs, faulty connections, and one interface for the workers of both clients."""

import asyncio
import contextlib
import http.client
import json
import os
import pathlib
import random
import re
import signal
import socket
import subprocess
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from wrs_client import AsyncRelay, Relay
from wrs_client._http import Http

PACKAGE = pathlib.Path(__file__).resolve().parents[1]
PATIENCE = 60

both_clients = pytest.mark.parametrize("kind", [Relay, AsyncRelay])


def eventually(condition, describe):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, describe()
        time.sleep(0.03)


class Process:
    """A program that ends with the test, and the lines of its output."""

    def __init__(self, stack, command, settings):
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("WRS_")}
        self.lines = []
        self.process = subprocess.Popen(
            command,
            env=inherited | settings,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()
        stack.callback(self._stop)

    def logged(self, pattern):
        eventually(lambda: re.search(pattern, "".join(self.lines)), lambda: f"no {pattern} in {self.lines}")
        return re.search(pattern, "".join(self.lines))

    def ended(self):
        """Returns the exit status, once the program and its children have closed their output."""
        self._reader.join(PATIENCE)
        assert not self._reader.is_alive(), self.lines
        return self.process.wait(PATIENCE)

    def _read(self):
        with self.process.stdout as output:
            for line in output:
                self.lines.append(line)

    def _stop(self):
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
        self.ended()


class Line:
    """A connection to a server that can be cut, as when a node dies."""

    def __init__(self, port):
        self.target, self.ends = port, []
        self.is_up = threading.Event()
        self.is_up.set()
        self.door = socket.create_server(("127.0.0.1", 0))
        self.port = self.door.getsockname()[1]
        threading.Thread(target=self.admit, daemon=True).start()

    def admit(self):
        while True:
            client = self.door.accept()[0]
            self.is_up.wait()
            pair = [client, socket.create_connection(("127.0.0.1", self.target))]
            self.ends += pair
            for one, other in (pair, pair[::-1]):
                threading.Thread(target=self.carry, args=(one, other), daemon=True).start()

    @staticmethod
    def carry(one, other):
        with contextlib.suppress(OSError):
            while data := one.recv(65536):
                other.sendall(data)
            other.shutdown(socket.SHUT_WR)

    def cut(self):
        """Ends all connections. New ones wait until `is_up` is set."""
        self.is_up.clear()
        for end in self.ends:
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


class LossyLine(Line):
    """Drops the first response, and its connection."""

    has_dropped = False

    def carry(self, one, other):
        if one.getpeername()[1] == self.target and not self.has_dropped:
            self.has_dropped = True
            one.recv(1)
            other.shutdown(socket.SHUT_RDWR)
        else:
            super().carry(one, other)


def unique(namespace):
    return f"{namespace}:{uuid.uuid4().hex}"


def until(read, wanted):
    eventually(lambda: read() == wanted, read)


def tasks(wrs, queue):
    """The state and the used attempts of each task."""
    listed = (
        wrs.relay.request("GET", f"/channels/{queue}/tasks?state={state}")["data"]
        for state in ("ready", "delayed", "leased", "dead")
    )
    return [(task["state"], task["attempts"]) for page in listed for task in page]


def script(stack, wrs, code, **settings):
    head = f"import asyncio, os, signal, sys, threading, time\nfrom wrs_client import *\nURL, API = {wrs.url!r}, {wrs.api_token!r}\n"
    return Process(stack, [sys.executable, "-uBc", head + code], {"PYTHONPATH": str(PACKAGE), **settings})


def work(kind, wrs, queue, handler, **options):
    """Runs a worker of either client until it returns."""
    if kind is Relay:
        return wrs.relay.work(queue, handler, **options)
    return asyncio.run(AsyncRelay(wrs.url, wrs.api_token).work(queue, handler, **options))


@contextlib.contextmanager
def working(kind, wrs, queue, handler, **options):
    stop = threading.Event()
    with ThreadPoolExecutor() as threads:
        worker = threads.submit(work, kind, wrs, queue, handler, stop=stop, **options)
        try:
            yield worker
        finally:
            stop.set()
            worker.result(PATIENCE)


def set_timeout(monkeypatch, seconds):
    """Replaces how long every request waits for its response."""
    build = Http._request

    def replace(*arguments):
        request = build(*arguments)
        request.connect_seconds, request.silent_seconds = PATIENCE, seconds
        return request

    monkeypatch.setattr(Http, "_request", replace)


class Gateway(ThreadingHTTPServer):
    """A proxy for `POST /messages`, which records the messages of each request.

    `rule` gets those messages and a function that forwards them. It returns a status and a body, or `None` to lose the response.
    """

    request_queue_size = 64

    def __init__(self, stack, wrs):
        super().__init__(("127.0.0.1", 0), _GatewayHandler)
        self.wrs, self.url = wrs, f"http://127.0.0.1:{self.server_port}"
        self.rule = lambda _messages, forward: forward()
        self.requests, self.sizes, self.paths = [], [], []
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()
        stack.callback(self.server_close)
        stack.callback(self.shutdown)

    def data(self):
        return [[message["data"] for message in messages] for messages in self.requests]


class _GatewayHandler(BaseHTTPRequestHandler):
    def do_POST(self):
        gateway, body = self.server, self.rfile.read(int(self.headers["Content-Length"]))
        messages = json.loads(body)["messages"]
        gateway.sizes.append(len(body))
        gateway.paths.append(self.path)
        gateway.requests.append(messages)

        def forward():
            with contextlib.closing(http.client.HTTPConnection(gateway.wrs.url.removeprefix("http://"))) as connection:
                connection.request("POST", self.path, body, {"Authorization": self.headers["Authorization"]})
                response = connection.getresponse()
                return response.status, json.load(response)

        if reply := gateway.rule(messages, forward):
            with contextlib.suppress(OSError):
                self.send_response_only(reply[0])
                self.send_header("Content-Type", "application/problem+json")
                self.end_headers()
                self.wfile.write(json.dumps(reply[1]).encode())


def stored(wrs, channel):
    return [event.data for event in wrs.relay.history(channel)]


def add_faults(gateway):
    """Refuses some requests, and loses others or their responses."""
    choose = random.Random(1).choice

    def rule(_, forward):
        fault = choose(["refuse", "lose request", "lose response", *["none"] * 6])
        if fault in ("refuse", "lose request"):
            return (503, {"message": "Later."}) if fault == "refuse" else None
        response = forward()
        return response if fault == "none" else None

    gateway.rule = rule
