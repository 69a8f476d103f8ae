"""HTTP/2 with curl, h2load and the frames of hyper-h2."""

import json
import signal
import socket
import subprocess
import time
from collections import defaultdict

import h2.connection
import h2.errors
import h2.events
import pytest
from gateways import API_TOKEN, Node
from processes import PATIENCE, eventually, installed

AUTHORIZATION = f"Authorization: Bearer {API_TOKEN}"


def curl(url, *arguments, body=None, version="--http2-prior-knowledge"):
    """The HTTP version, the status and the body."""
    command = ["curl", "-sS", version, "-H", AUTHORIZATION, "-w", "\n%{http_version} %{http_code}", *arguments, url]
    output = subprocess.run(command, input=body, capture_output=True, timeout=PATIENCE, check=True).stdout
    body, _, last = output.rpartition(b"\n")
    version, status = last.decode().split()
    return version, int(status), body


class Client:
    """A connection that grants no window unless it is told to."""

    def __init__(self, stack, node):
        host, port = node.address.split(":")
        self.socket = stack.enter_context(socket.create_connection((host, int(port)), PATIENCE))
        self.h2 = h2.connection.H2Connection()
        self.h2.initiate_connection()
        self.h2.increment_flow_control_window(1 << 30)
        self.data, self.status, self.ends, self.stalled = defaultdict(bytes), {}, {}, set()
        self.goaway, self.is_closed = None, False

    def flush(self):
        self.socket.sendall(self.h2.data_to_send())

    def request(self, method, path, end=True):
        stream = self.h2.get_next_available_stream_id()
        fields = {":method": method, ":scheme": "http", ":authority": "a", ":path": path, "authorization": f"Bearer {API_TOKEN}"}
        self.h2.send_headers(stream, list(fields.items()), end_stream=end)
        self.flush()
        return stream

    def until(self, condition):
        while not condition():
            assert not self.is_closed
            received = self.socket.recv(1 << 16)
            self.is_closed = not received
            for event in self.h2.receive_data(received):
                if isinstance(event, h2.events.ResponseReceived):
                    self.status[event.stream_id] = int(dict(event.headers)[b":status"])
                elif isinstance(event, h2.events.DataReceived):
                    self.data[event.stream_id] += event.data
                    if event.stream_id not in self.stalled:
                        self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                elif isinstance(event, h2.events.StreamEnded | h2.events.StreamReset):
                    self.ends.setdefault(event.stream_id, getattr(event, "error_code", None))
                elif isinstance(event, h2.events.ConnectionTerminated):
                    self.goaway = event.error_code
            if not self.is_closed:
                self.flush()


def test_curl_gets_the_same_responses_as_over_http_1(node):
    created = json.loads(curl(f"{node.http}/channels", "-d", '{"pattern":"pub-sub","history":true}')[2])
    channel = f"/channels/{created['data']['id']}"
    token = f"token={created['token']}"
    assert curl(f"{node.http}{channel}/messages?{token}", "-d", "hello")[:2] == ("2", 200)
    cases = [
        (f"{channel}/messages?{token}&since=all",),
        (f"{channel}/messages?{token}&wait=50ms",),
        (f"{channel}/messages?token=wrong",),
        (f"{channel}/connect?{token}",),
        ("/channels/0000-0000",),
        ("/channels", "-d", "{"),
        ("/channels", "-X", "PATCH"),
        ("/channels", "-X", "OPTIONS"),
        ("/healthz", "-H", "X-Long: " + "x" * 20000),
        ("/readyz",),
        ("/wrs.js",),
        ("/docs/swagger-ui-bundle.js",),
    ]
    for path, *arguments in cases:
        old, new = curl(node.http + path, *arguments, version="--http1.1"), curl(node.http + path, *arguments)
        assert (old[0], new) == ("1.1", ("2", *old[1:])), path
    assert created["data"]["id"] in [channel["id"] for channel in json.loads(curl(f"{node.http}/channels")[2])["data"]]
    assert curl(f"{node.http}/wrs.js", "--head")[1] == 200
    assert curl(node.http + channel, "-X", "DELETE")[1] == 200


@pytest.mark.parametrize("upload", [["--data-binary", "@-"], ["-X", "POST", "-T", "-", "-H", "Expect: 100-continue"]])
def test_a_body_of_known_or_unknown_length_is_limited(node, upload):
    url = f"{node.http}/channels/room:upload/messages"
    assert curl(url, *upload, body=b"x" * (1 << 20))[1] == 200
    assert json.loads(curl(url + "?since=-1")[2])["data"][0]["data"] == "x" * (1 << 20)


