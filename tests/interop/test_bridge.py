"""The bridge with the real nats-server and redis-server, their own clients, and both wrs servers."""

import asyncio
import json
import os
import pathlib
import re
import signal
import socket
import subprocess
import sys
import time
import tomllib
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any

import nats
import pytest
import trustme
from processes import PATIENCE, Broker, Process, eventually, installed
from websockets.sync.client import connect

ROOT = pathlib.Path(__file__).resolve().parents[2]
API_TOKEN = "0123456789abcdef0123456789abcdef"
PASSWORD = "c0rrect-horse"
SYSTEMS = ["nats", "redis"]


class Subscriber:
    """A client of one channel on `/connect`."""

    def __init__(self, stack: ExitStack, address: str, channel: str) -> None:
        url = f"ws://{address}/connect?auth={API_TOKEN}&channels={channel}"
        self.channel, self.socket = channel, stack.enter_context(connect(url, open_timeout=PATIENCE, close_timeout=0))
        assert [self.frame()["event"] for _ in range(2)] == ["hello", "open"]

    def frame(self) -> Any:
        return json.loads(self.socket.recv(PATIENCE))

    def message(self) -> Any:
        """The next message. On a busy machine, `open` can come before the subscription, and a gap then follows."""
        while (frame := self.frame()).get("event") == "gap":
            pass
        return frame

    def data(self, count: int = 1) -> list[str]:
        return [self.message()["data"] for _ in range(count)]

    def expect_gap(self) -> None:
        assert self.frame() == {"event": "gap", "channel": self.channel, "cursor": None, "lost": None}

    def publish(self, data: str) -> None:
        self.socket.send(json.dumps({"op": "publish", "channel": self.channel, "data": data}))


class Relay(Process):
    """A node with the given direction for each namespace."""

    def __init__(self, stack: ExitStack, wrs: str, urls: str, directions: Mapping[str, str], **settings: str) -> None:
        namespaces = {name: {"pattern": "pub-sub", "bridge": direction} for name, direction in directions.items()}
        auth = {"WRS_AUTH": "true", "WRS_AUTH_TOKEN": API_TOKEN, "WRS_AUTH_RESOURCES": "manage", "WRS_CLUSTER_SECRET": API_TOKEN}
        own = {"WRS_BRIDGE": urls, "WRS_NAMESPACES": json.dumps(namespaces), "WRS_SHARDS": "2"}
        super().__init__(stack, [wrs, "--port-api", "0", "--port-node", "0"], auth | own | settings)
        self.stack, self.address = stack, self.logged(r"listening on http://(\S+)")[1]
        self.node_address = self.logged(r"other nodes join at ([\d.:]+)")[1]

    def request(self, path: str, body: bytes | None = None, headers: Mapping[str, str] | None = None) -> tuple[int, str]:
        own = {"Authorization": f"Bearer {API_TOKEN}"}
        request = urllib.request.Request(f"http://{self.address}{path}", body, own | dict(headers or {}))
        try:
            response = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=PATIENCE)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return response.status, response.read().decode()

    def post(self, channel: str, body: bytes, headers: Mapping[str, str] | None = None) -> int:
        return self.request(f"/channels/{channel}/messages", body, headers)[0]

    def reports(self, sample: str) -> None:
        eventually(lambda: f"\n{sample}\n" in self.request("/metrics")[1], lambda: f"no {sample}; {self.lines}")

    def subscribe(self, channel: str) -> Subscriber:
        return Subscriber(self.stack, self.address, channel)


def subscribed(relay: Relay, channel: str, publish: Callable[[bytes], object]) -> Subscriber:
    """A subscriber whose subscription at the broker is in place, however long that has taken."""
    subscriber, started = relay.subscribe(channel), time.monotonic()
    while True:
        publish(b"probe")
        with suppress(TimeoutError):
            if "data" in json.loads(subscriber.socket.recv(1)):
                break
        assert time.monotonic() < started + PATIENCE, relay.lines
    publish(b"last probe")
    while subscriber.data() != ["last probe"]:
        pass
    return subscriber


def via(relay: Relay, channel: str) -> Callable[[bytes], object]:
    return lambda body: relay.post(channel, body)


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.fixture(params=["WRS_BIN_SMOL", pytest.param("WRS_BIN_GLOMMIO", marks=pytest.mark.nightly)])
def wrs(request: pytest.FixtureRequest) -> str:
    if request.param not in os.environ:
        pytest.skip(f"{request.param} is not set")
    return os.environ[request.param]


