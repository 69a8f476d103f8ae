"""I/O on the caller's event loop."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine
from typing import Any

import httpx

from ._connections import Clients, Connections
from ._io import REQUESTS_MAX, OnEnd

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


class _Lines:
    def __init__(self, response: httpx.Response) -> None:
        self.response = response
        self._lines = response.aiter_lines()

    async def next(self) -> str | None:
        return await anext(self._lines, None)

    async def interrupt(self) -> None:
        await self.response.aclose()

    async def close(self) -> None:
        await self.response.aclose()


class _Pool:
    def __init__(self, connections: Connections) -> None:
        self._clients = Clients(lambda: httpx.AsyncClient(**connections.httpx_options))
        # Closing the pool must end the streaming responses, so they have a client that is never lent.
        self._streaming: httpx.AsyncClient | None = None
        self.slots = asyncio.Semaphore(REQUESTS_MAX)
        self.local: Any = None
        self.lifetime = self._close_with_loop()

    async def send(self, request: httpx.Request) -> httpx.Response:
        # A cancellation here is harmless. After the request, it would lose the response.
        await self._close_expired()
        client = self._clients.take()
        try:
            return await client.send(request)
        finally:
            self._clients.put(client)
            if self._clients.is_closed:
                await self._close_expired()

    async def open(self, request: httpx.Request) -> httpx.Response:
        self._streaming = self._streaming or self._clients.take()
        return await self._streaming.send(request, stream=True)

    async def _close_expired(self) -> None:
        for client in self._clients.take_expired():
            await client.aclose()

    async def _close_with_loop(self) -> AsyncGenerator[None]:
        """A loop closes its unfinished generators when it shuts down. asyncio has no other hook for that."""
        try:
            yield
        finally:
            self._clients.is_closed = True
            if self._streaming:
                self._clients.put(self._streaming)
            await self._close_expired()


class AsyncIo:
    def __init__(self, connections: Connections) -> None:
        self._connections = connections
        # A connection works only in the loop that has opened it.
        self._pools: dict[asyncio.AbstractEventLoop, _Pool] = {}

    async def _pool(self) -> _Pool:
        self._connections.check_open()
        loop = asyncio.get_running_loop()
        if (pool := self._pools.get(loop)) is None:
            for other in list(self._pools):
                if other.is_closed():
                    self._pools.pop(other, None)
            pool = self._pools[loop] = _Pool(self._connections)
            await anext(pool.lifetime)
        return pool

    async def close(self) -> None:
        if pool := self._pools.pop(asyncio.get_running_loop(), None):
            await pool.lifetime.aclose()

    async def send(self, build: Callable[[], httpx.Request]) -> httpx.Response:
        pool = await self._pool()
        async with pool.slots:
            self._connections.check_open()
            return await pool.send(build())

    async def open(self, request: httpx.Request) -> _Lines:
        response = await (await self._pool()).open(request)
        if not response.is_success:
            try:
                await response.aread()
            finally:
                await response.aclose()
        return _Lines(response)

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
