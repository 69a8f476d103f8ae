"""The package's connections, against servers that behave as load balancers may."""

import asyncio
import contextlib
import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import trustme
from support import (
    PATIENCE,
    Process,
    set_timeout,
)
from wrs_client import AsyncRelay, Relay, RelayError
from wrs_client._http import Http
from wrs_client._io import NetworkError, Request, Response
from wrs_client._upload_rate import UploadRate

OK = b"HTTP/1.1 200 OK\r\n"
READ_BYTES = 64 * 1024
Connect = Callable[..., Callable[..., Any]]


def sized(body: bytes, head: bytes = OK) -> bytes:
    return head + b"Content-Length: %d\r\n\r\n" % len(body) + body


class Peer:
    """A server that the test operates by hand, while the client runs in `threads`."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self._stack = stack
        self.threads = stack.enter_context(ThreadPoolExecutor())
        self._listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self._listener.settimeout(PATIENCE)
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.url = f"http://{self.address}"

    def accept(self) -> socket.socket:
        connection = self._stack.enter_context(self._listener.accept()[0])
        connection.settimeout(PATIENCE)
        return connection


def respond(connection: socket.socket, response: bytes) -> bytes:
    """Returns the start of the request."""
    request = connection.recv(READ_BYTES)
    connection.sendall(response)
    return request


@pytest.fixture
def peer(stack: contextlib.ExitStack) -> Peer:
    return Peer(stack)


@pytest.fixture(params=["blocking", "asyncio"])
def connect(request: pytest.FixtureRequest) -> Iterator[Connect]:
    """Returns the `request` of a new client that does not retry. Its event loop stands still between calls."""

    def create(*arguments: str) -> Callable[..., Any]:
        if request.param == "blocking":
            return stack.enter_context(Relay(*arguments, retry_for=0)).request
        relay, loop = (
            AsyncRelay(*arguments, retry_for=0),
            stack.enter_context(contextlib.closing(asyncio.new_event_loop())),
        )
        stack.callback(lambda: loop.run_until_complete(relay.close()))
        return lambda *call: loop.run_until_complete(relay.request(*call))

    with contextlib.ExitStack() as stack:
        yield create


@pytest.mark.parametrize("end", ["closed", "unrequested response", "expired"])
def test_a_connection_is_reused_until_it_is_stale(
    peer: Peer, connect: Connect, end: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for library in ("urllib3", "aiohttp"):
        monkeypatch.setattr(f"wrs_client._transport_{library}.IDLE_SECONDS_MAX", PATIENCE)
    request, text = connect(peer.url), "x" * 3 * READ_BYTES
    calls = peer.threads.submit(lambda: [request("POST", "/"), request("POST", "/")])
    connection = peer.accept()
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    respond(connection, sized(f'"{text}"'.encode()))
    respond(connection, sized(b"2"))
    assert calls.result(PATIENCE) == [text, 2]
    if end == "closed":
        connection.close()
    elif end == "expired":
        monkeypatch.setattr("wrs_client._transport_urllib3.IDLE_SECONDS_MAX", -1)
        monkeypatch.setattr("aiohttp.connector.monotonic", lambda: time.monotonic() + PATIENCE + 1)
    else:
        connection.sendall(sized(b"", b"HTTP/1.1 408 Request Timeout\r\n"))
    call = peer.threads.submit(request, "POST", "/")
    respond(peer.accept(), sized(b"3"))
    assert call.result(PATIENCE) == 3


def test_a_silent_server_gives_an_uncertain_error_and_loses_its_connection(
    peer: Peer, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_timeout(monkeypatch, 0.05)
    with pytest.raises(RelayError, match="Timeout") as raised:
        connect(peer.url)("POST", "/")
    assert raised.value.is_uncertain
    with peer.accept().makefile("rb") as received:
        assert received.read().startswith(b"POST / ")


@pytest.fixture
def short_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Requests time out after 0.2 seconds and the time for their upload. Connecting may take longer."""
    build = Http._request

    def replace(*arguments: Any) -> Request:
        request = build(*arguments[:-1], 0.2)
        request.connect_seconds = PATIENCE
        return request

    monkeypatch.setattr(Http, "_request", replace)


@pytest.mark.usefixtures("short_timeout")
@pytest.mark.parametrize("size", [500_000, 16_000_000], ids=["buffered by the kernel", "blocking the write"])
def test_an_upload_gets_more_time_than_a_small_request(peer: Peer, connect: Connect, size: int) -> None:
    request = connect(peer.url)
    call = peer.threads.submit(request, "POST", "/", "x" * size)
    connection = peer.accept()
    time.sleep(0.4)
    while not connection.recv(READ_BYTES).endswith(b'"'):
        assert not call.done(), call.exception()
    connection.sendall(sized(b"1"))
    assert call.result(PATIENCE) == 1
    with pytest.raises(RelayError, match="Timeout"):
        request("POST", "/", "x" * 200)


