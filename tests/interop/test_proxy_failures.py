"""Clients that leave, a server that restarts, a node that stops, large bodies and logs, behind every proxy configuration of the manual, deploy/ and examples/.

All proxies run at once in front of one server, so that the tests wait for their starts and health checks only once.
"""

import collections
import contextlib
import json
import pathlib
import re
import signal
import socket
import ssl
import subprocess
import time
import tomllib
import urllib.parse
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any

import pytest
import requests
import shared_relays
from gateways import API_TOKEN, BEARER
from processes import (
    PATIENCE,
    ROOT,
    Broker,
    Process,
    eventually,
    installed,
    reserve_port,
)
from test_deploy import compose_haproxy
from test_docs import PROXIES, Site, examples, nginx_command
from tls_client import sync_client_context
from websockets.exceptions import InvalidStatus
from websockets.sync.client import connect

NAMESPACES = {"jobs": {"pattern": "work-queue"}, "room": {"pattern": "pub-sub", "durable": True}}
VARIANTS = {"root": {"below": 0}, "path": {"below": 1}, "grpc": {"below": 0, "grpc": True}}
MANUAL = {f"{proxy.__name__}-{variant}": (proxy, options) for proxy in PROXIES for variant, options in VARIANTS.items()}
RECIPES = [*MANUAL, "deploy-nginx", "deploy-haproxy", "examples-haproxy"]
# Without the proxy's help, a request ends after its `wait`, and a stream at a heartbeat. The tests must give up before either.
WAIT_SECONDS = 55
LEAVE_SECONDS_MAX = 30
BODY_BYTES_MAX = (2 << 20) + (16 << 10)
LEASE = f"leases?wait={WAIT_SECONDS}s"
# A thread closes 250 clients every 250 ms, so a stopping node with this many refuses new ones for half a second.
CROWD = 700


class Server:
    """A node that keeps its port and its data across restarts."""

    def __init__(self, stack: contextlib.ExitStack, binary: str, folder: pathlib.Path) -> None:
        self.port = reserve_port(stack)
        self._stack = stack
        self._command = [binary, "--port-api", self.port, "--port-node", "0", "--shards", "1", "--data-dir", str(folder)]
        self.start()

    def start(self) -> None:
        settings = {
            "WRS_AUTH": "true",
            "WRS_AUTH_RESOURCES": "manage",
            "WRS_AUTH_TOKEN": API_TOKEN,
            "WRS_TRUSTED_PROXIES": "127.0.0.1",
            "WRS_NAMESPACES": json.dumps(NAMESPACES),
            "WRS_PING_INTERVAL": f"{WAIT_SECONDS}s",
        }
        self.process = Process(self._stack, self._command, settings)
        self.process.logged("listening on")
        eventually(lambda: self._request("POST", "room:probe/messages", "ready?").ok, lambda: self.process.lines)

    def _request(self, method: str, path: str, body: str = "") -> requests.Response:
        return requests.request(method, f"http://127.0.0.1:{self.port}/channels/{path}", data=body, headers=BEARER, timeout=PATIENCE)

    def call(self, method: str, path: str, body: str = "") -> Any:
        """Bypasses the proxies."""
        response = self._request(method, path, body)
        assert response.ok, response.text
        return response.json()["data"]

    def await_count(self, channel: str, count: int, patience: float = PATIENCE) -> None:
        """Waits until a queue has this many waiting workers, or a room this many clients."""
        field = "waitingWorkers" if channel.startswith("jobs:") else "clients"
        eventually(lambda: self.call("GET", channel)[field] == count, lambda: f"{field} of {channel} is not {count}", patience)


