"""The shipped clients on narrow links and on lost ones, behind the manual's proxies and with the default timeouts.

Each proxy takes two minutes, so pytest collects this file only by name: `.ci/run slow_links`. The test runs this file as a program in a
network namespace, where each user gets a further namespace and a link that `tc` shapes.
"""

import base64
import contextlib
import itertools
import json
import os
import pathlib
import subprocess
import sys
import time

import pytest
import requests
import test_docs
from gateways import API_TOKEN, BEARER, SECRET, user_token
from processes import (
    PATIENCE,
    ROOT,
    Process,
    eventually,
    installed,
    reserve_port,
    unshared,
)
from tls_client import sync_client_context
from websockets.sync.client import connect

PROXY_ADDRESS = "10.9.0.1"
# An upload takes 19 seconds, which is longer than the timeouts for silence of the server and the packages.
UPLOAD_BYTES = 900_000
UPLOAD_KBITS = 400
# A download outlasts two pings, which wait behind it.
DOWNLOAD_MESSAGES = 10
DOWNLOAD_MESSAGE_BYTES = 100_000
DOWNLOAD_KBITS = 100
DOWNLOAD_SECONDS_MIN = 60
OFFLINE_SECONDS_MAX = 120
CHAT_SECONDS = 10
PYTHON_UPLOAD = "import sys, wrs_client; url, token, channel, size = sys.argv[1:]; wrs_client.Relay(url, token, retry_for=0).publish(channel, 'x' * int(size))"


@pytest.mark.parametrize("proxy", [proxy.__name__ for proxy in test_docs.PROXIES])
def test_slow_users_stay_and_lost_users_leave(binary, tmp_path, proxy):
    for program in (proxy, "ip", "tc", "nsenter", "node"):
        installed(program)
    variables = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    command = [*unshared("--map-root-user"), sys.executable, __file__, binary, tmp_path, proxy]
    subprocess.run(command, env=variables | {"PYTHONPATH": str(ROOT / "clients/python")}, check=True, timeout=10 * PATIENCE)


def shell(script, prefix=()):
    subprocess.run([*prefix, "sh", "-ec", script], check=True)


def large_token(user):
    """A JWT of more than 4 kB."""
    return user_token(user, receive=["room:*", *(f"room:{number:040}" for number in range(70))])


class Host:
    """A user's machine, with a link to the proxy that has a queue of one second in each direction."""

    _numbers = itertools.count(1)

    def __init__(self, stack, kbits):
        holder = Process(stack, ["unshare", "--net", "sh", "-c", "echo ready; exec sleep infinity"])
        holder.logged("ready")
        number = next(self._numbers)
        self.enter = ["nsenter", "--net", "--target", str(holder.process.pid)]
        shell(f"ip link add name user{number} type veth peer name uplink netns {holder.process.pid}")
        for prefix, device, address in ((), f"user{number}", f"10.9.{number}.1"), (self.enter, "uplink", f"10.9.{number}.2"):
            shell(f"ip address add {address}/24 dev {device}; ip link set {device} gso_max_segs 1 up", prefix)
            shell(f"tc qdisc add dev {device} root tbf rate {kbits}kbit burst 4kb latency 1s", prefix)
        shell(f"ip route add default via 10.9.{number}.1", self.enter)

    def vanish(self):
        """Nothing reaches the proxy any more, not even a reset."""
        shell("ip route replace blackhole default", self.enter)


