"""Many channels on one connection, with third-party clients."""

import json
import os
import subprocess
import sys
import time

import jwt
import pytest
import requests
from test_docs import SOON, examples

API_TOKEN = "0123456789abcdef0123456789abcdef"
SECRET = "a secret of at least thirty-two bytes"
ROOMS = {"room": {"pattern": "pub-sub", "history": True, "allow": [{"channels": "room:*", "may": ["receive", "send"]}]}}


@pytest.fixture
def app(start):
    settings = {"WRS_AUTH": "true", "WRS_AUTH_TOKEN": API_TOKEN, "WRS_AUTH_RESOURCES": "manage"}
    return start(**settings, WRS_JWT_SECRET=SECRET, WRS_NAMESPACES=json.dumps(ROOMS))


def token(user):
    return jwt.encode({"sub": user, "iat": int(time.time()), "exp": int(time.time()) + 600}, jwt.Key.load(SECRET, "HS256"))


def test_the_example_of_the_manual_receives_its_message(app):
    [program] = examples("connect.md", "python")
    command = [sys.executable, "-c", program.replace("ws://127.0.0.1:8080", app.ws)]
    with subprocess.Popen(command, env=os.environ | {"TOKEN": token("ada")}, stdout=subprocess.PIPE, text=True) as run:
        line = run.stdout.readline()
        run.kill()
    assert line == "room:42 ada hello\n"


def test_requests_reads_many_channels_line_by_line(app):
    query = {"channels": "room:a+b,room:2", "token": token("ada")}
    with requests.get(f"{app.http}/stream", params=query, stream=True, timeout=SOON) as response:
        lines = map(json.loads, response.iter_lines())
        assert [next(lines)["event"] for _ in range(3)] == ["hello", "open", "open"]
        for room, text in [("room:a+b", "x\u2028y"), ("room:2", "z" * 5000)]:
            url = f"{app.http}/channels/{room}/messages"
            requests.post(url, params={"token": token("bob")}, data=text.encode(), timeout=SOON).raise_for_status()
            message = next(lines)
            assert (message["channel"], message["user"], message["data"]) == (room, "bob", text)