def test_two_clusters_and_a_backend_share_a_channel_over_nats(stack: ExitStack, wrs: str) -> None:
    broker = Broker(stack, "nats")
    # The longer timeouts keep the cluster of two together on a busy machine.
    slow = {"WRS_MAX_STARTUP_DELAY": "0", "WRS_NODE_MIN_ELECTION_TIMEOUT": "5s", "WRS_NODE_MAX_ELECTION_TIMEOUT": "10s"}
    first, second, other = relays = [Relay(stack, wrs, f"{broker.url}?users=true", {"room": "both"}, **slow) for _ in "abc"]
    assert second.request(f"/cluster/join/{first.node_address}", b"")[0] == 200
    eventually(lambda: all(relay.request("/readyz")[0] == 200 for relay in relays), lambda: second.lines)
    loop = stack.enter_context(asyncio.Runner())
    backend = loop.run(nats.connect(broker.url, connect_timeout=PATIENCE, no_echo=True))
    stack.callback(lambda: loop.run(backend.close()))

    def publish(body: bytes, headers: dict[str, str] | None = None) -> None:
        loop.run(backend.publish("wrs.room.a%2Eb", body, headers=headers))
        loop.run(backend.flush(PATIENCE))

    clients = [subscribed(relay, "room:a.b", publish) for relay in relays]
    publish(b"start")
    for client in clients:
        while client.data() != ["start"]:
            pass
    seen = loop.run(backend.subscribe("wrs.>"))
    loop.run(backend.flush(PATIENCE))

    for number, client in enumerate(clients):
        sent = [f"{number}.{index}" for index in range(20)]
        for data in sent:
            client.publish(data)
        assert [client.data(20) for client in clients] == [sent] * 3
        assert [loop.run(seen.next_msg(PATIENCE)).data.decode() for _ in sent] == sent
    headers = {"WRS-Name": "chat", "WRS-User": "ada"}
    assert second.post("room:a.b", b"hi", headers | {"Content-Type": "application/octet-stream"}) == 200
    for message in [client.message() for client in clients]:
        assert [message[field] for field in ("type", "data", "name", "user")] == ["binary", "aGk=", "chat", "ada"]
    copy = loop.run(seen.next_msg(PATIENCE))
    assert copy.subject == "wrs.room.a%2Eb"
    assert (copy.headers or {}).items() >= (headers | {"WRS-Type": "binary"}).items()

    # A duplicate or a loop would arrive before the last message.
    publish(b"dropped", {"WRS-Name": "not valid"})
    publish(b"from the backend")
    for client in clients:
        client.expect_gap()
        assert client.data() == ["from the backend"]
    other.logged("bridge-dropped reason=.?malformed")
    assert other.post("room:a.b", b"x" * (1 << 20)) == 413
    assert other.post("room:a.b", b"last") == 200
    assert [client.data() for client in clients] == [["last"]] * 3
    assert loop.run(seen.next_msg(PATIENCE)).data == b"last"


def test_two_relays_and_a_backend_share_channels_over_redis(stack: ExitStack, wrs: str) -> None:
    broker = Broker(stack, "redis")
    left = Relay(stack, wrs, broker.url, {"east": "out", "west": "in"})
    right = Relay(stack, wrs, broker.url, {"east": "in", "west": "out"})
    cli = [installed("redis-cli"), "-p", broker.port]
    east, west = subscribed(right, "east:a.b", via(left, "east:a.b")), subscribed(left, "west:1", via(right, "west:1"))
    local, backend = left.subscribe("east:a.b"), Process(stack, [*cli, "SUBSCRIBE", "wrs:east:a.b"])
    backend.logged(r"subscribe\nwrs:east:a.b\n1")
    sent = [str(index) for index in range(20)]
    for data in sent:
        local.publish(data)
    assert east.data(20) == local.data(20) == sent
    subprocess.run([*cli, "-x", "PUBLISH", "wrs:west:1"], input=b"\xff\r\n", check=True, capture_output=True)
    assert west.data() == ["/w0K"]
    local.publish("last")
    assert east.data() == local.data() == ["last"]
    backend.logged("last\n")
    assert [line.strip() for line in backend.lines[5::3]] == [*sent, "last"]
    right.reports("wrs_bridge_dropped_total 0")