class Proxy:
    """A running recipe, and clients that go through it."""

    def __init__(self, stack: contextlib.ExitStack, recipe: str, server: Any, folder: pathlib.Path, *others: Any) -> None:
        self._site = site = Site(stack, folder)
        self._host = "example.com" if recipe == "caddy-path" else "relay.example"
        prefix = "/relay" if recipe.endswith("-path") or recipe == "deploy-nginx" else ""
        self._url = f"{'https' if recipe in MANUAL else 'http'}://{self._host}:{site.port}{prefix}"
        variables = dict.fromkeys(["HOME", "XDG_DATA_HOME", "XDG_CONFIG_HOME"], str(folder))
        if recipe in MANUAL:
            configure, options = MANUAL[recipe]
            command = configure(site, server, **options, **({"others": others} if others else {}))
        elif recipe == "deploy-nginx":
            text = (ROOT / "deploy/nginx.conf").read_text().replace(":8080", f":{server.port}")
            command = nginx_command(site, text.replace("listen 80", f"listen 127.0.0.1:{site.port}"))
        elif recipe == "deploy-haproxy":
            command = ["haproxy", "-db", "-f", str(compose_haproxy(folder, site.port, [server, *others]))]
        else:
            command = ["haproxy", "-db", "-f", str(ROOT / "examples/relays/haproxy.cfg")]
            variables |= {"PORT": str(site.port)} | {"RELAY_1": server.port} | dict.fromkeys(["RELAY_2", "RELAY_3"], [server, *others][-1].port)
        self._process = Process(stack, [installed(command[0]), *command[1:]], variables)

    def curl(self, path: str, *options: str) -> list[str]:
        resolve = ["--resolve", f"{self._host}:{self._site.port}:127.0.0.1", "--noproxy", "*", "--cacert", self._site.ca]
        return ["curl", "-sSN", *resolve, "-H", f"Authorization: Bearer {API_TOKEN}", *options, self._url + path]

    def request(self, path: str, *options: str) -> tuple[int, str]:
        """Returns the status and the body. The status is 0 without a response."""
        done = subprocess.run(self.curl(path, "-w", "\n%{http_code}", *options), capture_output=True, text=True, timeout=PATIENCE, check=False)
        body, _, status = done.stdout.rpartition("\n")
        return int(status), body

    def await_ready(self) -> None:
        eventually(lambda: self.request("/readyz")[0] == 200, lambda: self._process.lines)

    def logs(self) -> str:
        return "".join([*self._process.lines, *(file.read_text() for file in self._site.folder.glob("*.log"))])

    def open_websocket(self, stack: contextlib.ExitStack, path: str) -> socket.socket:
        raw = stack.enter_context(socket.create_connection(("127.0.0.1", self._site.port), PATIENCE))
        context = sync_client_context(self._site.ca) if self._url.startswith("https") else None
        url = re.sub("^http", "ws", self._url) + path
        return stack.enter_context(connect(url, sock=raw, ssl=context, additional_headers=BEARER, open_timeout=PATIENCE, close_timeout=0)).socket

    def send_malformed_body(self) -> None:
        """Returns when the proxy has responded or closed the connection."""
        url = urllib.parse.urlsplit(self._url)
        with contextlib.ExitStack() as stack:
            client = stack.enter_context(socket.create_connection(("127.0.0.1", self._site.port), PATIENCE))
            if url.scheme == "https":
                client = stack.enter_context(ssl.create_default_context(cafile=self._site.ca).wrap_socket(client, server_hostname=self._host))
            client.sendall(f"POST {url.path}/messages HTTP/1.1\r\nHost: {url.netloc}\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n".encode())
            with contextlib.suppress(ConnectionError):
                client.recv(1)

    def handshake_status(self, path: str) -> int:
        try:
            with contextlib.ExitStack() as stack:
                self.open_websocket(stack, path)
        except InvalidStatus as refusal:
            return refusal.response.status_code
        return 101


Deployment = tuple[Server, dict[str, Proxy]]


