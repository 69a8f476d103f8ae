"""A backend that verifies the requests for rights with the official library of Standard Webhooks."""

import base64
import json
import queue
import signal
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import jwt
import pytest
import requests
from conftest import Server
from standardwebhooks.webhooks import Webhook, WebhookVerificationError
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

PATIENCE = 60
JWT_SECRET = "a secret of at least thirty-two bytes"
NEW, OLD, OTHER = ("whsec_" + base64.b64encode(bytes([byte]) * size).decode() for byte, size in [(1, 24), (2, 64), (3, 32)])
AUTH = {"WRS_AUTH": "true", "WRS_AUTH_TOKEN": "operator", "WRS_AUTH_RESOURCES": "manage", "WRS_JWT_SECRET": JWT_SECRET}


@pytest.fixture
def backend():
    """Grants both rights to `members`, pads its responses to `size` bytes, and keeps each request in `taken`."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_POST(self):
            body, headers = self.rfile.read(int(self.headers["content-length"])), dict(self.headers.items())
            server.taken.put((headers, body, self.client_address))
            data = Webhook(NEW).verify(body, headers)["data"]
            may = {name: ["receive", "send"] for name in data["channels"] if (data["user"], name) in server.members}
            response = json.dumps({"may": may}).ljust(server.size).encode()
            self.send_response(200)
            self.send_header("content-length", str(len(response)))
            self.end_headers()
            self.wfile.write(response)

        def log_message(self, *_):
            pass

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    server.taken, server.members, server.size = queue.Queue(), set(), 0
    authorize = {"url": f"http://127.0.0.1:{server.server_port}/authorize", "timeout": "5s"}
    server.namespaces = json.dumps({"room": {"pattern": "pub-sub", "authorize": authorize}})
    threading.Thread(target=server.serve_forever, daemon=True).start()
    yield server
    server.shutdown()
    server.server_close()


def token(user):
    now = int(time.time())
    return jwt.encode({"sub": user, "org": "äcme", "iat": now, "exp": now + 600}, jwt.Key.load(JWT_SECRET, "HS256"))


def publish(server, user, channel):
    return requests.post(f"{server.http}/channels/{channel}/messages?token={token(user)}", data="hi", timeout=PATIENCE)


def test_the_official_library_verifies_requests_with_either_secret(each_binary, stack, backend):
    secrets = {"WRS_AUTHORIZE_SECRET": NEW, "WRS_AUTHORIZE_SECRET_OLD": OLD}
    server = Server(each_binary, WRS_SHARDS="2", WRS_NAMESPACES=backend.namespaces, **AUTH, **secrets)
    stack.callback(server.stop)
    backend.members.add(("ada", "room:1"))
    given = token("ada")
    socket = stack.enter_context(connect(f"{server.ws}/channels/room:1/connect?token={given}"))

    headers, body, _ = backend.taken.get(timeout=PATIENCE)
    for secret in (NEW, OLD):
        request = Webhook(secret).verify(body, headers)
        claims = jwt.decode(given, jwt.Key.load(JWT_SECRET, "HS256"), algorithms=["HS256"])
        assert (request["type"], request["data"]) == ("authorize", {"user": "ada", "claims": claims, "channels": ["room:1"]})
    for secret, sent in [(OTHER, body), (NEW, body.replace(b"ada", b"eve"))]:
        with pytest.raises(WebhookVerificationError):
            Webhook(secret).verify(sent, headers)
    assert given.split(".")[2] not in f"{headers}{body}"

    backend.members.clear()
    rechecked = requests.post(f"{server.http}/rechecks?auth=operator", json={"user": "ada"}, timeout=PATIENCE)
    assert rechecked.json()["data"] == {"checked": 1, "ended": 1}
    with pytest.raises(ConnectionClosed) as closed:
        socket.recv(timeout=PATIENCE)
    assert closed.value.rcvd.code == 4403


def test_a_response_has_at_most_64_kib(start, backend):
    server = start(WRS_NAMESPACES=backend.namespaces, WRS_AUTHORIZE_SECRET=NEW, **AUTH)
    backend.members.update([("ada", "room:1"), ("ada", "room:2")])
    backend.size = 64 << 10
    assert publish(server, "ada", "room:1").status_code == 200
    backend.size += 1
    problem = publish(server, "ada", "room:2").json()
    assert problem["code"] == "authorize-unavailable" and "64 KiB" in problem["detail"]


def test_sighup_adds_authorize_to_a_namespace(start, backend, tmp_path):
    file = tmp_path / "namespaces.json"
    file.write_text('{"room": {"pattern": "pub-sub"}}')
    server = start(WRS_NAMESPACES=str(file), WRS_AUTHORIZE_SECRET=NEW, **AUTH)
    backend.members.add(("ada", "room:1"))
    assert publish(server, "ada", "room:1").status_code == 403
    file.write_text(backend.namespaces)
    server.process.send_signal(signal.SIGHUP)
    deadline = time.monotonic() + PATIENCE
    while publish(server, "ada", "room:1").status_code != 200:
        assert time.monotonic() < deadline
        time.sleep(0.02)
