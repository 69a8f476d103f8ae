"""`json://` listeners with nc and openssl, and tunnels with Redis and plain sockets."""

import hashlib
import json
import os
import socket
import struct
import subprocess
import threading
import time
from contextlib import ExitStack
from types import SimpleNamespace

import pytest
from gateways import API_TOKEN, Node, user_token
from processes import PATIENCE, Broker, eventually, installed
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.sync.client import connect

OPERATIONS = [
    {"op": "token", "token": user_token()},
    {"op": "subscribe", "channel": "room:tcp", "echo": False},
    {"op": "publish", "id": 1, "channel": "room:tcp", "data": "héllo"},
]
SCRIPT = "".join(json.dumps(operation, ensure_ascii=False) + "\n" for operation in OPERATIONS).encode()


def summary(lines):
    return sorted(event.get("event", event.get("data")) for event in map(json.loads, lines))


def exchange(node, *parts):
    """The lines that a `json://` port sends until it closes."""
    with socket.create_connection(("127.0.0.1", node.port("json")), PATIENCE) as client:
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for part in parts:
            client.sendall(part)
        client.shutdown(socket.SHUT_WR)
        return client.makefile("rb").readlines()


def test_nc_gets_all_responses_before_the_close(node):
    command = [installed("nc"), "-N", "127.0.0.1", str(node.port("json"))]
    lines = subprocess.run(command, input=SCRIPT, capture_output=True, timeout=PATIENCE, check=True).stdout.splitlines()
    assert summary(lines) == ["close", "hello", "ok", "open"]
    assert json.loads(lines[-1])["code"] == 1000
    assert summary(exchange(node, *(bytes([byte]) for byte in SCRIPT))) == summary(lines)
    history = node.request("GET", "/channels/room:tcp/messages?since=all").json()["data"]
    assert [message["data"] for message in history] == ["héllo"] * 2


def test_bad_input_gets_a_reason(node):
    def last(*parts):
        return json.loads(exchange(node, *parts)[-1])

    assert json.loads(exchange(node, b"nonsense\n")[1])["code"] == "malformed"
    assert last(b"POST / HTTP/1.1\r\n\r\n", SCRIPT) == {"event": "close", "code": 1002, "reason": "this port does not speak HTTP or TLS"}
    assert last(SCRIPT[:-5])["reason"] == "the input ends inside a message"
    assert last(b"x" * (8 << 20))["code"] == 1009


def test_openssl_connects_with_tls(each_binary, stack, tls_settings, tmp_path):
    node = Node(stack, each_binary, WRS_LISTEN="json://127.0.0.1:0?tls=true", **tls_settings)
    command = ["openssl", "s_client", "-quiet", "-verify_return_error", "-CAfile", tmp_path / "ca.pem", f"127.0.0.1:{node.port('json')}"]
    client = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL))
    stack.callback(client.kill)
    client.stdin.write(SCRIPT)
    client.stdin.flush()
    assert summary(client.stdout.readline() for _ in range(3)) == ["hello", "ok", "open"]


@pytest.fixture(scope="module")
def tunnels(each_binary):
    """A node with tunnels to Redis, to a socket of the test, and to a port that refuses connections."""
    with ExitStack() as stack:
        redis, target = Broker(stack, "redis"), stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        target.settimeout(PATIENCE)
        closed = stack.enter_context(socket.socket())
        closed.bind(("127.0.0.1", 0))
        ports = {"cache": redis.port, "own": target.getsockname()[1], "closed": closed.getsockname()[1]}
        node = Node(stack, each_binary, WRS_TUNNELS=" ".join(f"{name}=127.0.0.1:{port}" for name, port in ports.items()))
        yield SimpleNamespace(node=node, target=target, closed_port=ports["closed"])
        eventually(lambda: not node.request("GET", "/connections").json()["data"], lambda: node.lines)


def open_tunnel(stack, tunnels, query=""):
    client = stack.enter_context(tunnels.node.websocket(f"/tunnels/own{query}", compression=None, ping_interval=None))
    target = stack.enter_context(tunnels.target.accept()[0])
    target.settimeout(PATIENCE)
    return client, target


