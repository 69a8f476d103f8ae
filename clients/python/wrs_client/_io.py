"""The interface between the logic of the package and its I/O.

The logic is written once, as coroutines that await nothing but these interfaces. `_io_asyncio` implements them on the caller's
event loop. `_io_blocking` implements them with blocking calls, so there a coroutine never suspends and needs no event loop.
"""

from collections.abc import Callable, Coroutine, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple, Protocol

from ._connections import Address, Connections

# The requests in flight, each of which needs a connection. Further ones wait.
REQUESTS_MAX = 16

OnEnd = Callable[[BaseException | None], None]
"""Called exactly once, with the exception that has ended a job."""


@dataclass(slots=True)
class Request:
    method: str
    node: Address
    target: str
    headers: dict[str, str]
    content: bytes
    connect_seconds: float
    silent_seconds: float
    """How long the upload, and each wait for a part of the response, may take."""
    upload_seconds: float
    """The part of `silent_seconds` that is allowed for the size of the content."""


class Response(NamedTuple):
    status: int
    headers: Mapping[str, str]
    """Their names are case-insensitive."""
    content: bytes

    @property
    def is_success(self) -> bool:
        return 200 <= self.status < 300


class NetworkError(Exception):
    """A request has no complete response. Only with the kind `unreachable` is it certain that nothing was sent."""

    def __init__(self, kind: Literal["unreachable", "timeout", "broken"], text: str = "") -> None:
        super().__init__(kind, text)
        self.kind, self.text = kind, text

    @classmethod
    def of(cls, error: Exception, kind: Literal["unreachable", "timeout", "broken"]) -> NetworkError:
        """The library's error is not kept as a cause, because it can hold the request with its token."""
        return cls(kind, f"{type(error).__name__}: {error}".removesuffix(": "))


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


class Body(Protocol):
    """The body of a streaming response."""

    async def read(self) -> bytes:
        """Returns what has arrived, or nothing at the end."""

    async def interrupt(self) -> None:
        """Makes a `read` that is running in another thread or task fail. That reader then calls `close`."""

    async def close(self) -> None: ...


class Io(Protocol):
    async def send(self, build: Callable[[], Request]) -> Response:
        """Builds the request when its turn has come."""

    async def open(self, request: Request) -> tuple[Response, Body]:
        """The response has no content. The caller must close the body."""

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
