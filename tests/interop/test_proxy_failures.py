"""Clients that leave, a server that restarts, large bodies and logs, behind every proxy configuration of the manual, deploy/ and examples/.

All proxies run at once in front of one server, so that the tests wait for their starts and health checks only once.
"""

import contextlib
import json
import pathlib
import re
import signal
import socket
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest
import requests
from gateways import API_TOKEN, BEARER
from processes import PATIENCE, ROOT, Process, eventually, installed, reserve_port
from test_deploy import compose_haproxy
from test_docs import PROXIES, Site, nginx_command
from tls_client import sync_client_context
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

    def __init__(self, stack: contextlib.ExitStack, recipe: str, server: Server, folder: pathlib.Path) -> None:
        self._site = site = Site(stack, folder)
        self._host = "example.com" if recipe == "caddy-path" else "relay.example"
        prefix = "/relay" if recipe.endswith("-path") or recipe == "deploy-nginx" else ""
        self._url = f"{'https' if recipe in MANUAL else 'http'}://{self._host}:{site.port}{prefix}"
        variables = dict.fromkeys(["HOME", "XDG_DATA_HOME", "XDG_CONFIG_HOME"], str(folder))
        if recipe in MANUAL:
            configure, options = MANUAL[recipe]
            command = configure(site, server, **options)
        elif recipe == "deploy-nginx":
            text = (ROOT / "deploy/nginx.conf").read_text().replace(":8080", f":{server.port}")
            command = nginx_command(site, text.replace("listen 80", f"listen 127.0.0.1:{site.port}"))
        elif recipe == "deploy-haproxy":
            command = ["haproxy", "-db", "-f", str(compose_haproxy(folder, site.port, [server]))]
        else:
            command = ["haproxy", "-db", "-f", str(ROOT / "examples/relays/haproxy.cfg")]
            variables |= {"PORT": str(site.port)} | dict.fromkeys(["RELAY_1", "RELAY_2", "RELAY_3"], server.port)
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
        return stack.enter_context(connect(url, sock=raw, ssl=context, additional_headers=BEARER, open_timeout=PATIENCE)).socket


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
