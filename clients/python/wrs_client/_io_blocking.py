"""I/O with blocking sockets and threads. It uses no event loop, so it also works under gevent."""

import contextlib
import os
import queue
import sys
import threading
import time
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import TYPE_CHECKING, Any

from ._connections import Connections, import_transport
from ._io import REQUESTS_MAX, Body, OnEnd, Request, Response

if TYPE_CHECKING:
    from ._transport_urllib3 import Transport


def run[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs logic that uses `BlockingIo` in the calling thread. Nothing suspends it, so one step completes it."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    coroutine.close()
    raise RuntimeError("The blocking client has awaited an event loop.")


def _report(call: Callable[[], object]) -> BaseException | None:
    try:
        call()
    except BaseException as error:  # noqa: BLE001
        return error
    return None


class _Flag:
    def __init__(self) -> None:
        self._event = threading.Event()

    def set(self) -> None:
        if not self._event.is_set():
            self._event.set()

    async def wait(self, seconds: float | None = None) -> None:
        self._event.wait(seconds)
        self._event.clear()


class _Signal:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()

    def set(self) -> None:
        self._lock.release()

    async def wait(self, seconds: float | None = None) -> bool:
        return self._lock.acquire(timeout=-1 if seconds is None else seconds)


def _locks_block_greenlets() -> bool:
    """After `patch_all(thread=False)`, a greenlet that waits for a lock stops the greenlet that would release it."""
    monkey = sys.modules.get("gevent.monkey")
    return bool(monkey and monkey.is_module_patched("socket") and not monkey.is_module_patched("threading"))


def _gevent_thread() -> int | None:
    """Identifies the real thread if gevent has replaced threads. A greenlet runs only while its own real thread waits for gevent."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey.get_original("_thread", "get_ident")() if monkey and monkey.is_module_patched("threading") else None


class _Slots:
    """A semaphore. That of `threading` is written in Python, and adds much to the cost of a request when threads compete for it."""

    def __init__(self, count: int) -> None:
        self._free: queue.SimpleQueue[None] = queue.SimpleQueue()
        for _ in range(count):
            self._free.put(None)

    def __enter__(self) -> None:
        self._free.get()

    def __exit__(self, *_: object) -> None:
        self._free.put(None)


class _Pool:
    def __init__(self, transport: Transport, is_limited: bool) -> None:
        self.transport = transport
        self.local: dict[int | None, Any] = {}
        self.slots = _Slots(REQUESTS_MAX) if is_limited else contextlib.nullcontext()


class BlockingIo:
    """Unless it `is_limited`, no request waits for another, so the caller must limit their number."""

    def __init__(self, connections: Connections, *, is_limited: bool = True) -> None:
        self._connections = connections
        self._is_limited = is_limited
        self._create_transport: type[Transport] = import_transport("._transport_urllib3").Transport
        # By process id, because a forked child must use neither its parent's sockets nor its locks.
        self._pools: dict[int, _Pool] = {}

    def _pool(self) -> _Pool:
        self._connections.check_open()
        return self._pools.get(os.getpid()) or self._pools.setdefault(
            os.getpid(), _Pool(self._create_transport(self._connections), self._is_limited)
        )

    def close(self) -> None:
        if pool := self._pools.pop(os.getpid(), None):
            pool.transport.close()

    async def send(self, build: Callable[[], Request]) -> Response:
        pool = self._pool()
        with pool.slots:
            self._connections.check_open()
            return pool.transport.send(build())

    async def open(self, request: Request) -> tuple[Response, Body]:
        return self._pool().transport.open(request)

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251

    @contextlib.asynccontextmanager
    async def separate(self, connections: Connections) -> AsyncIterator[BlockingIo]:
        with contextlib.closing(BlockingIo(connections)) as io:
            yield io

    def flag(self) -> _Flag:
        return _Flag()

    def signal(self) -> _Signal:
        return _Signal()

    async def local[T](self, create: Callable[[], T]) -> T | None:
        if _locks_block_greenlets():
            return None
        values, thread = self._pool().local, _gevent_thread()
        value: T = values.get(thread) or values.setdefault(thread, create())
        return value

    def all_local(self) -> list[Any]:
        pool = self._pools.get(os.getpid())
        return list(pool.local.copy().values()) if pool else []

    def spawn(self, job: Coroutine[Any, Any, None], on_end: OnEnd) -> None:
        try:
            threading.Thread(target=lambda: on_end(_report(lambda: run(job))), name="wrs_client", daemon=True).start()
        except RuntimeError:
            job.close()
            raise
