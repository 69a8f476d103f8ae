"""Serves the page, and signs a token with a random name for each visitor. Usage: backend.py PORT RELAY_URL"""

import base64
import contextlib
import hmac
import itertools
import json
import os
import random
import secrets
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

HERE = Path(__file__).parent
FILES = {"/": ("text/html", "index.html"), "/style.css": ("text/css", "style.css"), "/app.js": ("text/javascript", "app.js")}
ANIMALS = ["Badger", "Crane", "Dolphin", "Falcon", "Gecko", "Heron", "Ibex", "Koala", "Lynx", "Marten", "Otter", "Puffin", "Raven", "Tapir"]
TOKEN_SECONDS = 24 * 3600
# Successive multiples of this angle are far apart on the color wheel.
HUE_STEP = 137


def encode(data: bytes) -> bytes:
    return base64.urlsafe_b64encode(data).rstrip(b"=")


def sign(info: dict[str, object]) -> bytes:
    now = int(time.time())
    claims = {"sub": secrets.token_hex(8), "iat": now, "exp": now + TOKEN_SECONDS, "wrs": {"info": info}}
    signed = b".".join(encode(json.dumps(part).encode()) for part in ({"alg": "HS256"}, claims))
    return signed + b"." + encode(hmac.digest(os.environ["WRS_JWT_SECRET"].encode(), signed, "sha256"))


def main(port: str, relay: str) -> None:
    visitors = zip(itertools.cycle(random.sample(ANIMALS, len(ANIMALS))), itertools.count(215, HUE_STEP))

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if self.path == "/token":
                name, hue = next(visitors)
                self.respond("text/plain", sign({"name": name, "hue": hue % 360}))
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
