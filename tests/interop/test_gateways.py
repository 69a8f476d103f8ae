"""The JavaScript clients of other relays, one channel with a client of every protocol, and the samples of the manual."""

import asyncio
import json
import queue
import re
import socket
import subprocess
import sys
from contextlib import ExitStack

import grpc
import nats
import pytest
import requests
from gateways import (
    API_TOKEN,
    HERE,
    METADATA,
    NAMESPACES,
    generate_stubs,
    node_js_settings,
    start_cluster,
)
from processes import PATIENCE, Broker, Process, eventually, installed
from test_docs import examples


def test_socketcluster_and_axon_clients(node, stack):
    tests = Process(stack, ["node", "--test", str(HERE / "gateways.test.mjs")], node_js_settings([node]))
    assert tests.process.wait(5 * PATIENCE) == 0, "".join(tests.lines)


def test_jsonp_wraps_messages_and_errors(node):
    def poll(query):
        return requests.get(f"{node.http}/channels/room:jsonp/messages?since=all&{query}", timeout=PATIENCE)

    node.publish("room:jsonp", "a\u2028b")
    response = poll(f"callback=app.show&auth={API_TOKEN}")
    assert (response.headers["X-Content-Type-Options"], response.headers["Cache-Control"]) == ("nosniff", "no-store")
    assert response.headers["Content-Type"].startswith("application/javascript")
    assert "\u2028" not in response.text
    assert json.loads(re.fullmatch(r"/\*\*/app\.show\((.*)\);", response.text)[1])["data"][0]["data"] == "a\u2028b"
    refused = poll("callback=f")
    assert (refused.status_code, json.loads(refused.text[6:-2])["status"]) == (200, 401)
    assert [poll(f"callback={name}").status_code for name in ["", "alert(1)", "f" * 65]] == [400] * 3


def test_a_client_of_every_protocol_shares_one_channel_on_three_nodes(each_binary, stack, tmp_path):
    broker = Broker(stack, "nats")
    namespaces = json.dumps(NAMESPACES | {"live": {"pattern": "pub-sub", "history": True, "bridge": "both"}})
    nodes = start_cluster(stack, each_binary, WRS_BRIDGE=broker.url, WRS_NAMESPACES=namespaces)
    names = {"websocket", "http2", "grpc", "json", "lines", "sockjs", "socketcluster", "axon", "nats"}
    loop = stack.enter_context(asyncio.Runner())
    on_nats = loop.run(nats.connect(broker.url))
    stack.callback(lambda: loop.run(on_nats.close()))
    from_nats = loop.run(on_nats.subscribe("wrs.live.all"))
    loop.run(on_nats.flush())
    for node in nodes:
        node.logged("bridge-connected")

    websocket = stack.enter_context(nodes[0].websocket("/channels/live:all/connect"))
    curl = ["curl", "-sSN", "--http2-prior-knowledge", "-H", f"Authorization: Bearer {API_TOKEN}"]
    http2 = Process(stack, [*curl, f"{nodes[1].http}/channels/live:all/events"])
    http2.logged("wrs.open")
    pb, services = generate_stubs(nodes[0], tmp_path)
    outgoing = queue.SimpleQueue()
    stack.callback(outgoing.put, None)
    relay = services.RelayStub(stack.enter_context(grpc.insecure_channel(nodes[2].address)))
    events = relay.Join(iter(outgoing.get, None), metadata=[*METADATA, ("wrs-channel", "live:all")], timeout=5 * PATIENCE)
    next(event for event in events if event.notice.event == "open")
    json_lines, lines = (
        stack.enter_context(socket.create_connection(("127.0.0.1", node.port(scheme)), PATIENCE)).makefile("rw", buffering=1)
        for node, scheme in [(nodes[0], "json"), (nodes[1], "lines")]
    )
    print(json.dumps({"op": "token", "token": API_TOKEN}), '{"op":"subscribe","channel":"live:all"}', sep="\n", file=json_lines, flush=True)
    next(line for line in json_lines if '"open"' in line)
    others = Process(stack, ["node", str(HERE / "every_protocol.mjs")], node_js_settings(nodes))
    eventually(lambda: nodes[0].request("GET", "/channels/live:all").json()["data"]["clients"] >= 8, lambda: others.lines)
    # The bridge delivers at most once, so this waits until the channel's owner has subscribed.
    history = "/channels/live:all/messages?since=all&wait=100ms"

    def publish_on_nats():
        loop.run(on_nats.publish("wrs.live.all", b"nats"))
        loop.run(on_nats.flush())
        return nodes[0].request("GET", history).json()["data"]

    eventually(publish_on_nats, lambda: nodes[0].lines)

    websocket.send("websocket")
    subprocess.run([*curl, "-d", "http2", f"{nodes[2].http}/channels/live:all/messages"], capture_output=True, check=True)
    outgoing.put(pb.Message(text="grpc"))
    print('{"op":"publish","channel":"live:all","data":"json"}', file=json_lines, flush=True)
    print("lines", file=lines, flush=True)

    def collect(texts):
        missing = set(names)
        while missing:
            missing.discard(next(texts).strip('"\n'))

    collect(iter(lambda: websocket.recv(PATIENCE), None))
    collect(event.message.text for event in events)
    collect(json.loads(line).get("data", "") for line in json_lines)
    collect(lines)
    collect(iter(lambda: loop.run(from_nats.next_msg(PATIENCE)).data.decode(), None))
    script = nodes[1].request("GET", history + "&callback=f").text
    collect(message["data"] for message in json.loads(script[6:-2])["data"])
    for name in names:
        http2.logged(f'data: "?{name}"?\n')
        for client in ["sockjs", "socketcluster", "axon"]:
            others.logged(f"{client} got {name}\n")


