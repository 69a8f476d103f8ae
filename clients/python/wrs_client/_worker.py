"""Leases tasks, extends the leases while their handlers run, and reports the results."""

import asyncio
import contextlib
import signal
import threading
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, Protocol

from ._events import Task, parse_task
from ._http import Backoff, Http, RelayError, channel_path, duration, log, present

# A request for tasks is never abandoned, because a lost response costs an attempt. So this is how long an idle worker takes to stop.
WAIT = "2s"
LEASES_MAX = 1000
EXTENSIONS_PER_LEASE = 3
ERROR_BYTES_MAX = 1024


class Nack(Exception):
    """Raise it in a handler to fail the attempt. `delay` replaces the backoff, and `dead` makes the task a dead letter."""

    def __init__(self, error: str = "", *, delay: float | None = None, dead: bool = False) -> None:
        super().__init__(error)
        self.delay = delay
        self.dead = dead


class Release(Exception):
    """Raise it in a handler to give the task back without using an attempt."""

    def __init__(self, *, delay: float | None = None) -> None:
        super().__init__()
        self.delay = delay


def _error_text(text: str) -> str | None:
    return text.encode(errors="replace")[:ERROR_BYTES_MAX].decode(errors="ignore") or None


class Stop(Protocol):
    """A `threading.Event` or an `asyncio.Event`."""

    def is_set(self) -> bool: ...


class Signals:
    """Turns the first SIGINT or SIGTERM into a request to stop, for all workers. The second one ends the process."""

    def __init__(self) -> None:
        self._workers = 0
        self._previous: dict[int, Any] = {}
        self._stop = threading.Event()

    @contextlib.contextmanager
    def unless(self, stop: Stop | None) -> Iterator[Stop]:
        if stop is not None:
            yield stop
            return
        if threading.current_thread() is not threading.main_thread():
            raise ValueError("Only the main thread receives signals. Pass an event as `stop`.")
        if self._workers == 0:
            self._stop = threading.Event()
            self._previous = {number: signal.signal(number, self._receive) for number in (signal.SIGINT, signal.SIGTERM)}
        self._workers += 1
        try:
            yield self._stop
        finally:
            self._workers -= 1
            if self._workers == 0:
                for number, handler in self._previous.items():
                    signal.signal(number, handler)

    def _receive(self, *_: object) -> None:
        self._stop.set()
        for number in self._previous:
            signal.signal(number, signal.SIG_DFL)


signals = Signals()


class Worker:
    def __init__(self, http: Http, queue: str, handler: Callable[[Task], Awaitable[object]], lease: float) -> None:
        # A burst of publishes must not delay the extension of a lease.
        self._http = http.with_own_slots()
        self._queue = queue
        self._handler = handler
        self._lease = lease

    async def run(self, concurrency: int, stop: Stop) -> None:
        if concurrency < 1:
            raise ValueError("concurrency must be at least 1.")
        running: set[asyncio.Task[None]] = set()
        try:
            try:
                await self._dispatch(running, concurrency, stop)
            except RelayError:
                await asyncio.gather(*running)
                raise
            await asyncio.gather(*running)
        finally:
            for attempt in running:
                attempt.cancel()

    async def _dispatch(self, running: set[asyncio.Task[None]], concurrency: int, stop: Stop) -> None:
        backoff = Backoff()
        while not stop.is_set():
            if len(running) >= concurrency:
                await asyncio.wait(running, return_when=asyncio.FIRST_COMPLETED)
                continue
            options = {"limit": min(concurrency - len(running), LEASES_MAX), "wait": WAIT, "for": duration(self._lease)}
            try:
                leased = await self._http.send("POST", channel_path(self._queue, "leases"), options)
            except RelayError as error:
                if not error.is_temporary:
                    raise
                log.warning("Cannot lease from %s: %s", self._queue, error)
                await asyncio.sleep(backoff.after(error))
                continue
            backoff = Backoff()
            for message in leased["data"]:
                attempt = asyncio.create_task(self._attempt(parse_task(message), message["lease"]))
                running.add(attempt)
                attempt.add_done_callback(running.discard)

    async def _attempt(self, task: Task, lease: str) -> None:
        handling = asyncio.create_task(self._handle(task))
        extending = asyncio.create_task(self._extend(task, lease))
        try:
            await asyncio.wait([handling, extending], return_when=asyncio.FIRST_COMPLETED)
        finally:
            extending.cancel()
            if not handling.done():
                task.cancelled.set()
                handling.cancel()
        # The task counts towards the concurrency until its handler has ended.
        await asyncio.wait([handling])
        if task.cancelled.is_set() or handling.cancelled():
            return
        action, options = handling.result()
        try:
            await self._http.request("POST", channel_path(self._queue, "leases", lease, action), present(options))
        except RelayError as error:
            log.warning("Cannot %s task %s: %s", action, task.cursor, error)

    async def _handle(self, task: Task) -> tuple[str, dict[str, Any]]:
        """Returns the request that ends the attempt, and its options."""
        try:
            await self._handler(task)
        except Release as release:
            return "release", {"delay": duration(release.delay)}
        except Nack as nack:
            return "nack", {"delay": duration(nack.delay), "dead": nack.dead, "error": _error_text(str(nack))}
        except Exception as error:  # noqa: BLE001
            log.exception("Task %s failed in attempt %d.", task.cursor, task.attempt)
            return "nack", {"error": _error_text(f"{type(error).__name__}: {error}")}
        return "ack", {}

    async def _extend(self, task: Task, lease: str) -> None:
        """Returns when the lease is lost."""
        while True:
            await asyncio.sleep(self._lease / EXTENSIONS_PER_LEASE)
            try:
                await self._http.request("POST", channel_path(self._queue, "leases", lease, "extend"), {"for": duration(self._lease)})
            except RelayError as error:
                log.warning("Cannot extend the lease of task %s: %s", task.cursor, error)
                if error.code == "lease-lost" or error.status == 404:
                    return
