"""Serves the page, and runs wrs and the agent. The page reads each answer from wrs, so the backend keeps no state about readers."""

import contextlib
import json
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import agent
from api import API_TOKEN, PORT, RELAY

HERE = pathlib.Path(__file__).parent
DOWNTIME_SECONDS = 1
PROMPT_BYTES_MAX = 1000
FILES = {"/": ("index.html", "text/html"), "/app.js": ("app.js", "text/javascript")}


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
        if match := re.fullmatch(r"/conversations/([0-9a-f-]{36})/answers", self.path):
            return self.respond("application/json", json.dumps(agent.ask(match[1], body)))
        if match := re.fullmatch(r"/tasks/([0-9A-Za-z]{8}-[0-9]{1,18})/stop", self.path):
            agent.stop(match[1], body)
            return self.respond("application/json", "{}")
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
            agent.start()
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
