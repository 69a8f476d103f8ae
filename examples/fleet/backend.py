"""Runs the devices and serves the dashboard. Usage: backend.py PORT DEVICES NODE_URL..."""

import contextlib
import json
import os
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from devices import Fleet
from wrs_client import Relay

HERE = Path(__file__).parent
# How long the devices wait for the cluster to recover from a failure.
RETRY_SECONDS = 240
FILES = {
    "/": ("text/html", HERE / "index.html"),
    "/style.css": ("text/css", HERE / "style.css"),
    "/app.js": ("text/javascript", HERE / "app.js"),
    # Every node serves the client too, but the page must also load while a node is down.
    "/wrs.js": ("text/javascript", HERE / "../../pages/src/wrs.min.js"),
}


def main(port: str, size: str, *nodes: str) -> None:
    fleet = Fleet(Relay(nodes, os.environ["WRS_AUTH_TOKEN"], retry_for=RETRY_SECONDS), int(size))

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if self.path == "/nodes":
                self.respond("application/json", json.dumps(nodes).encode())
            elif self.path in FILES:
                content_type, path = FILES[self.path]
                self.respond(content_type, path.read_bytes())
            else:
                self.send_error(404)

        def do_POST(self) -> None:
            if self.path in ("/pause", "/resume"):
                self.respond("application/json", json.dumps(fleet.set_paused(self.path == "/pause")).encode())
            else:
                self.send_error(404)

        def respond(self, content_type: str, body: bytes) -> None:
            self.send_response(200)
            self.send_header("Content-Type", f"{content_type}; charset=utf-8")
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            pass

    server = ThreadingHTTPServer(("127.0.0.1", int(port)), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    print(f"Open the dashboard at http://127.0.0.1:{port}/ and press Ctrl-C to stop.", flush=True)
    fleet.run()


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        main(*sys.argv[1:])
