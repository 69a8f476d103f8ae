"""A client for a wrs work queue. It needs only the standard library."""

import http.client
import json
import time
import urllib.error
import urllib.request
import uuid
from dataclasses import dataclass
from typing import Any

RETRY_SECONDS = 60
WAIT_SECONDS = 20


def request(url: str, token: str = "", body: str | None = "", key: str = "") -> Any:
    """Sends a POST request, or a GET request if `body` is None. Retries while wrs is unavailable."""
    headers = ({"Authorization": f"Bearer {token}"} if token else {}) | ({"Idempotency-Key": key} if key else {})
    prepared = urllib.request.Request(url, None if body is None else body.encode(), headers)
    deadline = time.monotonic() + RETRY_SECONDS
    while True:
        try:
            with urllib.request.urlopen(prepared, timeout=WAIT_SECONDS + 15) as response:
                return json.load(response)
        except (OSError, http.client.HTTPException) as error:
            if (isinstance(error, urllib.error.HTTPError) and error.code < 500) or time.monotonic() > deadline:
                raise
        time.sleep(0.2)


@dataclass(frozen=True)
class Task:
    lease: str
    attempt: int
    data: str


@dataclass(frozen=True)
class Queue:
    url: str
    token: str

    def add(self, data: str) -> None:
        """Returns once the task is on disk. The key keeps a retry from adding it twice."""
        request(f"{self.url}/messages", self.token, data, key=uuid.uuid4().hex)

    def lease(self) -> Task:
        """Waits for a task. Nobody else gets it until the lease ends."""
        while True:
            for task in request(f"{self.url}/leases?wait={WAIT_SECONDS}s", self.token)["data"]:
                return Task(task["lease"], task["attempt"], task["data"])

    def ack(self, task: Task) -> None:
        request(f"{self.url}/leases/{task.lease}/ack", self.token)

    def unfinished(self) -> int:
        """The number of tasks that are neither done nor dead."""
        channel = request(self.url, self.token, None)["data"]
        return int(channel["ready"] + channel["delayed"] + channel["leased"])

    def dead_letters(self) -> list[dict[str, Any]]:
        return list(request(f"{self.url}/dead", self.token, None)["data"])