@pytest.mark.parametrize("system", SYSTEMS)
def test_a_broker_restart_gives_a_gap_and_a_stopping_node_sends_its_queue(stack: ExitStack, wrs: str, system: str) -> None:
    broker = Broker(stack, system)
    sender, receiver = (Relay(stack, wrs, broker.url, {"room": direction}) for direction in ("out", "in"))
    client = subscribed(receiver, "room:1", via(sender, "room:1"))
    broker.server.stop()
    for relay in (sender, receiver):
        relay.logged("bridge-disconnected")
    receiver.reports("wrs_bridge_connected 0")
    assert receiver.post("room:1", b"local") == 200
    assert client.frame()["data"] == "local"
    # The sender reconnects only after the receiver, so that its queued message is not lost.
    assert sender.post("room:1", b"queued") == 200
    sender.process.send_signal(signal.SIGSTOP)
    broker.start()
    client.expect_gap()
    sender.process.send_signal(signal.SIGCONT)
    assert client.frame()["data"] == "queued"
    assert sender.post("room:1", b"last") == 200
    sender.stop(signal.SIGTERM)
    assert (sender.process.returncode, client.frame()["data"]) == (0, "last")


@pytest.mark.parametrize("system", SYSTEMS)
def test_tls_credentials_and_permissions(stack: ExitStack, wrs: str, system: str, tmp_path: pathlib.Path) -> None:
    authority, pem = trustme.CA(), str(tmp_path / "server.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
    authority.cert_pem.write_to_path(trusted := str(tmp_path / "trusted.pem"))
    trustme.CA().cert_pem.write_to_path(untrusted := str(tmp_path / "untrusted.pem"))
    if system == "nats":
        user = {"user": "ada", "password": PASSWORD, "permissions": {"subscribe": ["wrs.room.>", "_INBOX.>"]}}
        config = {"authorization": {"users": [user], "timeout": PATIENCE}}
        tls = {"tls": {"cert_file": pem, "key_file": pem, "timeout": PATIENCE}}
        (tmp_path / "nats.conf").write_text(json.dumps(config | tls, indent=1))
        broker, scheme = Broker(stack, system, "--config", str(tmp_path / "nats.conf")), "tls"
    else:
        tls_flags = f"--port 0 --tls-port PORT --tls-cert-file {pem} --tls-key-file {pem} --tls-auth-clients no"
        users = f"--user default off --user ada on >{PASSWORD} &wrs:room:* +publish +subscribe +unsubscribe"
        broker, scheme = Broker(stack, system, *tls_flags.split(), *users.split()), "rediss"
    wrong, right = (f"{scheme}://ada:{password}@127.0.0.1:{broker.port}" for password in ("wr0ng-horse", PASSWORD))

    stranger = Relay(stack, wrs, right, {"room": "in"}, SSL_CERT_FILE=untrusted)
    stranger.logged("bridge-connect-failed .*TLS: the certificate")
    sender = Relay(stack, wrs, f"{wrong} {right}", {"room": "out"}, SSL_CERT_FILE=trusted)
    sender.logged(rf"(?is)bridge-connect-failed url=.?{scheme}://127[^\n]*(auth|password).*bridge-connected")
    receiver = Relay(stack, wrs, right, {"room": "in", "secret": "in"}, SSL_CERT_FILE=trusted)
    client = subscribed(receiver, "room:1", via(sender, "room:1"))
    manage_channel(receiver, "PUT", "secret:1")
    receiver.logged("(?i)bridge-error .*permission")
    assert sender.post("room:1", b"still connected") == 200
    assert client.frame()["data"] == "still connected"
    assert "horse" not in "".join(stranger.lines + sender.lines + receiver.lines)


def redis_cli(broker: Broker, *command: str) -> str:
    cli = [installed("redis-cli"), "-p", broker.port, *command]
    return subprocess.run(cli, check=True, capture_output=True, text=True, timeout=PATIENCE).stdout


def manage_channel(relay: Relay, method: str, channel: str) -> None:
    request = urllib.request.Request(f"http://{relay.address}/channels/{channel}?auth={API_TOKEN}", b"{}", method=method)
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=PATIENCE).close()


