"""I/O on the caller's event loop."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine
from typing import TYPE_CHECKING, Any

from ._connections import Connections, import_transport
from ._io import REQUESTS_MAX, Body, OnEnd, Request, Response

if TYPE_CHECKING:
    from ._transport_aiohttp import Transport

# An event loop keeps only weak references to its tasks.
_jobs: set[asyncio.Task[Any]] = set()


class _Flag:
    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._event = asyncio.Event()

    def set(self) -> None:
        # If the loop is closed, nobody waits.
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._event.set)

    async def wait(self, seconds: float | None = None) -> None:
        timer = None if seconds is None else self._loop.call_later(seconds, self._event.set)
        try:
            await self._event.wait()
            self._event.clear()
        finally:
            if timer:
                timer.cancel()


class _Signal:
    def __init__(self) -> None:
        self._is_set = False
        self._waiter: asyncio.Future[None] | None = None

    def set(self) -> None:
        self._is_set = True
        self._wake()

    def _wake(self) -> None:
        if self._waiter and not self._waiter.done():
            self._waiter.set_result(None)

    async def wait(self, seconds: float | None = None) -> bool:
        if not self._is_set:
            loop = asyncio.get_running_loop()
            self._waiter = loop.create_future()
            timer = None if seconds is None else loop.call_later(seconds, self._wake)
            try:
                await self._waiter
            finally:
                if timer:
                    timer.cancel()
        return self._is_set


class _Pool:
    def __init__(self, transport: Transport) -> None:
        self.transport = transport
        self.slots = asyncio.Semaphore(REQUESTS_MAX)
        self.local: Any = None
        self.is_closed = False
        self.lifetime = self._close_with_loop()

    async def _close_with_loop(self) -> AsyncGenerator[None]:
        """A loop closes its unfinished generators when it shuts down. asyncio has no other hook for that."""
        try:
            yield
        finally:
            self.is_closed = True
            await self.transport.close()


class AsyncIo:
    def __init__(self, connections: Connections) -> None:
        self._connections = connections
        self._create_transport: type[Transport] = import_transport("._transport_aiohttp").Transport
        # A connection works only in the loop that has opened it.
        self._pools: dict[asyncio.AbstractEventLoop, _Pool] = {}

    async def _pool(self) -> _Pool:
        self._connections.check_open()
        loop = asyncio.get_running_loop()
        if (pool := self._pools.get(loop)) is None or pool.is_closed:
            for other in list(self._pools):
                if other.is_closed() and (ended := self._pools.pop(other, None)):
                    ended.transport.abandon()
            pool = self._pools[loop] = _Pool(self._create_transport(self._connections))
            await anext(pool.lifetime)
        return pool

    async def close(self) -> None:
        if pool := self._pools.pop(asyncio.get_running_loop(), None):
            await pool.lifetime.aclose()

    async def send(self, build: Callable[[], Request]) -> Response:
        while True:
            pool = await self._pool()
            async with pool.slots:
                # The client may have been closed, and even opened again, during the wait.
                self._connections.check_open()
                if not pool.is_closed:
                    return await pool.transport.send(build())

    async def open(self, request: Request) -> tuple[Response, Body]:
        return await (await self._pool()).transport.open(request)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    @contextlib.asynccontextmanager
    async def separate(self, connections: Connections) -> AsyncIterator[AsyncIo]:
        io = AsyncIo(connections)
        try:
            yield io
        finally:
            await io.close()

    def flag(self) -> _Flag:
        return _Flag()

    def signal(self) -> _Signal:
        return _Signal()

    async def local[T](self, create: Callable[[], T]) -> T:
        pool = await self._pool()
        value: T = pool.local or create()
        pool.local = value
        return value

    def all_local(self) -> list[Any]:
        return [pool.local for loop, pool in self._pools.copy().items() if pool.local and loop.is_running()]

    def spawn(self, job: Coroutine[Any, Any, None], on_end: OnEnd) -> None:
        def end(ended: asyncio.Task[None]) -> None:
            _jobs.discard(ended)
            on_end(asyncio.CancelledError() if ended.cancelled() else ended.exception())

        running = asyncio.create_task(job)
        _jobs.add(running)
        running.add_done_callback(end)
