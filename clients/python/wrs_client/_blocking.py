"""The blocking client. Its requests run in the calling thread."""

import functools
from collections.abc import Callable, Coroutine, Generator, Iterator, Sequence
from typing import Any, Concatenate, Self, overload

from ._batch import Receipt
from ._client import Client
from ._connections import Connections
from ._events import Event, Occupancy, Task
from ._follow import FeedFollower, Follower
from ._http import Http, node_urls
from ._io_blocking import BlockingIo, run
from ._sharing import finish_delayed
from ._signals import Stop
from ._stream import Writer
from ._values import Duration, Id, Time
from ._work.blocking import work
from ._work.options import Options


def _events(follower: Follower) -> Generator[Event]:
    try:
        while event := run(follower.next()):
            yield event
    finally:
        run(follower.close())


def _blocking[**P, T](
    method: Callable[Concatenate[Client, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Relay, P], T]:
    @functools.wraps(method)
    def call(self: Relay, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return run(method(self._client, *args, **kwargs))

    return call


class Subscription(Generator[Event]):
    """The events of a channel. `with` subscribes before its block starts. Otherwise the first iteration does."""

    def __init__(self, follower: Follower) -> None:
        self._follower = follower
        self._events = _events(follower)

    def __enter__(self) -> Self:
        run(self._follower.open())
        return self

    def __exit__(self, *_: object) -> None:
        run(self._follower.close())

    def send(self, value: None) -> Event:
        return self._events.send(value)

    def throw(self, *exception: Any) -> Event:
        return self._events.throw(*exception)

    def close(self) -> None:
        """Ends the iteration, also in another thread."""
        run(self._follower.close())


class Feed:
    """The events of a feed. Iterate over it once. `with` subscribes before its block starts."""

    def __init__(self, follower: FeedFollower) -> None:
        self._follower = follower

    @property
    def occupancy(self) -> Occupancy:
        """A copy of the state after the latest event. It is empty until the first `resync`. Any thread can read it."""
        return self._follower.occupancy

    def __enter__(self) -> Self:
        self._follower = self._follower.restarted()
        run(self._follower.open())
        return self

    def __exit__(self, *_: object) -> None:
        run(self._follower.close())

    def __iter__(self) -> Iterator[Event]:
        self._follower = self._follower.restarted()
        return Subscription(self._follower)


class Stream(Writer):
    """Writes a stream inside a `with` block, and ends it with the block."""

    def __enter__(self) -> Self:
        run(self._enter())
        return self

    def __exit__(self, _type: object, exception: BaseException | None, _traceback: object) -> bool:
        return run(self._exit(exception))


class Relay:
    """The blocking form of `AsyncRelay`. Threads and greenlets can share it, and it survives a fork."""

    def __init__(self, url: str | Sequence[str], token: str | None = None, *, retry_for: Duration = 30) -> None:
        urls = node_urls(url)
        self._connections = Connections()
        self._io = BlockingIo(self._connections)
        self._http = Http(self._io, urls, token, retry_for)
        self._client = Client(self._http)

    def __enter__(self) -> Self:
        self._connections.is_closed = False
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Sends the messages that wait for a shared request, and closes the connections. Only `with` opens the client again."""
        try:
            run(finish_delayed(self._io))
        finally:
            self._connections.is_closed = True
            self._io.close()

    @overload
    def publish(
        self,
        channel: str,
        data: Any,
        *,
        name: str | None = ...,
        user: Id | None = ...,
        key: Id | None = ...,
        delay: Duration | None = ...,
        at: Time | None = ...,
        group: Id | None = ...,
        replace: bool = ...,
        priority: int | None = ...,
        traceparent: str | None = ...,
        tracestate: str | None = ...,
    ) -> Receipt: ...

    @overload
    def publish(
        self,
        channel: list[str] | tuple[str, ...],
        data: Any,
        *,
        name: str | None = ...,
        user: Id | None = ...,
        key: Id | None = ...,
        delay: Duration | None = ...,
        at: Time | None = ...,
        group: Id | None = ...,
        replace: bool = ...,
        priority: int | None = ...,
        traceparent: str | None = ...,
        tracestate: str | None = ...,
    ) -> list[Receipt]: ...

    def publish(self, channel: Any, data: Any, **options: Any) -> Any:
        """Publishes a message or adds a task, like `AsyncRelay.publish`."""
        return run(self._client.publish(channel, data, **options))

    publish_many = _blocking(Client.publish_many)
    history = _blocking(Client.history)
    close_stream = _blocking(Client.close_stream)
    create_feed = _blocking(Client.create_feed)
    occupancy = _blocking(Client.occupancy)
    recheck = _blocking(Client.recheck)
    task = _blocking(Client.task)
    result = _blocking(Client.result)
    cancel = _blocking(Client.cancel)
    cancel_group = _blocking(Client.cancel_group)
    groups = _blocking(Client.groups)
    pause = _blocking(Client.pause)
    resume = _blocking(Client.resume)
    schedule = _blocking(Client.schedule)
    unschedule = _blocking(Client.unschedule)
    delete_channel = _blocking(Client.delete_channel)
    request = _blocking(Client.request)

    def stream(
        self,
        channel: str,
        *,
        task: Task | None = None,
        interval: Duration | None = None,
        last_attempt: bool | None = None,
    ) -> Stream:
        """A writer for a closable channel. Pass the `task` that it belongs to, so that a failed attempt leaves it open for the next.

        For a job of another queue, such as Celery, pass `last_attempt` instead.
        """
        return Stream(self._http, channel, task, interval, last_attempt)

    def follow(self, channel: str, *, since: str | int | None = "now") -> Subscription:
        """Yields the events of a channel or a wildcard. After a lost connection, it resumes or reports a gap."""
        return Subscription(Follower(self._http, channel, since))

    def follow_feed(self, name: str, *, since: str | int = "all") -> Feed:
        """Like `follow`, and keeps the `occupancy` of the result current."""
        return Feed(FeedFollower(self._http, name, since))

    def work(
        self,
        queue: str,
        handler: Callable[[Task], object],
        *,
        concurrency: int = 1,
        lease: Duration | None = None,
        stop: Stop | None = None,
        time_limit: Duration | None = None,
        stop_timeout: Duration | None = None,
        results: bool = False,
        processes: int | None = None,
        max_tasks_per_process: int | None = None,
    ) -> None:
        """Like `AsyncRelay.work`. Handlers run in a pool of `concurrency` threads, or else in that many `processes`.

        A process runs one task at a time, and is replaced after `max_tasks_per_process`. It must be able to import the handler.
        """
        options = Options(
            queue, concurrency, lease, time_limit, stop_timeout, results, processes, max_tasks_per_process
        )
        work(self._http, self._connections, handler, options, stop)