@pytest.fixture(scope="module")
def deployment(binary: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    with contextlib.ExitStack() as stack:
        server = Server(stack, binary, tmp_path_factory.mktemp("data"))
        proxies = {recipe: Proxy(stack, recipe, server, tmp_path_factory.mktemp(recipe)) for recipe in RECIPES}
        for proxy in proxies.values():
            proxy.await_ready()
        yield server, proxies


@pytest.mark.parametrize("recipe", RECIPES)
def test_a_client_that_has_left_is_gone_and_takes_no_task(deployment: Deployment, stack: contextlib.ExitStack, recipe: str) -> None:
    server, proxies = deployment
    proxy, queue, room = proxies[recipe], f"jobs:left-{recipe}", f"room:left-{recipe}"
    server.call("PUT", queue)
    server.call("PUT", room)
    # With the second option, curl uses HTTP/2 if the proxy offers it.
    versions = ["--http1.1", "--http2"] if recipe in MANUAL else ["--http1.1"]
    calls = [(f"/channels/{queue}/{LEASE}", "-XPOST"), (f"/channels/{room}/events?heartbeat={WAIT_SECONDS}s",)]
    clients = [Process(stack, proxy.curl(*call, version)) for call in calls for version in versions]
    websockets = [proxy.open_websocket(stack, f"/channels/{channel}/connect") for channel in (queue, room)]
    for channel in (queue, room):
        server.await_count(channel, len(versions) + 1)

    for client in clients:
        client.stop()
    for websocket in websockets:
        websocket.shutdown(socket.SHUT_RDWR)
    for channel in (queue, room):
        server.await_count(channel, 0, LEAVE_SECONDS_MAX)
    server.call("POST", f"{queue}/messages", "task")
    assert [(task["data"], task["attempt"]) for task in server.call("POST", f"{queue}/{LEASE}")] == [("task", 1)]


@pytest.mark.parametrize("recipe", RECIPES)
def test_the_largest_body_passes(deployment: Deployment, tmp_path: pathlib.Path, recipe: str) -> None:
    body = json.dumps({"messages": [{"channels": ["room:large"], "data": "text"}]})
    (tmp_path / "body").write_text(body.ljust(BODY_BYTES_MAX))
    status, text = deployment[1][recipe].request("/messages", "--data-binary", f"@{tmp_path}/body", "-H", "Content-Type: application/json")
    assert status == 200, text


@pytest.mark.parametrize("recipe", RECIPES)
def test_a_malformed_request_does_not_remove_the_server(deployment: Deployment, recipe: str) -> None:
    proxy = deployment[1][recipe]
    proxy.send_malformed_body()
    assert proxy.request("/readyz")[0] == 200


@pytest.mark.parametrize("recipe", RECIPES)
@pytest.mark.parametrize("name", ["room:x%2F..%2Froom:probe", "room:x%2f%2e%2e%2froom:probe", "room:probe%2Fmessages%3F"])
def test_an_encoded_slash_reaches_no_other_channel(deployment: Deployment, recipe: str, name: str) -> None:
    assert deployment[1][recipe].request(f"/channels/{name}/messages")[0] in (400, 404)


@pytest.mark.parametrize("recipe", RECIPES)
@pytest.mark.parametrize("token", ["..", "%2E%2e", ".%2E", "../", "..?a=b", "7/../..", "..#", "7%2F..%2F.."])
def test_a_dot_segment_reaches_no_other_route(deployment: Deployment, recipe: str, token: str) -> None:
    server, proxies = deployment
    server.call("PUT", "room:kept")
    prefix = "/relay" if recipe.endswith("-path") or recipe == "deploy-nginx" else ""
    target = f"{prefix}/channels/room:kept/tokens/{token}"
    assert proxies[recipe].request("/", "--http1.1", "-XDELETE", "--request-target", target)[0] in (400, 404)
    server.call("GET", "room:kept")


def test_no_log_has_a_token(deployment: Deployment) -> None:
    server, proxies = deployment
    headers = ["-H", "Sec-WebSocket-Protocol: wrs.token.SECRET", "-H", "Referer: https://relay.example/?auth=SECRET"]

    def request_all() -> set[int]:
        return {proxy.request("/channels/room:logged?token=SECRET", *headers)[0] for proxy in proxies.values()}

    assert request_all() <= {401, 404}
    server.process.stop(signal.SIGKILL)
    statuses = request_all()
    server.start()
    assert statuses <= {502, 503}
    for proxy in proxies.values():
        proxy.await_ready()
    logs = {recipe: proxy.logs() for recipe, proxy in proxies.items()}
    assert [recipe for recipe, text in logs.items() if "SECRET" in text or API_TOKEN in text] == []
    assert all("/channels/room:logged" in logs[recipe] for recipe in ("nginx-root", "deploy-nginx", "caddy-root"))


@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGKILL], ids=["stop", "crash"])
def test_clients_continue_after_a_restart(deployment: Deployment, stack: contextlib.ExitStack, how: signal.Signals) -> None:
    server, proxies = deployment
    room, queue = f"room:{how.name}", f"jobs:{how.name}"
    server.call("POST", f"{room}/messages", "before")
    server.call("PUT", queue)
    readers = {recipe: Process(stack, proxy.curl(f"/channels/{room}/events?since=all")) for recipe, proxy in proxies.items()}
    workers = [Process(stack, proxy.curl(f"/channels/{queue}/{LEASE}", "-XPOST")) for proxy in proxies.values()]
    for reader in readers.values():
        reader.logged("data: before")
    server.await_count(queue, len(workers))

    server.process.stop(how)
    for client in [*readers.values(), *workers]:
        client.process.wait(LEAVE_SECONDS_MAX)
    # Every release of the clients retries after these statuses.
    statuses = {recipe: proxy.request(f"/channels/{queue}/leases", "-XPOST")[0] for recipe, proxy in proxies.items()}
    server.start()
    assert {recipe: status for recipe, status in statuses.items() if status not in (502, 503)} == {}

    server.call("POST", f"{room}/messages", "after")
    for recipe, proxy in proxies.items():
        proxy.await_ready()
        cursor = re.findall(r"^id: (\S+)", "".join(readers[recipe].lines), re.MULTILINE)[-1]
        reader = Process(stack, proxy.curl(f"/channels/{room}/events", "-H", f"Last-Event-ID: {cursor}"))
        reader.logged("data: after")
        assert "data: before\n" not in reader.lines, recipe
        assert proxy.request(f"/channels/{queue}/messages", "-d", recipe)[0] == 200, recipe
        _, body = proxy.request(f"/channels/{queue}/{LEASE}", "-XPOST")
        assert [(task["data"], task["attempt"]) for task in json.loads(body)["data"]] == [(recipe, 1)]


