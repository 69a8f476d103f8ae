"""Serves the page, and signs a token with a random name for each visitor. Usage: backend.py PORT RELAY_URL"""

import contextlib
import itertools
import os
import random
import secrets
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from wrs_client import sign_token

HERE = Path(__file__).parent
FILES = {"/": ("text/html", "index.html"), "/style.css": ("text/css", "style.css"), "/app.js": ("text/javascript", "app.js")}
ANIMALS = ["Badger", "Crane", "Dolphin", "Falcon", "Gecko", "Heron", "Ibex", "Koala", "Lynx", "Marten", "Otter", "Puffin", "Raven", "Tapir"]
TOKEN_SECONDS = 24 * 3600
# Successive multiples of this angle are far apart on the color wheel.
HUE_STEP = 137


def main(port: str, relay: str) -> None:
    visitors = zip(itertools.cycle(random.sample(ANIMALS, len(ANIMALS))), itertools.count(215, HUE_STEP))

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if self.path == "/token":
                name, hue = next(visitors)
                token = sign_token(os.environ["WRS_JWT_SECRET"], secrets.token_hex(8), ttl=TOKEN_SECONDS, info={"name": name, "hue": hue % 360})
                self.respond("text/plain", token.encode())
            elif self.path in FILES:
                content_type, file = FILES[self.path]
                self.respond(content_type, (HERE / file).read_bytes().replace(b"{{RELAY}}", relay.encode()))
            else:
                self.send_error(404)

        def respond(self, content_type: str, body: bytes) -> None:
            self.send_response(200)
            self.send_header("Content-Type", f"{content_type}; charset=utf-8")
            self.send_header("Cache-Control", "no-store")
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            pass

    server = ThreadingHTTPServer(("127.0.0.1", int(port)), Handler)
    print(f"Open the board at http://127.0.0.1:{port}/ in two windows, and press Ctrl-C to stop.", flush=True)
    server.serve_forever()


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        main(*sys.argv[1:])