def test_an_oversized_body_ends_only_its_stream(node, stack):
    client = Client(stack, node)
    stream, sent = client.request("POST", "/channels/room:upload/messages", end=False), 0
    while sent <= 1 << 20:
        client.until(lambda: client.h2.local_flow_control_window(stream) >= 16384)
        client.h2.send_data(stream, b"x" * 16384)
        client.flush()
        sent += 16384
    other = client.request("GET", "/healthz")
    client.until(lambda: stream in client.ends and other in client.ends)
    assert (client.status[stream], client.status[other]) == (413, 200)


def test_a_stalled_stream_is_reset_and_the_others_continue(node, stack):
    client = Client(stack, node)
    slow, fast = (client.request("GET", "/channels/live:stall/events") for _ in range(2))
    client.stalled.add(slow)
    client.until(lambda: client.data[slow] and client.data[fast])
    sent = 0
    while slow not in client.ends:
        assert sent < 64, "the stalled stream has no limit"
        node.publish("live:stall", "x" * 500_000)
        sent += 1
        client.until(lambda sent=sent: len(client.data[fast]) > sent * 500_000)
    assert client.ends == {slow: h2.errors.ErrorCodes.ENHANCE_YOUR_CALM}
    assert len(client.data[slow]) <= 65535


def test_a_stream_that_is_reset_ends_its_subscription(node, stack):
    client = Client(stack, node)
    stream = client.request("GET", "/channels/live:reset/stream?heartbeat=60s")
    client.until(lambda: client.data[stream])
    for text in ("one", "two", "three"):
        assert node.publish("live:reset", text)["clients"] == 1
        client.until(lambda text=text: text.encode() in client.data[stream])

    def subscribers():
        return len(node.request("GET", "/connections?channel=live:reset").json()["data"])

    assert subscribers() == 1
    client.h2.reset_stream(stream)
    client.flush()
    # Another write would also find the reset, so there is no further message or heartbeat.
    eventually(lambda: subscribers() == 0, lambda: node.lines)


def test_malformed_frames_close_only_their_connection(node, stack):
    good, bad = Client(stack, node), Client(stack, node)
    stream = good.request("GET", "/channels/live:malformed/stream")
    good.until(lambda: good.data[stream])
    bad.flush()
    # A DATA frame on stream 0.
    bad.socket.sendall(bytes([0, 0, 1, 0, 0, 0, 0, 0, 0, 0]))
    bad.until(lambda: bad.is_closed)
    assert bad.goaway == h2.errors.ErrorCodes.PROTOCOL_ERROR
    node.logged("protocol-error")
    node.publish("live:malformed", "still here")
    good.until(lambda: b"still here" in good.data[stream])


def test_h2load_gets_every_response(node, tmp_path):
    (tmp_path / "body").write_text("hello")
    options = ["-n", "1000", "-c", "4", "-m", "100", "-d", tmp_path / "body", "-H", AUTHORIZATION]
    command = [installed("h2load"), *options, f"{node.http}/channels/room:load/messages"]
    assert "1000 2xx" in subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=True).stdout


def test_tls_negotiates_http_2_only_when_it_is_enabled(each_binary, stack, tls_settings, tmp_path):
    for enabled, version in [("true", "2"), ("false", "1.1")]:
        node = Node(stack, each_binary, WRS_GRPC="false", WRS_HTTP2=enabled, **tls_settings)
        assert curl(f"{node.http}/wrs.js", "--cacert", tmp_path / "ca.pem", version="--http2")[:2] == (version, 200)


def test_the_streams_of_a_connection_share_one_message_rate(each_binary, stack):
    client = Client(stack, Node(stack, each_binary, WRS_MAX_MESSAGE_RATE="5"))
    started = time.monotonic()
    for _ in range(8):
        stream = client.request("POST", "/channels/room:rate/messages")
        client.until(lambda stream=stream: stream in client.ends)
    assert set(client.status.values()) == {200}
    assert time.monotonic() - started > 0.5


def test_a_node_that_stops_ends_its_streams_and_idle_connections(each_binary, stack):
    node = Node(stack, each_binary)
    idle = Client(stack, node)
    stream = idle.request("GET", "/healthz")
    idle.until(lambda: stream in idle.ends)
    command = ["curl", "-sSN", "--http2-prior-knowledge", "-H", AUTHORIZATION, f"{node.http}/channels/live:stop/stream"]
    reader = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
    assert "open" in reader.stdout.readline()
    node.stop(signal.SIGTERM)
    assert (json.loads(reader.stdout.read()), reader.wait()) == ({"event": "close", "code": 1001}, 0)
    idle.until(lambda: idle.is_closed)
    assert idle.goaway == h2.errors.ErrorCodes.NO_ERROR
    assert "drain-timed-out" not in "".join(node.lines)
