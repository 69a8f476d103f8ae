"""Leases tasks for as long as a worker runs."""

import functools
import inspect
import time

from ._errors import RelayError
from ._events import parse_task
from ._http import Backoff, Http, channel_path, duration, log
from ._io import Handler, Handlers
from ._lease import Lease
from ._signals import Stop

# A request for tasks is never abandoned, because a lost response costs an attempt. So this is how long an idle worker takes to stop.
WAIT = "2s"
LEASES_MAX = 1000
EXTENSIONS_PER_LEASE = 3
# Only an extension tells a worker that its task was cancelled. They are sent this often, within a limit for the whole worker.
EXTENSION_SECONDS = 2
EXTENSIONS_PER_SECOND = 50
STOP_CHECK_SECONDS = 0.1


def check_handler(handler: Handler) -> None:
    """Refuses a handler that would fail every task."""
    if not callable(handler):
        raise TypeError(f"The handler must be a function, not {type(handler).__name__}.")
    try:
        signature = inspect.signature(handler, follow_wrapped=False)
    except ValueError:
        # Some built-in functions have no signature.
        return
    try:
        signature.bind(None)
    except TypeError as error:
        raise TypeError(f"The handler must take the task as its only argument: {error}") from None


class Worker:
    def __init__(self, http: Http, queue: str, handlers: Handlers, concurrency: int, lease: float) -> None:
        if concurrency < 1:
            raise ValueError("concurrency must be at least 1.")
        self._http = http
        self._queue = queue
        self._handlers = handlers
        self._concurrency = concurrency
        self._lease = lease
        self._running: set[Lease] = set()
        self._changed = http.io.flag()
        self._error: BaseException | None = None

    async def run(self, stop: Stop) -> None:
        """Returns or raises only after all handlers have ended."""
        try:
            try:
                await self._dispatch(stop)
            except Exception as error:  # noqa: BLE001
                self._fail(error)
            await self._drain()
        except GeneratorExit:
            raise
        except BaseException as interruption:
            # The program's own signal handler may exit. That is the same request as the one to stop.
            if not (isinstance(interruption, SystemExit | KeyboardInterrupt) and stop.is_set()):
                for lease in self._running.copy():
                    lease.abort()
            await self._drain()
            raise
        if self._error:
            raise self._error

    def _fail(self, error: BaseException) -> None:
        self._error = self._error or error

    async def _drain(self) -> None:
        while self._running:
            await self._changed.wait()

    async def _dispatch(self, stop: Stop) -> None:
        backoff = Backoff()
        resume_at = 0.0
        while not (stop.is_set() or self._error):
            if (room := self._concurrency - len(self._running)) < 1:
                await self._changed.wait()
            elif (pause := resume_at - time.monotonic()) > 0:
                await self._http.io.sleep(min(pause, STOP_CHECK_SECONDS))
            else:
                try:
                    await self._start_tasks(min(room, LEASES_MAX))
                    backoff = Backoff()
                except RelayError as error:
                    if not error.is_temporary:
                        raise
                    log.warning("Cannot lease from %s: %s", self._queue, error)
                    resume_at = time.monotonic() + backoff.after(error)

    async def _start_tasks(self, limit: int) -> None:
        options = {"limit": limit, "wait": WAIT, "for": duration(self._lease)}
        leased = await self._http.send("POST", channel_path(self._queue, "leases"), options, urgent=True)
        for message in leased["data"]:
            lease = Lease(self._http, self._queue, parse_task(message, self._queue), message["lease"], self._lease, self._extension_interval)
            if self._error or not self._start(lease):
                await lease.release()

    def _start(self, lease: Lease) -> bool:
        self._running.add(lease)
        try:
            self._http.io.spawn(lease.run(self._handlers, self._fail), functools.partial(self._on_end, lease))
        except RuntimeError as error:
            # No thread could be started.
            self._on_end(lease, error)
            return False
        return True

    def _on_end(self, lease: Lease, error: BaseException | None) -> None:
        if isinstance(error, Exception):
            self._fail(error)
        self._running.discard(lease)
        self._changed.set()

    def _extension_interval(self) -> float:
        return min(self._lease / EXTENSIONS_PER_LEASE, max(EXTENSION_SECONDS, len(self._running) / EXTENSIONS_PER_SECOND))
