"""Idles the shipped clients for longer than the timeouts and the sweep of `wrs init`, on a node, a cluster and relays at once.

It takes 13 minutes, so pytest collects it only by name: `.ci/run idle`. WRS_IDLE_SECONDS changes the time.
"""

import json
import os
import re
import subprocess
import sys
import time

import jwt
import requests
from processes import (
    PATIENCE,
    ROOT,
    Broker,
    Process,
    eventually,
    installed,
    reserve_port,
)

# The sweep comes after ten minutes, and is repeated every minute.
IDLE_SECONDS = int(os.environ.get("WRS_IDLE_SECONDS", "750"))
DOCUMENTS = '[namespaces.doc]\npattern = "pub-sub"\ndurable = true\nallow = [{ channels = "doc:*", may = ["receive"] }]\n'
PYTHON_CLIENT = """
import sys, wrs_client
url, token, channel = sys.argv[1:]
relay = wrs_client.Relay(url, token)
if channel.startswith("jobs:"):
    relay.work(channel, lambda task: print(f"{channel}: {task.data}"))
for event in relay.follow(channel):
    print(f"{channel}: {event.data if event.kind == 'message' else event.kind}")
"""


class Deployment:
    def __init__(self, stack, binary, folder, kind):
        folder.mkdir()
        subprocess.run([binary, "init"], cwd=folder, check=True, capture_output=True)
        self.token, secret = ((folder / "secrets" / name).read_text().strip() for name in ("api-token", "jwt"))
        settings = (folder / "wrs.toml").read_text() + DOCUMENTS
        links = [reserve_port(stack) for _ in range({"node": 1, "cluster": 3, "relays": 2}[kind])]
        if kind == "cluster":
            settings = f'seeds = {json.dumps([f"127.0.0.1:{port}" for port in links])}\ncluster-secret-file = "secrets/jwt"\n{settings}'
        elif kind == "relays":
            settings = re.sub(r"(?m)^(durable = true|history = true)$", "shared = true", settings).replace('maxStorage = "1GiB"', "")
            settings = f'engine = "{Broker(stack, "redis").url}"\n{settings}'
        (folder / "wrs.toml").write_text(settings)
        ports = [reserve_port(stack) for _ in links]
        for port, link in zip(ports, links, strict=True):
            flags = ["--port", port, "--node-port", link, "--node-address", f"127.0.0.1:{link}", "--data-dir", folder / port, "--shards", "2"]
            server = Process(stack, [binary, "--config", folder / "wrs.toml", *flags])
            server.logged("listening on")
        self.urls = [f"http://127.0.0.1:{port}" for port in ports]
        eventually(lambda: all(requests.get(f"{url}/readyz", timeout=PATIENCE).ok for url in self.urls), lambda: server.lines)
        user = jwt.encode({"sub": "ada", "iat": int(time.time()), "exp": int(time.time()) + IDLE_SECONDS + 3600}, jwt.Key.load(secret, "HS256"))
        self.start_clients(stack, binary, ports[-1], user, has_queues=kind != "relays")

    def start_clients(self, stack, binary, port, user, has_queues):
        url, queues = self.urls[-1], ["queues"] if has_queues else []
        javascript = Process(stack, [installed("node"), ROOT / "tests/interop/idle_clients.mjs", url, self.token, user, *queues])
        javascript.logged("doc:node: started")
        self.clients = dict.fromkeys(re.findall(r"(\S+): started", "".join(javascript.lines)), javascript)
        for channel in ["doc:python", *(["jobs:python"] if has_queues else [])]:
            command = [sys.executable, "-u", "-c", PYTHON_CLIENT, url, self.token, channel]
            self.clients[channel] = Process(stack, command, {"PYTHONPATH": str(ROOT / "clients/python")})
        commands = {"doc:cli": ["sub", "doc:cli", self.token]}
        if has_queues:
            commands["jobs:cli"] = ["work", "jobs:cli", "--", "cat"]
        for channel, command in commands.items():
            self.clients[channel] = Process(stack, [binary, "--port", port, *command], {"WRS_AUTH_TOKEN": self.token})

    def cursors(self):
        """A channel that was deleted and created again has another cursor. A queue has only its id."""
        headers = {"Authorization": f"Bearer {self.token}"}
        responses = {name: requests.get(f"{self.urls[0]}/channels/{name}", headers=headers, timeout=PATIENCE) for name in self.clients}
        channels = {name: response.json().get("data", {}) for name, response in responses.items()}
        return {name: channel.get("cursor", channel.get("id")) for name, channel in channels.items()}

    def check_deliveries(self):
        for channel, client in self.clients.items():
            headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "text/plain"}
            requests.post(f"{self.urls[0]}/channels/{channel}/messages", f"for {channel}\n", headers=headers, timeout=PATIENCE).raise_for_status()
            client.logged(f"for {channel}\n")
            assert client.process.poll() is None and not re.search(": (gap|close)", "".join(client.lines)), client.lines


def test_idle_clients_keep_their_channels(stack, binary, tmp_path):
    deployments = [Deployment(stack, binary, tmp_path / kind, kind) for kind in ("node", "cluster", "relays")]
    eventually(lambda: all(all(each.cursors().values()) for each in deployments), lambda: [each.cursors() for each in deployments])
    before = [each.cursors() for each in deployments]
    time.sleep(IDLE_SECONDS)
    assert [each.cursors() for each in deployments] == before
    for each in deployments:
        each.check_deliveries()
