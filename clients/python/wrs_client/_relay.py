"""The asyncio client."""

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from typing import Any, Self

from ._client import Client
from ._connections import Connections
from ._events import Event, Occupancy, Task
from ._follow import FeedFollower, Follower
from ._http import Http, node_urls
from ._io_asyncio import AsyncIo
from ._sharing import finish_delayed
from ._signals import Stop
from ._stream_asyncio import AsyncStream
from ._values import Duration
from ._work.event_loop import work
from ._work.options import Options


async def _events(follower: Follower) -> AsyncGenerator[Event]:
    """If the caller stops early, the event loop closes this when it is garbage collected."""
    try:
        while event := await follower.next():
            yield event
    finally:
        await follower.close()


class AsyncSubscription(AsyncGenerator[Event]):
    """The events of a channel. `async with` subscribes before its block starts. Otherwise the first iteration does."""

    def __init__(self, follower: Follower) -> None:
        self._follower = follower
        self._events = _events(follower)

    async def __aenter__(self) -> Self:
        await self._follower.open()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._follower.close()

    async def asend(self, value: None) -> Event:
        return await self._events.asend(value)

    async def athrow(self, *exception: Any) -> Event:
        return await self._events.athrow(*exception)

    async def aclose(self) -> None:
        """Ends the iteration, also in another task."""
        await self._follower.close()


class AsyncFeed:
    """The events of a feed. Iterate over it once. `async with` subscribes before its block starts."""

    def __init__(self, follower: FeedFollower) -> None:
        self._follower = follower

    @property
    def occupancy(self) -> Occupancy:
        """A copy of the state after the latest event. It is empty until the first `resync`."""
        return self._follower.occupancy

    async def __aenter__(self) -> Self:
        self._follower = self._follower.restarted()
        await self._follower.open()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._follower.close()

    def __aiter__(self) -> AsyncGenerator[Event]:
        self._follower = self._follower.restarted()
        return AsyncSubscription(self._follower)


class AsyncRelay(Client):
    """A client for the node at `url`, or for a list of nodes. Requests are retried for up to `retry_for`.

    Several event loops can use it, at once or one after another.
    """

    def __init__(self, url: str | Sequence[str], token: str | None = None, *, retry_for: Duration = 30) -> None:
        urls = node_urls(url)
        self._connections = Connections()
        self._io = AsyncIo(self._connections)
        super().__init__(Http(self._io, urls, token, retry_for))

    async def __aenter__(self) -> Self:
        self._connections.is_closed = False
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Sends the messages that wait for a shared request, and closes the connections. Only `async with` opens the client again."""
        try:
            await finish_delayed(self._io)
        finally:
            self._connections.is_closed = True
            await self._io.close()

    def stream(
        self,
        channel: str,
        *,
        task: Task | None = None,
        interval: Duration | None = None,
        last_attempt: bool | None = None,
    ) -> AsyncStream:
        """A writer for a closable channel. Pass the `task` that it belongs to, so that a failed attempt leaves it open for the next.

        For a job of another queue, such as Celery, pass `last_attempt` instead.
        """
        return AsyncStream(self._http, channel, task, interval, last_attempt)

    def follow(self, channel: str, *, since: str | int | None = "now") -> AsyncSubscription:
        """Yields the events of a channel or a wildcard. After a lost connection, it resumes or reports a gap."""
        return AsyncSubscription(Follower(self._http, channel, since))

    def follow_feed(self, name: str, *, since: str | int = "all") -> AsyncFeed:
        """Like `follow`, and keeps the `occupancy` of the result current."""
        return AsyncFeed(FeedFollower(self._http, name, since))

    async def work(
        self,
        queue: str,
        handler: Callable[[Task], Awaitable[object]],
        *,
        concurrency: int = 1,
        lease: Duration | None = None,
        stop: Stop | None = None,
        time_limit: Duration | None = None,
        stop_timeout: Duration | None = None,
        results: bool = False,
    ) -> None:
        """Calls `handler` for each task. The task is acknowledged if it returns, and the attempt fails if it raises.

        Once the event `stop` is set, or without one at SIGINT or SIGTERM, this lets running handlers finish and returns. If it is
        cancelled, it cancels them and gives their tasks back. `lease` replaces the queue's setting.

        A handler is cancelled `time_limit` after its start, which fails the attempt, or `stop_timeout` after a stop, which
        gives the task back. If it still runs 10 seconds later, the other handlers finish, and this raises `RuntimeError`.
        After 10 more seconds the process exits, unless the program has its own signal handler.

        With `results`, a queue with `keep` stores what the handler returns. A value that is not JSON or exceeds 16 KiB is logged and omitted.
        """
        await work(
            self._http,
            self._connections,
            handler,
            Options(queue, concurrency, lease, time_limit, stop_timeout, results),
            stop,
        )
