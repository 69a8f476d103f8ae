"""Histories and streams with clients that nobody here wrote: `requests`, `httpx`, npm `eventsource` and curl, also through proxies that are
set up as tutorials show it."""

import base64
import json
import os
import pathlib
import shutil
import subprocess
import threading
import time

import httpx
import httpx_sse
import pytest
import requests
from processes import reserve_port
from websockets.sync.client import connect

SOON = 60
HERE = pathlib.Path(__file__).resolve().parent
TEXTS = [
    "plain",
    "",
    " leading and trailing ",
    "\n",
    "\r",
    "\r\n",
    "a\r\nb\rc\nd\n\n",
    "\n\nid: x\nevent: wrs.close\ndata: forged\n\n",
    "\nid: x",
    ": comment",
    "nul \0 nul",
    "mark\ufeff",
    "\U0001f980 \u2028 \u2029 \x85 \x0b \x0c \x1c",
    '{"event":"close"}',
    "x" * (1 << 20),
    "\r" * 1000,
]
BYTES = [b"", bytes(range(256)), b"\r\n\0\xff" * 1000]


class Channel:
    """A channel, at the address of its server or of a proxy before it."""

    def __init__(self, base, **members):
        created = requests.post(f"{base}/channels", json={"pattern": "pub-sub", **members}, timeout=SOON)
        assert created.status_code == 201, created.text
        self.base, self.id, self.token = base, created.json()["data"]["id"], created.json()["token"]

    def url(self, name, more=""):
        return f"{self.base}/channels/{self.id}/{name}?token={self.token}{more}"

    def post(self, message, **headers):
        binary = {"Content-Type": "application/octet-stream"} if isinstance(message, bytes) else {}
        body = message if isinstance(message, bytes) else message.encode()
        sent = requests.post(self.url("messages"), data=body, headers=binary | headers, timeout=SOON)
        assert sent.status_code == 200, sent.text
        return sent.json()["data"]["cursor"]


def value(message):
    """A message of a poll, or a line of a stream."""
    return base64.b64decode(message["data"]) if message["type"] == "binary" else message["data"]


def payload(event):
    """What an event brings."""
    if event.event == "wrs.binary":
        return base64.b64decode(event.data)
    return value(json.loads(event.data)) if event.event == "wrs.json" else event.data


@pytest.fixture
def full(server):
    """A channel that keeps every payload."""
    channel = Channel(server.http, history={"size": 100, "bytes": "16MiB"})
    for message in TEXTS + BYTES:
        channel.post(message)
    return channel


def test_requests_polls_and_reads_lines(full):
    kept, since, more = [], "all", True
    while more:
        # A page has so many messages at most, or so many bytes.
        page = requests.get(full.url("messages", f"&since={since}"), timeout=SOON).json()
        kept += [value(message) for message in page["data"]]
        since, more = page["cursor"], page["more"]
    assert kept == TEXTS + BYTES
    with requests.get(full.url("stream", "&since=all"), stream=True, timeout=SOON) as lines:
        objects = map(json.loads, lines.iter_lines())
        assert next(objects) == {"event": "open", "cursor": lines.headers["WRS-Cursor"], "resume": "new", "lost": 0}
        assert [value(next(objects)) for _ in TEXTS + BYTES] == TEXTS + BYTES


@pytest.mark.parametrize("form", ["&format=plain", "&format=json"])
def test_httpx_reads_events(full, form):
    with httpx.Client(timeout=SOON) as client, httpx_sse.connect_sse(client, "GET", full.url("events", f"&since=all{form}")) as source:
        events = source.iter_sse()
        opened = next(events)
        assert opened.event == "wrs.open" and 2_000 <= opened.retry <= 10_000
        assert [payload(next(events)) for _ in TEXTS + BYTES] == TEXTS + BYTES


def test_httpx_reads_all_text_as_messages(full):
    with httpx.Client(timeout=SOON) as client, httpx_sse.connect_sse(client, "GET", full.url("events", "&since=all")) as source:
        events = source.iter_sse()
        assert next(events).event == "wrs.open"
        received = [next(events) for _ in TEXTS]
    assert {event.event for event in received} == {"message"}
    assert [event.data for event in received] == [text.replace("\r\n", "\n").replace("\r", "\n") for text in TEXTS]


