"""Streams each answer into a durable, closable channel. The page reads it from wrs, so the backend keeps no state about readers."""

import contextlib
import http.client
import json
import os
import pathlib
import secrets
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from generator import generate

HERE = pathlib.Path(__file__).parent
PORT = int(os.environ.get("STREAM_PORT", "8000"))
TOKEN_SECONDS = float(os.environ.get("STREAM_TOKEN_SECONDS", "0.12"))
RELAY = f"http://127.0.0.1:{PORT + 1}"
API_TOKEN = secrets.token_hex(32)
RETRY_SECONDS = 60
DOWNTIME_SECONDS = 1
PROMPT_BYTES_MAX = 1000
FILES = {"/": ("index.html", "text/html"), "/app.js": ("app.js", "text/javascript")}


def post(path: str, token: str, body: str = "", key: str | None = None) -> Any:
    """Sends a request to wrs, and retries while wrs is unavailable. With a `key`, a repeated message is stored only once."""
    headers = {"Authorization": f"Bearer {token}"} | ({"Idempotency-Key": key} if key else {})
    deadline = time.monotonic() + RETRY_SECONDS
    while True:
        try:
            with urllib.request.urlopen(urllib.request.Request(RELAY + path, body.encode(), headers), timeout=15) as response:
                return json.load(response)
        except (OSError, http.client.HTTPException) as error:
            if (isinstance(error, urllib.error.HTTPError) and error.code < 500) or time.monotonic() > deadline:
                raise
        time.sleep(0.1)


def stream_answer(channel: str, token: str, prompt: str) -> None:
    for index, text in enumerate(generate(prompt)):
        post(f"/channels/{channel}/messages", token, text, key=f"token-{index}")
        time.sleep(TOKEN_SECONDS)
    post(f"/channels/{channel}/close", token)


def start_answer(prompt: str) -> dict[str, str]:
    """Returns the answer's channel, and a token that can only read it."""
    # The timeout deletes old answers, and also ends the stream if this backend dies before closing it.
    settings = {"pattern": "pub-sub", "durable": True, "closable": True, "timeout": "1h"}
    created = post("/channels", API_TOKEN, json.dumps(settings))
    channel, token = created["data"]["id"], created["token"]
    reader = post(f"/channels/{channel}/tokens", token, json.dumps({"may": ["receive"]}))
    threading.Thread(target=stream_answer, args=(channel, token, prompt), daemon=True).start()
    return {"channel": channel, "token": reader["token"]}


class Relay:
    """The wrs process. In production, a service manager restarts it."""

    def __init__(self, binary: str, directory: str) -> None:
        self.command = [binary, "--data-dir", directory, "--port-api", str(PORT + 1), "--port-node", "0"]
        self.environment = os.environ | {"WRS_AUTH": "true", "WRS_AUTH_TOKEN": API_TOKEN, "WRS_AUTH_RESOURCES": "manage"}
        self.lock = threading.Lock()
        self.start()

    def start(self) -> None:
        self.process = subprocess.Popen(self.command, env=self.environment)
        health = [self.command[0], "health", "--url", RELAY]
        while subprocess.run(health, capture_output=True, check=False).returncode != 0:
            if self.process.poll() is not None:
                raise OSError("wrs has exited; set STREAM_PORT to use different ports")
            time.sleep(0.1)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def crash_and_restart(self) -> None:
        with self.lock:
            self.kill()
            time.sleep(DOWNTIME_SECONDS)
            self.start()


class Handler(BaseHTTPRequestHandler):
    relay: Relay

    def do_GET(self) -> None:
        if self.path not in FILES:
            return self.send_error(404)
        name, content_type = FILES[self.path]
        return self.respond(content_type, (HERE / name).read_text(encoding="utf-8").replace("{{RELAY}}", RELAY))

    def do_POST(self) -> None:
        length = self.headers.get("Content-Length", "0")
        if not length.isdecimal() or int(length) > PROMPT_BYTES_MAX:
            return self.send_error(413)
        body = self.rfile.read(int(length)).decode(errors="replace")
        if self.headers.get("Sec-Fetch-Site", "same-origin") != "same-origin":
            return self.send_error(403)
        if self.path == "/answers":
            return self.respond("application/json", json.dumps(start_answer(body)))
        if self.path == "/crash":
            self.relay.crash_and_restart()
            return self.respond("application/json", "{}")
        return self.send_error(404)

    def respond(self, content_type: str, text: str) -> None:
        # The page may have been reloaded in the meantime.
        with contextlib.suppress(ConnectionError):
            self.send_response(200)
            self.send_header("Content-Type", f"{content_type}; charset=utf-8")
            self.end_headers()
            self.wfile.write(text.encode())

    def log_request(self, code: int | str = "-", size: int | str = "-") -> None:
        """Leaves the terminal to the log of wrs."""


def main(binary: str) -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with ThreadingHTTPServer(("127.0.0.1", PORT), Handler) as server, tempfile.TemporaryDirectory() as directory:
        Handler.relay = Relay(binary, directory)
        try:
            print(f"Open http://127.0.0.1:{PORT}/ and ask something. Press Ctrl-C to stop.", flush=True)
            server.serve_forever()
        finally:
            with Handler.relay.lock:
                Handler.relay.kill()


if __name__ == "__main__":
    try:
        main(sys.argv[1])
    except KeyboardInterrupt:
        pass
    except OSError as failure:
        sys.exit(f"The example cannot run: {failure}")
