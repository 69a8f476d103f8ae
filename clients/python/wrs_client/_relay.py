"""The asyncio client."""

import base64
import json
import uuid
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any

from ._events import Event, Occupancy, Task
from ._follow import AsyncFeed, follow, load_occupancy
from ._http import Http, RelayError, channel_path, duration, log, present
from ._worker import Stop, Worker, signals


@dataclass(frozen=True)
class Receipt:
    """`cursor` is the position of a message or the id of a task. A channel without a history has none."""

    cursor: str | None
    clients: int


class AsyncRelay:
    """A client for the node at `url`, or for a list of nodes. Requests are retried for up to `retry_for` seconds."""

    def __init__(self, url: str | Sequence[str], token: str | None = None, *, retry_for: float = 30) -> None:
        self._http = Http(url, token, retry_for)

    async def __aenter__(self) -> "AsyncRelay":  # noqa: PYI034
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes the connections."""
        await self._http.close()

    async def publish(
        self,
        channel: str,
        data: Any,
        *,
        name: str | None = None,
        user: str | None = None,
        key: str | None = None,
        delay: float | None = None,
        group: str | None = None,
    ) -> Receipt:
        """Publishes a message or adds a task: `str` as text, `bytes` as binary, and anything else as JSON.

        All attempts have the same idempotency `key`, so a history or a queue stores the message once.
        """
        message = {"channels": [channel], "name": name, "user": user, "key": key or uuid.uuid4().hex, "delay": duration(delay), "group": group}
        if isinstance(data, bytes | bytearray | memoryview):
            message |= {"type": "binary", "data": base64.b64encode(data).decode()}
        else:
            message["data"] = data if isinstance(data, str) else json.dumps(data, ensure_ascii=False, separators=(",", ":"), allow_nan=False)

        async def attempt() -> Receipt:
            response = await self._http.send("POST", "/messages", {"messages": [present(message)]})
            [result] = response["data"]
            if response["failed"]:
                raise RelayError(response["message"], result["status"], result.get("code"), result.get("retryAfter", 0))
            if group is not None and result.get("group") != group:
                log.warning("%s has ignored the group. It is not a work queue, or the server has no groups.", channel)
            return Receipt(result.get("cursor"), result.get("clients", 0))

        return await self._http.retry(attempt)

    async def close_stream(self, channel: str) -> None:
        """Tells the subscribers of a closable channel that no message follows."""
        await self._http.request("POST", channel_path(channel, "close"))

    def follow(self, channel: str, *, since: str = "now") -> AsyncGenerator[Event, None]:
        """Yields the events of a channel or a wildcard. After a lost connection, it resumes or reports a gap."""
        return follow(self._http, channel, since)

    async def create_feed(self, /, name: str, channels: Sequence[str], *, events: Sequence[str] = ("message",), **settings: Any) -> None:
        """Creates a feed unless it exists. It is a durable history, unless `settings` say otherwise."""
        body = {"pattern": "pub-sub", "durable": True, **settings, "feed": {"channels": channels, "events": events}}
        response = await self._http.request("PUT", channel_path(name), body)
        if "feed" not in response["data"]:
            raise RelayError(f"This server has no feeds, so {name} is an ordinary channel. Delete it, and upgrade the server.", 501)

    def follow_feed(self, name: str, *, since: str = "all") -> AsyncFeed:
        """Like `follow`, and keeps the `occupancy` of the result current."""
        return AsyncFeed(self._http, name, since)

    async def occupancy(self, feed: str) -> Occupancy:
        """Loads the occupied sources of a feed."""
        return await load_occupancy(self._http, feed)

    async def recheck(self, *, user: str | None = None, channel: str | None = None) -> dict[str, int]:
        """Makes wrs ask the backend for these rights again. Returns how many subscriptions were `checked` and `ended`."""
        response = await self._http.request("POST", "/rechecks", present({"user": user, "channel": channel}))
        return dict(response["data"])

    async def work(
        self,
        queue: str,
        handler: Callable[[Task], Awaitable[object]],
        *,
        concurrency: int = 1,
        lease: float = 30,
        stop: Stop | None = None,
    ) -> None:
        """Calls `handler` for each task. The task is acknowledged if it returns, and the attempt fails if it raises.

        Once the event `stop` is set, or without one at SIGINT or SIGTERM, this lets running handlers finish and returns.
        """
        with signals.unless(stop) as stopping:
            await Worker(self._http, queue, handler, lease).run(concurrency, stopping)

    async def cancel(self, queue: str, cursor: str) -> bool:
        """Deletes a task, and cancels its handler at the next extension of its lease. Returns false if the task was already gone."""
        try:
            await self._http.request("POST", channel_path(queue, "tasks", cursor, "cancel"))
        except RelayError as error:
            if error.code != "no-task":
                raise
            return False
        return True

    async def request(self, method: str, path: str, body: Any = None) -> Any:
        """Calls any JSON route, and returns the response's body. After an unknown outcome, only GET and PUT are retried."""
        if not path.startswith("/"):
            raise ValueError("The path must start with a slash.")
        return await self._http.request(method, path, body, repeatable=method.upper() in ("GET", "PUT"))