def test_httpx_splits_a_stream_only_between_messages(full):
    with httpx.stream("GET", full.url("stream", "&since=all"), timeout=SOON) as response:
        objects = map(json.loads, response.iter_lines())
        assert next(objects)["event"] == "open"
        assert [value(next(objects)) for _ in TEXTS] == TEXTS


def test_httpx_gets_the_heartbeat_and_the_retry_that_it_asks_for(server):
    url = Channel(server.http).url("events", "&heartbeat=1s&beat=true&retry=250ms")
    # The read times out before the default heartbeat is due.
    with httpx.Client(timeout=SOON) as client, httpx_sse.connect_sse(client, "GET", url) as source:
        events = source.iter_sse()
        assert (next(events).retry, next(events).event) == (250, "wrs.beat")


def test_httpx_keeps_its_cursor_when_it_is_told_to_retry_later(server):
    channel = Channel(server.http, history=True, clientLimit=1)
    cursor = channel.post("seen")
    url, headers = channel.url("events", "&retry=2s"), {"Last-Event-ID": cursor}
    with httpx.Client(timeout=SOON) as client, httpx_sse.connect_sse(client, "GET", url) as admitted:
        assert admitted.response.status_code == 200
        with httpx_sse.connect_sse(client, "GET", url, headers=headers) as refused:
            assert [(event.event, event.id, event.retry) for event in refused.iter_sse()] == [("wrs.close", cursor, 2000)]