class Deployment:
    """A server behind one of the manual's proxies, with TLS."""

    def __init__(self, stack, binary, folder, proxy):
        self._stack = stack
        (folder / "hosts").write_text(f"127.0.0.1 localhost\n{PROXY_ADDRESS} relay.example\n")
        shell(f"ip link set lo up; ip address add {PROXY_ADDRESS}/32 dev lo; mount --bind {folder}/hosts /etc/hosts")
        self.port = reserve_port(stack)
        settings = {
            "WRS_AUTH": "true",
            "WRS_AUTH_RESOURCES": "manage",
            "WRS_AUTH_TOKEN": API_TOKEN,
            "WRS_JWT_SECRET": SECRET,
            "WRS_TRUSTED_PROXIES": "127.0.0.1",
            "WRS_NAMESPACES": json.dumps({"room": {"pattern": "pub-sub", "presence": True, "history": {"bytes": "4MiB"}, "maxMessageSize": -1}}),
        }
        self.server = Process(stack, [binary, "--port-api", self.port, "--port-node", "0", "--shards", "2"], settings)
        self.server.logged("listening on")
        self._site = test_docs.Site(stack, folder)
        self._url = f"https://relay.example:{self._site.port}"
        self._start_proxy(folder, proxy)

    def _start_proxy(self, folder, proxy):
        command = getattr(test_docs, proxy)(self._site, self, below=0)
        for file in folder.glob(f"{proxy}.*"):
            file.write_text(file.read_text().replace(f"127.0.0.1:{self._site.port}", f"{PROXY_ADDRESS}:{self._site.port}"))
        if proxy == "nginx":
            # The namespace has no other user.
            command += ["-g", "master_process off;"]
        if proxy != "haproxy":
            [setting] = test_docs.examples("proxies.md", "text", "Notice lost users")
            name, value = setting.split(" = ")
            pathlib.Path("/proc/sys", *name.split(".")).write_text(value)
        process = Process(self._stack, command, dict.fromkeys(("HOME", "XDG_DATA_HOME", "XDG_CONFIG_HOME"), str(folder)))
        eventually(self._is_ready, lambda: process.lines)

    def _is_ready(self):
        with contextlib.suppress(requests.ConnectionError):
            return requests.get(f"{self._url}/readyz", verify=self._site.ca, timeout=PATIENCE).ok

    def start_client(self, host, kind, name, channel):
        token = API_TOKEN if kind in ("python", "backend") else large_token(name)
        program = [sys.executable, "-c", PYTHON_UPLOAD] if kind == "python" else ["node", ROOT / "tests/interop/slow_link_client.mjs", kind]
        command = [*host.enter, *program, self._url, token, channel, str(UPLOAD_BYTES)]
        return Process(self._stack, command, {"SSL_CERT_FILE": self._site.ca, "NODE_EXTRA_CA_CERTS": self._site.ca})

    def check_lone_subprotocol(self):
        """Released clients offer only the token, which the response then repeats."""
        url, protocol = f"wss://relay.example:{self._site.port}/connect", f"wrs.token.{large_token('ada')}"
        with connect(url, ssl=sync_client_context(self._site.ca), subprotocols=[protocol]) as client:
            assert json.loads(client.recv(PATIENCE))["user"] == "ada"

    def request(self, path, body=None):
        """Bypasses the proxy."""
        url = f"http://127.0.0.1:{self.port}/channels/{path}"
        response = requests.request("POST" if body else "GET", url, data=body, headers=BEARER | {"Content-Type": "text/plain"}, timeout=PATIENCE)
        response.raise_for_status()
        return response.json()["data"]

    def users(self, *channels):
        return sorted(entry["user"] for channel in channels for entry in self.request(f"{channel}/presence"))


def check(stack, deployment):
    deployment.check_lone_subprotocol()
    transports, rooms = ("websocket", "sse"), ("room:busy", "room:silent")
    lost_host = Host(stack, 10_000)
    lost = {(kind, room): deployment.start_client(lost_host, kind, f"{kind} in {room}", room) for kind in transports for room in rooms}
    readers = {(kind, "room:slow"): deployment.start_client(Host(stack, DOWNLOAD_KBITS), kind, kind, "room:slow") for kind in transports}
    for (kind, _), client in (lost | readers).items():
        assert client.logged(r"open: (\w+)")[1] == kind, client.lines
    eventually(lambda: len(deployment.users(*rooms)) == len(lost), lambda: deployment.users(*rooms))

    lost_host.vanish()
    start = time.monotonic()
    for number in range(DOWNLOAD_MESSAGES):
        deployment.request("room:slow/messages", f"{number:10}".encode() + base64.b85encode(os.urandom(DOWNLOAD_MESSAGE_BYTES * 4 // 5)))
    uploaders = {kind: deployment.start_client(Host(stack, UPLOAD_KBITS), kind, kind, f"room:{kind}") for kind in ("python", "backend", "join")}

    downloads = [f"message: {number:10}\n" for number in range(DOWNLOAD_MESSAGES)]
    last_seen, last_reading = {}, {}
    for second in itertools.count():
        elapsed = round(time.monotonic() - start)
        online = deployment.users(*rooms)
        reading = [kind for (kind, _), client in readers.items() if downloads[-1] not in client.lines]
        last_seen |= dict.fromkeys(online, elapsed)
        last_reading |= dict.fromkeys(reading, elapsed)
        if not (online or reading) or elapsed > OFFLINE_SECONDS_MAX:
            break
        if second % CHAT_SECONDS == 0:
            deployment.request("room:busy/messages", "hello")
        time.sleep(1)
    print(f"Seconds until offline: {last_seen}. Seconds for the download: {last_reading}.")

    stored = {kind: [len(message["data"]) for message in deployment.request(f"room:{kind}/messages?since=all&wait=0")] for kind in uploaders}
    outputs = {kind: client.lines for kind, client in uploaders.items()}
    assert all(sizes == [UPLOAD_BYTES] for sizes in stored.values()) and not any(outputs.values()), (stored, outputs)
    for (kind, _), client in readers.items():
        # A reader that the server has closed still receives what the proxy holds, so a further message shows that it is connected.
        deployment.request("room:slow/messages", f"{kind:10}")
        client.logged(f"message: {kind}")
        assert client.lines[: len(downloads) + 1] == [f"open: {kind}\n", *downloads], client.lines
        assert not [line for line in client.lines if line.startswith("error")], client.lines
        assert last_reading[kind] > DOWNLOAD_SECONDS_MIN, "The link is not narrow."
    assert not online, f"Still online: {online}"


def main(binary, folder, proxy):
    with contextlib.ExitStack() as stack:
        check(stack, Deployment(stack, binary, pathlib.Path(folder), proxy))


if __name__ == "__main__":
    main(*sys.argv[1:])
