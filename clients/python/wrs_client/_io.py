"""The interface between the logic of the package and its I/O.

The logic is written once, as coroutines that await nothing but these interfaces. `_io_asyncio` implements them on the caller's
event loop. `_io_blocking` implements them with blocking calls, so there a coroutine never suspends and needs no event loop.
"""

from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol

import httpx

from ._connections import Connections

# The requests in flight, each of which needs a connection. Further ones wait.
REQUESTS_MAX = 16

OnEnd = Callable[[BaseException | None], None]
"""Called exactly once, with the exception that has ended a job."""


class Flag(Protocol):
    """An event with one waiter."""

    def set(self) -> None: ...

    async def wait(self, seconds: float | None = None) -> None:
        """Waits until the flag is set or the time has passed, and clears it. The caller then checks its own condition."""


class Signal(Protocol):
    """A cheaper `Flag`, which is set once. With asyncio, only its own event loop can set it."""

    def set(self) -> None: ...

    async def wait(self, seconds: float | None = None) -> bool:
        """Returns false if the time has passed. Only then may the caller wait again."""


class Lines(Protocol):
    """A streaming response. Unless it is a success, its body has been read."""

    response: httpx.Response

    async def next(self) -> str | None: ...

    async def interrupt(self) -> None:
        """Makes a `next` that is running in another thread or task fail. That reader then calls `close`."""

    async def close(self) -> None: ...


class Io(Protocol):
    async def send(self, build: Callable[[], httpx.Request]) -> httpx.Response:
        """Builds the request when its turn has come."""

    async def open(self, request: httpx.Request) -> Lines: ...

    async def sleep(self, seconds: float) -> None: ...

    def separate(self, connections: Connections) -> AbstractAsyncContextManager[Io]:
        """I/O of the same kind for other nodes. Its connections are closed at the end of the block."""

    def flag(self) -> Flag:
        """A flag that any thread can set."""

    def signal(self) -> Signal: ...

    async def local[T](self, create: Callable[[], T]) -> T | None:
        """The one value that the callers of this process or event loop share, or `None` if they cannot wait for each other."""

    def all_local(self) -> list[Any]:
        """The values of `local` in this process, except those of event loops that are not running."""

    def spawn(self, job: Coroutine[Any, Any, None], on_end: OnEnd) -> None:
        """Runs `job` concurrently."""