def test_npm_eventsource_reads_events_and_resumes(full):
    if not (HERE / "node_modules" / "eventsource").is_dir():
        subprocess.run(["npm", "ci", "--silent", "--no-audit", "--no-fund"], cwd=HERE, check=True)
    command = ["node", "events_client.mjs", full.url("events"), str(len(TEXTS + BYTES))]
    done = subprocess.run(command, cwd=HERE, capture_output=True, encoding="utf-8", timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    got = [base64.b64decode(each["binary"]) if "binary" in each else each["text"] for each in json.loads(done.stdout)]
    assert got == TEXTS + BYTES


def test_websockets_reads_the_backlog(full):
    url = full.url("connect", "&since=all").replace("http", "ws", 1)
    with connect(url, max_size=None) as plain, connect(url, max_size=None, subprotocols=["wrs.cursor"]) as numbered:
        assert [plain.recv(timeout=SOON) for _ in TEXTS + BYTES] == TEXTS + BYTES
        assert numbered.recv(timeout=SOON).startswith("!open {")
        for number, message in enumerate(TEXTS + BYTES, start=1):
            feed = "\n" if isinstance(message, str) else b"\n"
            cursor, _, rest = numbered.recv(timeout=SOON).partition(feed)
            assert rest == message
            assert (cursor if isinstance(cursor, str) else cursor.decode()).endswith(f"-{number}")


def test_curl_follows_and_posts(server):
    channel = Channel(server.http, history=True)
    follow = subprocess.Popen(["curl", "-sN", channel.url("events", "&since=all")], stdout=subprocess.PIPE, text=True)
    try:
        sent = subprocess.run(["curl", "-sS", "-d", "hello", channel.url("messages")], capture_output=True, check=True)
        cursor = json.loads(sent.stdout)["data"]["cursor"]
        lines = []
        while "data: hello" not in lines:
            lines.append(follow.stdout.readline().rstrip("\n"))
        assert f"id: {cursor}" in lines
    finally:
        follow.kill()
        follow.wait()
        follow.stdout.close()


# What comes up first for "nginx reverse proxy" and "haproxy http load balancer", with compression as its own tutorials switch it on.
NGINX = """
daemon off; pid {folder}/pid; error_log stderr; events {{}}
http {{
    access_log off; client_body_temp_path {folder}/b; proxy_temp_path {folder}/p;
    fastcgi_temp_path {folder}/f; uwsgi_temp_path {folder}/u; scgi_temp_path {folder}/s;
    gzip on;
    gzip_proxied any;
    gzip_types text/plain application/json text/event-stream application/x-ndjson;
    server {{
        listen 127.0.0.1:{port};
        location / {{
            proxy_pass http://127.0.0.1:{to};
            proxy_set_header Host $host;
            proxy_set_header X-Real-IP $remote_addr;
        }}
    }}
}}
"""
HAPROXY = """
defaults
    mode http
    timeout connect 5s
    timeout client 50s
    timeout server 50s

frontend front
    bind 127.0.0.1:{port}
    default_backend back

backend back
    balance roundrobin
    compression algo gzip
    compression type text/plain application/json text/event-stream application/x-ndjson
    server one 127.0.0.1:{to} check
"""


class Proxy:
    """A proxy that can be stopped and started again on its port."""

    def __init__(self, stack, name, folder, to):
        self.port = int(reserve_port(stack))
        file = folder / f"{name}.conf"
        text = {"nginx": NGINX, "haproxy": HAPROXY}[name]
        file.write_text(text.format(folder=folder, port=self.port, to=to))
        arguments = {"nginx": ["-e", "stderr", "-p", folder, "-c", file], "haproxy": ["-db", "-f", file]}
        self.command = [name, *map(str, arguments[name])]
        self.http = f"http://127.0.0.1:{self.port}"
        self.process = None

    def start(self):
        self.process = subprocess.Popen(self.command)
        end = time.monotonic() + SOON
        while time.monotonic() < end:
            try:
                if requests.get(f"{self.http}/healthz", timeout=SOON).status_code == 200:
                    return
            except requests.ConnectionError:
                pass
            time.sleep(0.05)
        raise AssertionError(f"{self.command[0]} does not serve")

    def stop(self):
        self.process.terminate()
        self.process.wait()


@pytest.fixture(params=["nginx", "haproxy"])
def proxy(request, server, stack, tmp_path):
    if not shutil.which(request.param):
        pytest.skip(f"there is no {request.param}")
    proxy = Proxy(stack, request.param, tmp_path, server.port)
    proxy.start()
    yield proxy
    proxy.stop()


def test_a_tutorials_proxy_passes_events_on_at_once_and_readers_resume_behind_it(proxy):
    channel = Channel(proxy.http, history=True)
    at, number = None, 0
    for _ in range(3):
        headers = {"Last-Event-ID": at} if at else {}
        with httpx.Client(timeout=SOON) as client, httpx_sse.connect_sse(client, "GET", channel.url("events"), headers=headers) as source:
            events = source.iter_sse()
            opened = next(events)
            assert opened.event == "wrs.open"
            if at:
                assert json.loads(opened.data) == {"resume": "exact", "lost": 0}
                missed = next(events)
                assert missed.data == "while nobody listened"
            # Each is sent when the one before has come, so a proxy that gathers them would stop this.
            for _ in range(6):
                number += 1
                cursor = channel.post(str(number))
                event = next(events)
                assert (event.data, event.id) == (str(number), cursor)
            at = event.id
            proxy.stop()
            with pytest.raises((httpx.TransportError, StopIteration)):
                next(events)
        proxy.start()
        channel.post("while nobody listened")


def test_a_tutorials_proxy_passes_lines_and_long_polls_on(proxy):
    channel = Channel(proxy.http, history=True)
    with requests.get(channel.url("stream"), stream=True, timeout=SOON) as lines:
        objects = map(json.loads, lines.iter_lines())
        assert next(objects)["event"] == "open"
        for number in range(6):
            channel.post(str(number))
            assert next(objects)["data"] == str(number)
    at = requests.get(channel.url("messages"), timeout=SOON).json()["cursor"]
    with requests.Session() as session:
        for number in range(10):
            later = threading.Timer(0.01, channel.post, ["later"])
            later.start()
            answer = session.get(channel.url("messages", f"&since={at}&wait=15s"), timeout=SOON)
            later.join()
            assert [message["data"] for message in answer.json()["data"]] == ["later"], number
            at = answer.json()["cursor"]


@pytest.mark.optional
@pytest.mark.skipif("WRS_PATIENT" not in os.environ, reason="takes over a minute; WRS_PATIENT=1 runs it")
def test_a_silent_stream_outlives_a_tutorials_proxys_time_outs(proxy):
    channel = Channel(proxy.http, history=True)
    with httpx.Client(timeout=70) as client, httpx_sse.connect_sse(client, "GET", channel.url("events")) as source:
        events = source.iter_sse()
        next(events)
        threading.Timer(65, channel.post, ["after a long silence"]).start()
        assert next(events).data == "after a long silence"
