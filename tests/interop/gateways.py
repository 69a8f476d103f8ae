"""Nodes with every gateway enabled, for the tests of those protocols."""

import importlib
import json
import os
import pathlib
import re
import subprocess
import sys
import time

import jwt
import requests
from processes import PATIENCE, Process, eventually
from websockets.sync.client import connect

HERE = pathlib.Path(__file__).resolve().parent
API_TOKEN = "0123456789abcdef0123456789abcdef"
SECRET = "a secret of at least thirty-two bytes"
BEARER = {"Authorization": f"Bearer {API_TOKEN}"}
METADATA = [("authorization", f"Bearer {API_TOKEN}")]
NAMESPACES = {
    "room": {"pattern": "pub-sub", "history": {"size": 10000, "bytes": "16MiB"}},
    "live": {"pattern": "pub-sub"},
    "jobs": {"pattern": "push-pull"},
    "rpc": {"pattern": "fan-in-out"},
}
LISTENERS = {
    "json": "",
    "lines": "live:all?may=send,receive&echo",
    "axon-pub": "live:all",
    "axon-sub": "live:all",
    "axon-push": "jobs:mail",
    "axon-pull": "jobs:mail",
    "axon-req": "rpc:axon",
    "axon-rep": "rpc:axon",
}


def user_token(user="ada", lifetime=3600, receive=("room:*", "live:*"), send=("room:*", "live:*", "rpc:*")):
    now = int(time.time())
    return jwt.encode({"sub": user, "iat": now, "exp": now + lifetime, "wrs": {"receive": receive, "send": send}}, jwt.Key.load(SECRET, "HS256"))


class Node(Process):
    def __init__(self, stack, binary, **settings):
        defaults = {
            "WRS_AUTH": "true",
            "WRS_AUTH_TOKEN": API_TOKEN,
            "WRS_AUTH_RESOURCES": "manage",
            "WRS_CLUSTER_SECRET": SECRET,
            "WRS_JWT_SECRET": SECRET,
            "WRS_NAMESPACES": json.dumps(NAMESPACES),
            "WRS_SHARDS": "2",
            "WRS_GRPC": "true",
            "WRS_SOCKJS": "true",
            "WRS_JSONP": "true",
            "WRS_SOCKETCLUSTER": "live,rpc",
            "WRS_LISTEN": " ".join(f"{scheme}://127.0.0.1:0/{path}" for scheme, path in LISTENERS.items()),
        }
        super().__init__(stack, [binary, "--port-api", "0", "--port-node", "0"], defaults | settings)
        scheme, self.address = self.logged(r"listening on (https?)://(\S+)").groups()
        self.http, self.ws = f"{scheme}://{self.address}", f"{scheme.replace('http', 'ws')}://{self.address}"
        self.node_address = self.logged(r"other nodes join at ([\d.:]+)")[1]

    def port(self, scheme):
        return int(self.logged(rf"\b{scheme}://127\.0\.0\.1:(\d+)")[1])

    def request(self, method, path, **options):
        return requests.request(method, self.http + path, headers=BEARER, timeout=PATIENCE, **options)

    def publish(self, channel, text):
        response = self.request("POST", f"/channels/{channel}/messages", data=text.encode())
        assert response.status_code == 200, response.text
        return response.json()["data"]

    def websocket(self, path, **options):
        return connect(self.ws + path, additional_headers=BEARER, open_timeout=PATIENCE, close_timeout=1, max_size=None, **options)

    def metric(self, name):
        return float(re.search(rf"^{name} (\S+)", self.request("GET", "/metrics").text, re.MULTILINE)[1])

    def for_node_js(self):
        return {"address": self.address, "ports": {scheme: self.port(scheme) for scheme in LISTENERS}}


def start_cluster(stack, binary, **settings):
    nodes = [Node(stack, binary, **settings) for _ in range(3)]
    for node in nodes[1:]:
        response = node.request("POST", f"/cluster/join/{nodes[0].node_address}")
        assert response.status_code == 200, response.text
    eventually(lambda: all(node.request("GET", "/readyz").ok for node in nodes), lambda: [node.lines for node in nodes])
    return nodes


def node_js_settings(nodes):
    """The environment of the scripts that use the JavaScript clients."""
    relay = {"nodes": [node.for_node_js() for node in nodes], "apiToken": API_TOKEN, "secret": SECRET}
    return {"RELAY": json.dumps(relay)}


def generate_stubs(node, folder):
    """Compiles the definition that a node serves. Returns the modules of its messages and of its client."""
    if "relay_pb2" not in sys.modules:
        (folder / "relay.proto").write_bytes(node.request("GET", "/relay.proto").content)
        outputs = ["--python_out=.", "--grpc_python_out=."]
        subprocess.run([sys.executable, "-m", "grpc_tools.protoc", "-I.", *outputs, "relay.proto"], cwd=folder, check=True)
        sys.path.append(os.fspath(folder))
    return importlib.import_module("relay_pb2"), importlib.import_module("relay_pb2_grpc")