def test_outgoing_messages_wait_on_a_redis_replica_and_follow_the_primary(stack: ExitStack, wrs: str) -> None:
    diskless = ["--repl-diskless-sync-delay", "0", "--repl-diskless-load", "swapdb"]
    primary = Broker(stack, "redis", *diskless)
    replica = Broker(stack, "redis", *diskless, "--replicaof", "127.0.0.1", primary.port)
    relay = Relay(stack, wrs, f"{replica.url} {primary.url}", {"room": "out"})
    relay.logged(f"(?s)leaving a replica.*bridge-connected url=.?{primary.url}")
    # A node whose only URL is a replica still receives.
    receiver = Relay(stack, wrs, replica.url, {"room": "in"})
    subscribed(receiver, "room:1", via(relay, "room:1"))

    primary.server.stop()
    relay.logged(f"(?s)bridge-connected url=.?{primary.url}.*bridge-connected url=.?{replica.url}")
    assert relay.post("room:1", b"queued") == 200
    relay.process.send_signal(signal.SIGSTOP)
    primary.start()
    backend = Process(stack, [installed("redis-cli"), "-p", primary.port, "SUBSCRIBE", "wrs:room:1"])
    backend.logged(r"subscribe\nwrs:room:1\n1")
    relay.process.send_signal(signal.SIGCONT)
    backend.logged("queued")

    # The roles are swapped, and no connection is closed.
    redis_cli(replica, "REPLICAOF", "NO", "ONE")
    redis_cli(primary, "REPLICAOF", "127.0.0.1", replica.port)
    subscribed(receiver, "room:2", via(relay, "room:2"))


def test_redis_is_asked_again_for_a_refused_subscription(stack: ExitStack, wrs: str) -> None:
    broker = Broker(stack, "redis")
    redis_cli(broker, "ACL", "SETUSER", "default", "-subscribe")
    relay = Relay(stack, wrs, broker.url, {"room": "in"})
    client = relay.subscribe("room:1")
    relay.logged("(?i)bridge-error .*permission")
    redis_cli(broker, "ACL", "SETUSER", "default", "+subscribe")
    client.expect_gap()
    publish_bare(broker, b"hello", "1")
    assert client.frame()["data"] == "hello"


def test_nats_is_asked_again_for_a_refused_subscription(stack: ExitStack, wrs: str, tmp_path: pathlib.Path) -> None:
    def configure(denied: str) -> None:
        users = [{"user": "ada", "permissions": {"subscribe": {"deny": [denied]}}}]
        config = {"max_subscriptions": 3, "no_auth_user": "ada", "authorization": {"users": users, "timeout": PATIENCE}}
        (tmp_path / "nats.conf").write_text(json.dumps(config, indent=1))

    configure("other")
    broker = Broker(stack, "nats", "--config", str(tmp_path / "nats.conf"))
    relay = Relay(stack, wrs, broker.url, {"room": "in"})
    first, _ = (subscribed(relay, f"room:{name}", partial(publish_bare, broker, name=name)) for name in "12")
    third = relay.subscribe("room:3")
    relay.logged("bridge-error .*maximum subscriptions")
    manage_channel(relay, "DELETE", "room:2")
    third.expect_gap()
    publish_bare(broker, b"within the limit", "3")
    assert third.frame()["data"] == "within the limit"

    # A reload ends a subscription that is no longer permitted.
    for denied, line in [("wrs.room.1", "Removed sub"), ("other", "(?s)Reloaded server.*Reloaded server")]:
        configure(denied)
        broker.server.process.send_signal(signal.SIGHUP)
        broker.server.logged(line)
    first.expect_gap()
    publish_bare(broker, b"permitted again", "1")
    assert first.frame()["data"] == "permitted again"


def test_a_nats_wildcard_listener_delays_no_subscription_and_users_keep_their_spaces(stack: ExitStack, wrs: str) -> None:
    broker = Broker(stack, "nats")
    loop = stack.enter_context(asyncio.Runner())
    sender, receiver = (Relay(stack, wrs, f"{broker.url}?users=true", {"room": direction}) for direction in ("out", "in"))
    client = subscribed(receiver, "room:1", via(sender, "room:1"))
    # Without a message on the channel, only a confirmation can cause a gap.
    receiver.process.send_signal(signal.SIGSTOP)
    broker.server.stop()
    broker.start()
    listener = loop.run(nats.connect(broker.url, connect_timeout=PATIENCE))
    stack.callback(lambda: loop.run(listener.close()))
    loop.run(listener.subscribe(">"))
    loop.run(listener.flush(PATIENCE))
    receiver.process.send_signal(signal.SIGCONT)
    client.expect_gap()

    sender.logged("(?s)bridge-disconnected.*bridge-connected")
    users = ["admin", "admin ", " admin", "admin\u00a0", " "]
    batch = {"messages": [{"channels": ["room:1"], "data": "hi", "user": user} for user in users]}
    assert sender.request("/messages", json.dumps(batch).encode(), {"Content-Type": "application/json"})[0] == 200
    assert [client.frame()["user"] for _ in users] == users