def close_code(client):
    with pytest.raises(ConnectionClosed) as closed:
        client.recv(PATIENCE)
    return closed.value.rcvd.code


@pytest.mark.parametrize("subprotocols", [None, ["binary"]])
def test_redis_gets_a_command_that_is_split_over_two_frames(tunnels, subprotocols):
    with tunnels.node.websocket("/tunnels/cache", subprotocols=subprotocols) as client:
        assert client.subprotocol == (subprotocols and "binary")
        client.send("PI")
        client.send(b"NG\r\n")
        assert client.recv(PATIENCE) == b"+PONG\r\n"


def test_a_client_needs_both_rights_and_a_listed_name(tunnels):
    def status(name, query):
        try:
            with connect(f"{tunnels.node.ws}/tunnels/{name}?{query}", open_timeout=PATIENCE):
                pass
        except InvalidStatus as refused:
            assert str(tunnels.closed_port).encode() not in refused.response.body
            return refused.response.status_code
        return 101

    both, one = user_token(receive=["tunnel:cache"], send=["tunnel:cache"]), user_token(receive=["tunnel:cache"])
    assert [status("cache", f"token={token}") for token in [both, one, "", "wrong"]] == [101, 403, 401, 401]
    assert [status(name, f"token={both}") for name in ["closed", "unknown"]] == [403, 403]
    assert [status(name, f"auth={API_TOKEN}") for name in ["closed", "unknown", "127.0.0.1:1"]] == [502, 404, 404]
    tunnels.node.logged("tunnel-failed.*closed: ")


def test_100_megabytes_pass_each_way_although_the_reader_stalls(tunnels, stack):
    client, target = open_tunnel(stack, tunnels)
    block, blocks = os.urandom(500_000), 200

    def transfer(write, read):
        sent, received, progress = hashlib.sha256(), hashlib.sha256(), [0]

        def produce():
            for number in range(blocks):
                sent.update(data := struct.pack("I", number) + block)
                write(data)
                progress[0] += 1

        writer = threading.Thread(target=produce)
        writer.start()
        before = -1
        while before != progress[0]:
            before = progress[0]
            time.sleep(0.3)
        assert before < blocks // 2, "the writer is not slowed down"
        left = blocks * (4 + len(block))
        while left:
            received.update(data := read())
            left -= len(data)
            assert data
        writer.join()
        assert received.digest() == sent.digest()

    transfer(client.send, lambda: target.recv(1 << 20))
    transfer(target.sendall, lambda: client.recv(PATIENCE))


def test_the_close_code_says_how_the_target_ended(tunnels, stack):
    client, target = open_tunnel(stack, tunnels, "?text=true")
    target.sendall("aé".encode()[:2])
    assert client.recv(PATIENCE) == "a"
    target.sendall("é".encode()[1:])
    target.close()
    assert (client.recv(PATIENCE), close_code(client)) == ("é", 1000)

    client, target = open_tunnel(stack, tunnels, "?text=true")
    target.sendall(b"\xff")
    assert (close_code(client), target.recv(1)) == (1007, b"")

    client, target = open_tunnel(stack, tunnels)
    target.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    target.close()
    assert close_code(client) == 1011

    client, target = open_tunnel(stack, tunnels)
    client.send(b"last")
    client.close()
    assert target.makefile("rb").read() == b"last"


def test_a_tunnel_ends_with_its_user(tunnels):
    token = user_token("mallory", receive=["tunnel:*"], send=["tunnel:*"])
    with connect(f"{tunnels.node.ws}/tunnels/cache?token={token}", open_timeout=PATIENCE) as client:
        listed = tunnels.node.request("GET", "/connections?user=mallory").json()["data"]
        assert [(row["transport"], row["channels"]) for row in listed] == [("tunnel", ["tunnel:cache"])]
        assert tunnels.node.request("POST", "/revocations", json={"user": "mallory"}).ok
        assert close_code(client) == 4401