SAMPLES = "../examples/protocols/README.md"


@pytest.fixture(scope="module")
def sample_server(binary, tmp_path_factory):
    """The server of examples/protocols on free ports, and what to replace in the samples for it."""
    config = tmp_path_factory.mktemp("samples") / "wrs.toml"
    with ExitStack() as stack:
        subprocess.run([binary, "init", config.parent], capture_output=True, check=True)
        [settings] = examples(SAMPLES, "toml")
        config.write_text(re.sub(r":900\d", ":0", settings).replace("6379", Broker(stack, "redis").port))
        server = Process(stack, [binary, "--config", config, "--port-api", "0", "--port-node", "0"], {})
        rights = "room:*,tunnel:*"
        token = subprocess.check_output([binary, "--config", config, "jwt", "ada", "--receive", rights, "--send", rights], text=True)
        schemes = {"9000": "json", "9002": "axon-push", "9003": "axon-pull"}
        ports = {port: server.logged(rf"\b{scheme}://127\.0\.0\.1:(\d+)")[1] for port, scheme in schemes.items()}
        yield {"127.0.0.1:8080": server.logged(r"listening on http://(\S+)")[1], "TOKEN": token.strip()} | ports


@pytest.mark.parametrize(
    ("heading", "expected"),
    [
        ("HTTP/2", ['"cursor"']),
        ("gRPC", ['"cursor"', "\nhello\n"]),
        ("JSON lines", ['{"event":"ok","id":1,"cursor":"', '"code":1000']),
        ("Tunnels", ["+PONG"]),
        ("SockJS", ["hello\n"]),
        ("JSONP", ['/**/show({"', '"data":"hello"']),
        ("SocketCluster", ["hello\n"]),
        ("axon", ["welcome ada\n"]),
    ],
)
def test_the_samples_of_a_page_work(sample_server, heading, expected, tmp_path):
    installed("grpcurl")
    (tmp_path / "node_modules").symlink_to(HERE / "node_modules")
    runners = {"js": ["node", "--input-type=module", "-e"], "sh": ["bash", "-ec"], "python": [sys.executable, "-c"]}
    samples = [(runners[language], sample) for language in runners for sample in examples(SAMPLES, language, heading)]
    output = ""
    for runner, sample in samples:
        sample = re.sub("|".join(map(re.escape, sample_server)), lambda found: sample_server[found[0]], sample)
        sample = sample.replace("python -m", f"{sys.executable} -m")
        output += subprocess.run([*runner, sample], cwd=tmp_path, stdout=subprocess.PIPE, text=True, timeout=PATIENCE, check=True).stdout
    assert all(text in output for text in expected), output
