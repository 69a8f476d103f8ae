"""A server with a data directory, which a test can kill and start again on the same port."""

import contextlib
import json
import pathlib
import socket
from collections.abc import Mapping
from typing import Any

import requests
from processes import PATIENCE, Process, eventually

API_TOKEN = "the-api-token-of-a-durable-node"


class DurableNode:
    def __init__(self, stack: contextlib.ExitStack, binary: str, folder: pathlib.Path, namespaces: Mapping[str, object], **settings: str) -> None:
        # While it is bound, no outgoing connection takes the port. It does not listen, so the server can bind it too.
        reservation = stack.enter_context(socket.socket())
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        self.port: int = reservation.getsockname()[1]
        self.url = f"http://127.0.0.1:{self.port}"
        self._stack = stack
        self._command = [binary, "--port-api", str(self.port), "--port-node", "0", "--shards", "1", "--data-dir", str(folder / "data")]
        self._settings = {"WRS_AUTH": "true", "WRS_AUTH_RESOURCES": "manage", "WRS_AUTH_TOKEN": API_TOKEN, "WRS_NAMESPACES": json.dumps(namespaces)}
        self._settings |= settings
        self.start()

    def start(self) -> None:
        self._server = Process(self._stack, self._command, self._settings)
        self.pid = self._server.process.pid
        self._server.logged("listening on")
        eventually(lambda: requests.get(f"{self.url}/readyz", timeout=PATIENCE).ok, lambda: self._server.lines)

    def kill(self) -> None:
        self._server.stop()

    def call(self, method: str, path: str, **options: Any) -> Any:
        """Returns the `data` of the response."""
        headers = {"Authorization": f"Bearer {API_TOKEN}"} | options.pop("headers", {})
        response = requests.request(method, self.url + path, headers=headers, timeout=PATIENCE, **options)
        assert response.ok, response.text
        return response.json().get("data")