def test_the_time_for_an_upload_grows_after_timeouts_and_shrinks_after_a_quick_success() -> None:
    rate, size, allowed = UploadRate(), 1024 * 1024, []
    for _ in range(4):
        allowed.append(rate.seconds_for(size))
        # Concurrent requests that fail together count once.
        rate.on_timeout(size, allowed[-1])
        rate.on_timeout(size, allowed[-1])
    assert allowed == [32, 128, 512, 512]
    rate.on_response(size, 400)
    rate.on_response(100, 0.001)
    assert rate.seconds_for(size) == 512
    rate.on_response(size, 1)
    assert rate.seconds_for(size) == 32


@pytest.mark.parametrize(("health", "expected"), [(200, [47, 143]), (502, [47, 47]), (None, [47, 47])])
def test_an_upload_that_has_timed_out_gets_more_time_only_if_its_node_responds(
    health: int | None, expected: list[int]
) -> None:
    timeouts = []

    class Network:
        async def send(self, build: Callable[[], Request]) -> Response:
            request = build()
            if request.target != "/healthz":
                timeouts.append(round(request.silent_seconds))
            elif health:
                return Response(health, {}, b"")
            raise NetworkError("timeout", "Timeout")

    http = Http(Network(), ["http://a"], None, 0)
    for _ in expected:
        with pytest.raises(RelayError, match="Timeout"):
            asyncio.run(http.send("PUT", "/", "x" * 1024 * 1024))
    assert timeouts == expected


def test_a_cancelled_request_leaves_no_response_for_the_next_one(peer: Peer) -> None:
    async def main() -> None:
        async with AsyncRelay(peer.url, retry_for=0) as relay:
            first = asyncio.create_task(relay.request("GET", "/"))
            await asyncio.to_thread(lambda: respond(peer.accept(), b""))
            first.cancel()
            await asyncio.wait([first])
            threading.Thread(target=lambda: respond(peer.accept(), sized(b"2"))).start()
            assert await relay.request("GET", "/") == 2

    asyncio.run(main())


@pytest.mark.parametrize(
    ("url", "path", "wanted"),
    [
        ("http://{}/wrs/", "/a?b=c", "GET /wrs/a?b=c HTTP/1.1\r\nHost: {}\r\n"),
        ("http://{}", "/zoë b", "GET /zo%C3%AB%20b HTTP/1.1\r\n"),
        ("http://ada:secret@{}", "/", "Authorization: Basic YWRhOnNlY3JldA==\r\n"),
    ],
)
def test_all_parts_of_a_url_reach_the_server(peer: Peer, connect: Connect, url: str, path: str, wanted: str) -> None:
    call = peer.threads.submit(connect(url.format(peer.address)), "GET", path)
    request = respond(peer.accept(), sized(b"1")).decode()
    assert (call.result(PATIENCE), wanted.format(peer.address) in request) == (1, True), request


def test_a_token_with_a_line_break_is_not_sent(peer: Peer, connect: Connect) -> None:
    with pytest.raises(ValueError, match="^The token can have only printable ASCII characters.$"):
        connect(peer.url, "first line\r\nsecond line")("GET", "/")


def test_a_body_that_is_too_large_gets_the_error_of_the_server(wrs: Any, connect: Connect) -> None:
    request = connect(wrs.url, wrs.api_token)
    with pytest.raises(RelayError) as raised:
        request("POST", "/channels", "x" * 8_000_000)
    assert (raised.value.status, request("GET", "/channels")["data"]) == (413, [])


@pytest.fixture
def tls_url(binary, stack, tmp_path):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    issued = authority.issue_cert("127.0.0.1")
    issued.private_key_pem.write_to_path(tmp_path / "key.pem")
    issued.cert_chain_pems[0].write_to_path(tmp_path / "cert.pem")
    settings = {
        "WRS_SSL": "true",
        "WRS_SSL_CERT_PATH": str(tmp_path / "cert.pem"),
        "WRS_SSL_KEY_PATH": str(tmp_path / "key.pem"),
    }
    return Process(stack, [binary, "--port-api", "0", "--port-node", "0"], settings).logged(
        r"listening on (https://127\.0\.0\.1:\d+)"
    )[1]


def test_tls_needs_a_trusted_certificate(tls_url, connect, monkeypatch, tmp_path):
    with pytest.raises(RelayError, match="CERTIFICATE_VERIFY_FAILED") as raised:
        connect(tls_url)("GET", "/channels")
    assert raised.value.code == "unreachable"
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    request = connect(tls_url)
    assert ("paths" in request("GET", "/openapi.json"), request("GET", "/channels")["data"]) == (True, [])


def test_the_connections_of_a_burst_are_closed_when_they_stay_idle(peer, monkeypatch):
    with Relay(peer.url, retry_for=0) as relay:
        calls = [peer.threads.submit(relay.request, "GET", "/") for _ in range(2)]
        connections = [peer.accept() for _ in calls]
        for connection in connections:
            respond(connection, sized(b"1"))
        assert [call.result(PATIENCE) for call in calls] == [1, 1]
        monkeypatch.setattr("wrs_client._transport_urllib3.IDLE_SECONDS_MAX", -1)
        call = peer.threads.submit(relay.request, "GET", "/")
        respond(peer.accept(), sized(b"1"))
        assert call.result(PATIENCE) == 1
        assert [connection.recv(1) for connection in connections] == [b"", b""]