def test_nats_takes_a_token_and_reports_its_limit(stack: ExitStack, wrs: str, tmp_path: pathlib.Path) -> None:
    (tmp_path / "nats.conf").write_text(f'max_payload: 2000\nauthorization {{ token: "{PASSWORD}", timeout: {PATIENCE} }}\n')
    broker = Broker(stack, "nats", "--config", str(tmp_path / "nats.conf"))
    relay = Relay(stack, wrs, broker.url.replace("//", f"//{PASSWORD}@"), {"room": "out"})
    relay.reports("wrs_bridge_connected 1")
    assert [relay.post("room:1", b"x" * size) for size in (1489, 1488)] == [413, 200]
    relay.reports("wrs_bridge_sent_total 1")


@pytest.mark.parametrize("system", SYSTEMS)
def test_invalid_data_from_the_broker_ends_only_its_connection(stack: ExitStack, wrs: str, system: str) -> None:
    listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    listener.setblocking(False)
    relay = Relay(stack, wrs, f"{system}://127.0.0.1:{listener.getsockname()[1]}", {"room": "out"})
    client = relay.subscribe("room:1")
    connections: list[socket.socket] = []

    def greet(greeting: bytes, pattern: str) -> None:
        """Greets each new connection until the relay logs the pattern. On a busy machine, it may have given up on the first."""

        def is_logged() -> bool:
            with suppress(OSError):
                connections.append(stack.enter_context(listener.accept()[0]))
                connections[-1].sendall(greeting)
            return re.search(pattern, "".join(relay.lines)) is not None

        eventually(is_logged, lambda: relay.lines)

    greet(b"HTTP/1.1 400 Bad Request\r\n\r\n", "bridge-connect-failed")
    # For Redis, this is the response to HELLO.
    greet(b'INFO {"max_payload":4096}\r\nPONG\r\n' if system == "nats" else b"%0\r\n", "bridge-connected")
    connections[-1].sendall(b"HMSG a 1 9 -1\r\n")
    relay.logged("bridge-disconnected .*invalid data")
    client.publish("local")
    assert client.data() == ["local"]


@pytest.mark.parametrize(("system", "language", "port"), [("nats", "python", "4222"), ("redis", "sh", "6379")])
def test_the_samples_of_the_manual(stack: ExitStack, wrs: str, system: str, language: str, port: str) -> None:
    samples = dict(re.findall(r"^```(\w+)\n(.*?)^```$", (ROOT / "examples/bridge/README.md").read_text(), re.MULTILINE | re.DOTALL))
    broker = Broker(stack, system)
    config = tomllib.loads(samples["toml"] if system == "nats" else samples["toml"].replace('"both"', '"in"'))
    relay = Relay(stack, wrs, broker.url, {}, WRS_NAMESPACES=json.dumps(config["namespaces"]))
    client = subscribed(relay, "room:lobby", lambda body: publish_bare(broker, body))
    program = [sys.executable if language == "python" else "sh", "-c", samples[language].replace(port, broker.port)]
    subprocess.run(program, check=True, capture_output=True, timeout=PATIENCE)
    message = client.message()
    assert (message["data"], message.get("name")) == ("hello", "chat" if system == "nats" else None)


def publish_bare(broker: Broker, body: bytes, name: str = "lobby") -> None:
    """Publishes to a channel of `room` without a client library."""
    nats_commands = b'CONNECT {"verbose":false}\r\nPUB wrs.room.%s %d\r\n%s\r\nPING\r\n' % (name.encode(), len(body), body)
    redis_commands = b'PUBLISH wrs:room:%s "%s"\r\nPING\r\n' % (name.encode(), body)
    with socket.create_connection(("127.0.0.1", int(broker.port)), PATIENCE) as connection:
        connection.sendall(nats_commands if broker.url.startswith("nats") else redis_commands)
        assert any(b"PONG" in line for line in connection.makefile("rb"))


def test_the_example_connects_two_relays(stack: ExitStack, wrs: str) -> None:
    installed("nats-server")
    example = Process(stack, [str(ROOT / "examples/bridge/start")], {"WRS_BIN": wrs, "PYTHON": sys.executable})
    example.logged("The first server has delivered 'hello from the second server'")
    subscribe, publish = example.logged(r"Subscribe on the first: (.*)\nPublish on the second: (.*)\n").groups()
    reader = Process(stack, subscribe.split())
    reader.logged('"open"')

    def is_delivered() -> bool:
        subprocess.run(publish.split(), check=True, capture_output=True)
        return '"data":"hello"' in "".join(reader.lines)

    eventually(is_delivered, lambda: reader.lines)
    reader.stop()
    example.stop(signal.SIGINT)
    with pytest.raises(ProcessLookupError):
        os.killpg(example.process.pid, 0)
