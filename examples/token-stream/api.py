"""Requests to wrs, with the API token."""

import http.client
import json
import os
import secrets
import time
import urllib.error
import urllib.request
from typing import Any

PORT = int(os.environ.get("STREAM_PORT", "8000"))
RELAY = f"http://127.0.0.1:{PORT + 1}"
API_TOKEN = secrets.token_hex(32)
RETRY_SECONDS = 60


class RefusedError(Exception):
    """wrs has refused a request. `code` says why, such as `closed` or `lease-lost`."""

    def __init__(self, problem: dict[str, Any]) -> None:
        super().__init__(problem["detail"])
        self.code = problem.get("code")


def call(method: str, path: str, body: object = None, key: str | None = None) -> Any:
    """Sends a request below /channels, and retries while wrs is unavailable. With a `key`, a repeated message is stored only once."""
    headers = {"Authorization": f"Bearer {API_TOKEN}"} | ({"Idempotency-Key": key} if key else {})
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"{RELAY}/channels/{path}", data, headers, method=method)
    deadline = time.monotonic() + RETRY_SECONDS
    while True:
        try:
            with urllib.request.urlopen(request, timeout=30) as response:
                return json.load(response)
        except (OSError, http.client.HTTPException) as error:
            if isinstance(error, urllib.error.HTTPError) and error.code < 500:
                raise RefusedError(json.load(error)) from None
            if time.monotonic() > deadline:
                raise
        time.sleep(0.1)
