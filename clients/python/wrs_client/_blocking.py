"""The blocking client. It runs the asyncio client on one background thread per process."""

import asyncio
import functools
import inspect
import os
import threading
from collections.abc import (
    AsyncGenerator,
    Callable,
    Coroutine,
    Generator,
    Iterator,
    Sequence,
)
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Concatenate, ParamSpec, TypeVar

from ._events import Event, Occupancy, Task
from ._follow import AsyncFeed
from ._relay import AsyncRelay
from ._worker import Stop, signals

P = ParamSpec("P")
T = TypeVar("T")

# By process id, because a forked child has neither its parent's threads nor the right to use its sockets.
_loops: dict[int, asyncio.AbstractEventLoop] = {}


def _loop() -> asyncio.AbstractEventLoop:
    if os.getpid() not in _loops:
        loop = asyncio.new_event_loop()
        if _loops.setdefault(os.getpid(), loop) is loop:
            threading.Thread(target=loop.run_forever, name="wrs_client", daemon=True).start()
        else:
            loop.close()
    return _loops[os.getpid()]


def _run(coroutine: Coroutine[Any, Any, T]) -> T:
    future = asyncio.run_coroutine_threadsafe(coroutine, _loop())
    try:
        return future.result()
    finally:
        # Takes effect after an interrupt.
        future.cancel()


def _iterate(events: AsyncGenerator[Event, None]) -> Generator[Event, None, None]:
    """If the caller stops early, the event loop closes `events` when it is garbage collected."""

    async def advance() -> Event | None:
        return await anext(events, None)

    while event := _run(advance()):
        yield event


def _blocking(method: Callable[Concatenate[AsyncRelay, P], Coroutine[Any, Any, T]]) -> Callable[Concatenate["Relay", P], T]:
    @functools.wraps(method)
    def call(self: "Relay", /, *args: P.args, **kwargs: P.kwargs) -> T:
        return _run(method(self._client(), *args, **kwargs))

    return call


class Feed:
    """The events of a feed. Iterate over it once."""

    def __init__(self, feed: AsyncFeed) -> None:
        self._feed = feed

    @property
    def occupancy(self) -> Occupancy:
        """A copy of the state after the latest event. It is empty until the first `resync`. Any thread can read it."""
        return self._feed.occupancy

    def __iter__(self) -> Iterator[Event]:
        return _iterate(self._feed.__aiter__())


class Relay:
    """The blocking form of `AsyncRelay`. Threads can share it, and it survives a fork."""

    def __init__(self, url: str | Sequence[str], token: str | None = None, *, retry_for: float = 30) -> None:
        self._create = functools.partial(AsyncRelay, url, token, retry_for=retry_for)
        self._clients = {os.getpid(): self._create()}

    def _client(self) -> AsyncRelay:
        return self._clients.get(os.getpid()) or self._clients.setdefault(os.getpid(), self._create())

    def __enter__(self) -> "Relay":  # noqa: PYI034
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    close = _blocking(AsyncRelay.close)
    publish = _blocking(AsyncRelay.publish)
    close_stream = _blocking(AsyncRelay.close_stream)
    create_feed = _blocking(AsyncRelay.create_feed)
    occupancy = _blocking(AsyncRelay.occupancy)
    recheck = _blocking(AsyncRelay.recheck)
    cancel = _blocking(AsyncRelay.cancel)
    request = _blocking(AsyncRelay.request)

    def follow(self, channel: str, *, since: str = "now") -> Generator[Event, None, None]:
        """Yields the events of a channel or a wildcard. After a lost connection, it resumes or reports a gap."""
        return _iterate(self._client().follow(channel, since=since))

    def follow_feed(self, name: str, *, since: str = "all") -> Feed:
        """Like `follow`, and keeps the `occupancy` of the result current."""
        return Feed(self._client().follow_feed(name, since=since))

    def work(self, queue: str, handler: Callable[[Task], object], *, concurrency: int = 1, lease: float = 30, stop: Stop | None = None) -> None:
        """Like `AsyncRelay.work`. Handlers run in a pool of `concurrency` threads."""
        if inspect.iscoroutinefunction(handler):
            raise TypeError("An async handler needs AsyncRelay.")

        async def handle(task: Task) -> None:
            result = asyncio.wrap_future(threads.submit(handler, task))
            try:
                await asyncio.shield(result)
            except asyncio.CancelledError:
                # A thread cannot be interrupted.
                await result

        with signals.unless(stop) as stopping, ThreadPoolExecutor(concurrency, "wrs_client-task") as threads:
            _run(self._client().work(queue, handle, concurrency=concurrency, lease=lease, stop=stopping))
