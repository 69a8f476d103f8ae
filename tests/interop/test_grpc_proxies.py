"""gRPC behind the real nginx, Caddy, HAProxy and Traefik, configured from the manual."""

import queue
import socket
import subprocess
from types import SimpleNamespace

import grpc
import pytest
from gateways import API_TOKEN, BEARER, METADATA, Node, generate_stubs
from grpc_health.v1 import health_pb2, health_pb2_grpc
from processes import PATIENCE, Process, eventually, installed
from test_docs import PROXIES, Site, haproxy, traefik
from test_grpc import CALL, Code, failure, messages, notice
from tls_client import sync_client_context
from websockets.sync.client import connect

HOST = "relay.example"


@pytest.mark.parametrize("proxy", PROXIES)
def test_every_kind_of_call_and_a_websocket_share_one_port(each_binary, stack, tmp_path, proxy):
    node, site = Node(stack, each_binary, WRS_TRUSTED_PROXIES="127.0.0.1"), Site(stack, tmp_path)
    pb, services = generate_stubs(node, tmp_path)
    program, *arguments = proxy(site, SimpleNamespace(port=node.address.split(":")[1]), below=0, grpc=True)
    home = dict.fromkeys(["HOME", "XDG_DATA_HOME", "XDG_CONFIG_HOME"], str(tmp_path))
    process = Process(stack, [installed(program), *arguments], home)

    def curl(path, *more):
        resolve = ["--resolve", f"{HOST}:{site.port}:127.0.0.1", "--cacert", site.ca]
        command = ["curl", "-sf", *resolve, *more, f"https://{HOST}:{site.port}{path}"]
        return subprocess.run(command, capture_output=True, timeout=PATIENCE, check=False).stdout

    eventually(lambda: curl("/readyz"), lambda: process.lines)
    credentials = grpc.ssl_channel_credentials((tmp_path / "ca.pem").read_bytes())
    options = [("grpc.ssl_target_name_override", HOST)]
    channel = stack.enter_context(grpc.secure_channel(f"127.0.0.1:{site.port}", credentials, options))
    relay = services.RelayStub(channel)
    health = health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest(), timeout=PATIENCE)
    assert health.status == health_pb2.HealthCheckResponse.SERVING

    events = relay.Subscribe(pb.Subscription(channels=["room:1"]), **CALL)
    notice(events, "open")
    assert relay.Publish(pb.Message(channel="room:1", text="unary"), **CALL).clients == 1
    assert next(messages(events)).text == "unary"
    # An error is a single HEADERS frame, which a proxy can split in a race.
    for _ in range(20):
        assert failure(lambda: relay.Publish(pb.Message(channel="nowhere:1", text=""), **CALL)) == (Code.NOT_FOUND, "no-channel")

    # Each message returns before the next is sent, and together they exceed nginx's default limit for a body.
    outgoing = queue.SimpleQueue()
    stack.callback(outgoing.put, None)
    joined = relay.Join(iter(outgoing.get, None), metadata=[*METADATA, ("wrs-channel", "room:1")], timeout=PATIENCE)
    notice(joined, "open")
    for text in ["small", "a" * 600_000, "b" * 600_000]:
        outgoing.put(pb.Message(text=text))
        assert next(messages(joined)).text == next(messages(events)).text == text

    raw = stack.enter_context(socket.create_connection(("127.0.0.1", site.port), PATIENCE))
    url, context = f"wss://{HOST}:{site.port}/channels/room:1/connect", sync_client_context(site.ca)
    with connect(url, sock=raw, ssl=context, additional_headers=BEARER, open_timeout=PATIENCE) as websocket:
        websocket.send("from a WebSocket")
        assert next(messages(events)).text == "from a WebSocket"

    request = pb.Message(channel="room:1", text="from gRPC-Web").SerializeToString()
    (tmp_path / "call").write_bytes(len(request).to_bytes(5) + request)
    web = ["-H", "Content-Type: application/grpc-web", "--data-binary", f"@{tmp_path}/call", "--http1.1"]
    assert b"grpc-status: 0" in curl(f"/wrs.v1.Relay/Publish?auth={API_TOKEN}", *web)

    grpcurl = [installed("grpcurl"), "-cacert", site.ca, "-authority", HOST, "-H", f"authorization: Bearer {API_TOKEN}"]
    listed = subprocess.run([*grpcurl, f"127.0.0.1:{site.port}", "list"], capture_output=True, timeout=PATIENCE, check=False)
    assert b"wrs.v1.Relay" in listed.stdout, (listed.stderr, process.lines)

    node.request("DELETE", "/channels/room:1")
    assert failure(lambda: list(events)) == (Code.NOT_FOUND, "4404")
    if proxy is traefik:
        # As the manual says, it holds back the status until the client sends or half-closes.
        assert notice(joined, "unsubscribed")["code"] == 4404
        outgoing.put(None)
    status, code = failure(lambda: list(joined))
    assert code == "4404" and (status == Code.NOT_FOUND or (proxy, status) == (haproxy, Code.CANCELLED))
    assert not [line for line in process.lines if "DOWN" in line], "a health check has failed"