def join_crowd(stack: contextlib.ExitStack, relay: shared_relays.Relay) -> None:
    request = f"GET /channels/room:crowd/stream HTTP/1.1\r\nHost: {relay.address}\r\nAuthorization: Bearer {API_TOKEN}\r\n\r\n"
    for _ in range(CROWD):
        client = stack.enter_context(socket.create_connection(("127.0.0.1", int(relay.address.split(":")[1])), PATIENCE))
        client.sendall(request.encode())
        assert client.recv(4096).startswith(b"HTTP/1.1 200")


# The manual's nginx has a single server.
@pytest.mark.parametrize("section", ["Caddy", "HAProxy", "Traefik"])
def test_new_clients_connect_while_one_of_two_nodes_stops(
    binary: str, stack: contextlib.ExitStack, tmp_path_factory: pytest.TempPathFactory, section: str
) -> None:
    settings = {"WRS_AUTH_TOKEN": API_TOKEN, "WRS_TRUSTED_PROXIES": "127.0.0.1", "WRS_SHARDS": "1"}
    for key, value in tomllib.loads("".join(examples("../deploy/proxies.md", "toml", section))).items():
        settings[f"WRS_{key.upper().replace('-', '_')}"] = value
    redis = Broker(stack, "redis")
    stopping, other = (shared_relays.Relay(stack, binary, redis.url, **settings) for _ in range(2))
    first, second = (SimpleNamespace(port=relay.address.split(":")[1]) for relay in (stopping, other))
    proxies = {recipe: Proxy(stack, recipe, first, tmp_path_factory.mktemp(recipe), second) for recipe in RECIPES if section.lower() in recipe}
    for proxy in proxies.values():
        proxy.await_ready()
    join_crowd(stack, stopping)

    def connect_until_stopped(proxy: Proxy) -> collections.Counter[int]:
        """Continues for a second after the exit, when the node refuses connections and a health check may not have noticed."""
        statuses: collections.Counter[int] = collections.Counter()
        while time.monotonic() < end:
            statuses[proxy.handshake_status("/channels/room:new/connect")] += 1
            time.sleep(0.02)
        return statuses

    end = time.monotonic() + PATIENCE
    with ThreadPoolExecutor(len(proxies)) as pool:
        results = {recipe: pool.submit(connect_until_stopped, proxy) for recipe, proxy in proxies.items()}
        stopping.stop(signal.SIGTERM)
        end = time.monotonic() + 1
    statuses = {recipe: result.result() for recipe, result in results.items()}
    assert {recipe: set(counts) for recipe, counts in statuses.items()} == {recipe: {101} for recipe in proxies}, statuses
