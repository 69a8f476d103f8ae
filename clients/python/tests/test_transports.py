"""What the HTTP libraries must not add or hide: retries, redirects, cookies, secrets, and whether a request was sent."""

import asyncio
import contextlib
import os
import socket
import ssl
import struct
import traceback
from pathlib import Path
from typing import Any

import pytest
import trustme
from support import PATIENCE, both_clients, script, set_timeout
from test_http import OK, READ_BYTES, Connect, Peer, connect, peer, respond, sized  # noqa: F401
from wrs_client import AsyncRelay, Relay, RelayError
from wrs_client._connections import Address

# ruff: noqa: F811

CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n"
PROXY_AUTHORIZATION = b"Proxy-Authorization: Basic YWRhOnNlY3JldA==\r\n"


def chunk(data: bytes) -> bytes:
    return b"%x\r\n%b\r\n" % (len(data), data)


@pytest.fixture(autouse=True)
def without_proxies(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)


@pytest.fixture
def server_tls(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> ssl.SSLContext:
    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue_cert("127.0.0.1", "relay.invalid").configure_cert(context)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    return context


@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE", "POST"])
@pytest.mark.parametrize("fault", ["close", "reset", "truncate", "garbage"])
def test_a_failure_on_a_kept_connection_is_uncertain_and_not_repeated(
    peer: Peer, connect: Connect, method: str, fault: str
) -> None:
    request = connect(peer.url, "secret")
    calls = peer.threads.submit(lambda: [request("GET", "/"), request(method, "/tokens/secret")])
    connection = peer.accept()
    respond(connection, sized(b"1"))
    respond(connection, {"truncate": sized(b"12")[:-1], "garbage": b"SSH-2.0\r\n\r\n"}.get(fault, b""))
    if fault == "reset":
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.close()
    # A repeated request would get no response, and wait longer than this.
    error = calls.exception(10)
    assert isinstance(error, RelayError) and (error.code, error.is_uncertain) == ("no-response", True)
    assert "secret" not in "".join(traceback.format_exception(error.with_traceback(None)))


@pytest.mark.parametrize("fault", ["close", "stall"])
def test_a_failed_handshake_has_sent_nothing(
    peer: Peer, connect: Connect, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    monkeypatch.setattr("wrs_client._http.CONNECT_SECONDS", 0.2 if fault == "stall" else PATIENCE)
    call = peer.threads.submit(connect(f"https://{peer.address}"), "POST", "/")
    if fault == "close":
        peer.accept().close()
    error = call.exception(PATIENCE)
    assert isinstance(error, RelayError) and (error.code, error.is_uncertain) == ("unreachable", False)


def test_a_tls_error_after_the_request_is_uncertain(peer: Peer, connect: Connect, server_tls: ssl.SSLContext) -> None:
    call = peer.threads.submit(connect(f"https://{peer.address}"), "POST", "/")
    with server_tls.wrap_socket(peer.accept(), server_side=True) as connection:
        connection.recv(READ_BYTES)
        os.write(connection.fileno(), b"This is no TLS record.")
        error = call.exception(PATIENCE)
    assert isinstance(error, RelayError) and error.is_uncertain


def test_an_upload_that_stalls_times_out_and_is_not_continued(
    peer: Peer, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    size = 32_000_000
    monkeypatch.setattr("support.PATIENCE", 1)
    set_timeout(monkeypatch, 0.1)
    request = connect(peer.url)
    with pytest.raises(RelayError, match="Timeout") as raised:
        request("POST", "/", "x" * size)
    with peer.accept().makefile("rb") as received:
        assert raised.value.is_uncertain and len(received.read()) < size


def test_no_redirect_cookie_or_netrc_is_used(
    peer: Peer, connect: Connect, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "netrc").write_text("default login ada password secret")
    monkeypatch.setenv("NETRC", str(tmp_path / "netrc"))
    request = connect(peer.url.replace("127.0.0.1", "localhost"))
    call = peer.threads.submit(request, "GET", "/")
    connection = peer.accept()
    respond(connection, sized(b"", b"HTTP/1.1 307 Moved\r\nSet-Cookie: a=b\r\nLocation: /b?%b\r\n" % (b"x" * 10_000)))
    assert str(call.exception(PATIENCE)).endswith("It redirects to /b")
    call = peer.threads.submit(request, "POST", "/")
    head = respond(connection, sized(b"1")).lower()
    assert (call.result(PATIENCE), [b for b in (b"cookie", b"authorization", b"content-type") if b in head]) == (1, [])


def test_a_proxy_gets_its_credentials(peer: Peer, connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HTTP_PROXY", f"ada:secret@{peer.address}")
    call = peer.threads.submit(connect("http://relay.invalid:81/wrs"), "GET", "/a?b")
    head = respond(peer.accept(), sized(b"1"))
    assert head.startswith(b"GET http://relay.invalid:81/wrs/a?b HTTP/1.1\r\nHost: relay.invalid:81\r\n")
    assert (call.result(PATIENCE), head.count(PROXY_AUTHORIZATION)) == (1, 1)


def test_a_tunnel_keeps_the_token_from_the_proxy_and_its_credentials_from_the_node(
    peer: Peer, connect: Connect, monkeypatch: pytest.MonkeyPatch, server_tls: ssl.SSLContext
) -> None:
    monkeypatch.setenv("HTTPS_PROXY", f"http://ada:secret@{peer.address}")
    request = connect("https://relay.invalid", "token")
    call = peer.threads.submit(request, "POST", "/a")
    respond(peer.accept(), sized(b"", b"HTTP/1.1 403 Forbidden\r\n"))
    error = call.exception(PATIENCE)
    assert isinstance(error, RelayError) and (error.code, "secret" in str(error)) == ("unreachable", False)

    call = peer.threads.submit(request, "POST", "/a")
    connection = peer.accept()
    outer = respond(connection, OK + b"\r\n")
    with server_tls.wrap_socket(connection, server_side=True) as tunnel:
        inner = respond(tunnel, sized(b"1"))
        assert call.result(PATIENCE) == 1
    assert outer.startswith(b"CONNECT relay.invalid:443 ") and inner.startswith(b"POST /a ")
    assert [(PROXY_AUTHORIZATION in head, b"Bearer" in head) for head in (outer, inner)] == [(1, 0), (0, 1)]


@pytest.mark.parametrize(
    ("no_proxy", "url", "is_direct"),
    [
        ("", "http://a.example.", False),
        ("b, *", "http://a.example", True),
        ("EXAMPLE", "http://a.example", True),
        ("ample", "http://a.example", False),
        (".example", "http://a.example", True),
        (".a.example", "http://a.example", False),
        ("a.example:81", "http://a.example:81", True),
        ("a.example:81", "http://a.example:82", False),
        ("http://a.example", "http://a.example", True),
        ("https://a.example", "http://a.example", False),
        ("fd00::/8,fd00::5", "http://[fd00::5]:81", True),
        ("[fd00::5]:81", "http://[fd00::5]:81", True),
    ],
)
def test_no_proxy_names_hosts(monkeypatch: pytest.MonkeyPatch, no_proxy: str, url: str, is_direct: bool) -> None:
    monkeypatch.setenv("ALL_PROXY", "http://proxy.invalid")
    monkeypatch.setenv("NO_PROXY", no_proxy)
    assert (Address(url).proxy is None) == is_direct


def test_a_socks_proxy_is_refused_and_not_bypassed(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ALL_PROXY", "socks5://ada:secret@127.0.0.1:1")
    with pytest.raises(ValueError, match="socks5://127.0.0.1:1 is not an HTTP proxy"):
        connect("http://relay.invalid")("GET", "/")


def test_a_slow_reader_gets_the_messages_from_before_a_truncation(peer: Peer) -> None:
    async def main() -> None:
        async with AsyncRelay(peer.url) as relay:
            events = relay.follow("room:a")
            opening = asyncio.create_task(events.__aenter__())
            connection = await asyncio.to_thread(peer.accept)
            await asyncio.to_thread(respond, connection, CHUNKED + chunk(b'{"event":"open"}\n{"type":"text",'))
            await opening
            connection.sendall(chunk('"data":"a\u2028b"}\n'.encode()))
            connection.close()
            await asyncio.sleep(0.05)
            assert (await asyncio.wait_for(anext(events), PATIENCE)).data == "a\u2028b"
            await events.aclose()

    asyncio.run(main())


def test_a_request_in_flight_outlives_the_close_of_its_client(peer: Peer) -> None:
    async def main() -> None:
        relay = AsyncRelay(peer.url, retry_for=0)
        call = asyncio.create_task(relay.request("POST", "/"))
        connection = await asyncio.to_thread(peer.accept)
        await asyncio.to_thread(connection.recv, READ_BYTES)
        await relay.close()
        connection.sendall(sized(b"1"))
        assert (await call, await asyncio.to_thread(connection.recv, 1)) == (1, b"")

    asyncio.run(main())


def test_a_client_that_is_never_closed_logs_nothing(wrs: Any, stack: contextlib.ExitStack) -> None:
    code = """
import gc
async def drop():
    await AsyncRelay(URL, API).publish("room:a", 1)
    gc.collect()
    await asyncio.sleep(0.01)
asyncio.run(drop())
relay, closed, running = AsyncRelay(URL, API), asyncio.new_event_loop(), asyncio.new_event_loop()
closed.run_until_complete(relay.publish("room:a", 2))
closed.close()
running.run_until_complete(relay.publish("room:a", 3))
gc.collect()
"""
    program = script(stack, wrs, code)
    assert (program.ended(), program.lines) == (0, [])


def test_a_client_works_in_an_atexit_function(wrs: Any, stack: contextlib.ExitStack) -> None:
    code = """
import atexit
atexit.register(lambda: print(publish().clients, loop.run_until_complete(relay.close())))
relay, loop = AsyncRelay(URL, API), asyncio.new_event_loop()
publish = lambda: loop.run_until_complete(relay.publish("room:a", 1))
publish()
"""
    program = script(stack, wrs, code)
    assert (program.ended(), program.lines) == (0, ["0 None\n"])


@both_clients
def test_the_first_request_imports_nothing(wrs: Any, stack: contextlib.ExitStack, kind: type) -> None:
    """A child that is forked during another thread's import waits forever for that module."""
    call = 'relay.publish("room:a", 1)' if kind is Relay else 'asyncio.run(relay.publish("room:a", 1))'
    code = f"""
print("urllib3" in sys.modules, "aiohttp" in sys.modules)
asyncio.run(asyncio.sleep(0))
relay = {kind.__name__}(URL.replace("127.0.0.1", "localhost"), API)
before = set(sys.modules)
{call}
print("aiohttp" in sys.modules, set(sys.modules) - before)
"""
    program = script(stack, wrs, code)
    assert (program.ended(), program.lines) == (0, ["False False\n", f"{kind is AsyncRelay} set()\n"])


def test_a_fork_waits_for_the_import_in_a_constructor(wrs: Any, stack: contextlib.ExitStack) -> None:
    code = f"""
first = threading.Thread(target=Relay, args=[URL, API])
first.start()
while "urllib3" not in sys.modules:
    time.sleep(0.001)
if not os.fork():
    signal.alarm({PATIENCE // 2})
    Relay(URL, API).publish("room:a", "child")
    os._exit(0)
sys.exit(os.wait()[1] != 0)
"""
    program = script(stack, wrs, code)
    assert program.ended() == 0, program.lines


def test_a_missing_file_of_authorities_is_no_failure_of_the_network(
    peer: Peer, connect: Connect, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "missing.pem"))
    with pytest.raises(FileNotFoundError):
        connect(f"https://{peer.address}")("POST", "/")


def test_early_hints_are_not_taken_for_a_refusal(peer: Peer, connect: Connect) -> None:
    call = peer.threads.submit(connect(peer.url), "POST", "/")
    respond(peer.accept(), b"HTTP/1.1 103 Early Hints\r\n\r\n" + sized(b"1"))
    error = call.exception(PATIENCE)
    assert error is None or (isinstance(error, RelayError) and error.is_uncertain)
