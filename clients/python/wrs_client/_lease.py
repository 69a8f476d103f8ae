"""One attempt at a task: runs the handler, keeps the lease meanwhile, and reports the result."""

import asyncio
import time
from collections.abc import Callable
from typing import Any

from ._errors import Nack, RelayError, Release
from ._events import Task
from ._http import RESPONSE_SECONDS, Backoff, Http, channel_path, duration, log, present
from ._io import HandlerNotRun, Handlers

ERROR_BYTES_MAX = 1024


def _error_text(error: BaseException) -> str | None:
    try:
        text = str(error) if isinstance(error, Nack) else f"{type(error).__name__}: {error}"
    except Exception:  # noqa: BLE001
        text = type(error).__name__
    return text.encode(errors="replace")[:ERROR_BYTES_MAX].decode(errors="ignore") or None


class Lease:
    """`interval` returns the time between two extensions."""

    def __init__(self, http: Http, queue: str, task: Task, lease: str, seconds: float, interval: Callable[[], float]) -> None:
        self._http = http
        self._task = task
        self._path = channel_path(queue, "leases", lease)
        self._seconds = seconds
        self._interval = interval
        self._deadline = time.monotonic() + seconds
        self._changed = http.io.flag()
        self._ended = http.io.flag()
        self._is_lost = False
        self._is_aborted = False
        self._has_ended = False
        self._was_interrupted = False
        self._error: BaseException | None = None

    def abort(self) -> None:
        """Interrupts the handler, and gives the task back."""
        self._is_aborted = True
        self._changed.set()

    async def run(self, handlers: Handlers, on_misuse: Callable[[BaseException], None]) -> None:
        """If the handler cannot run, this calls `on_misuse` and then gives the task back."""
        try:
            interrupt = handlers.start(self._task, self._on_end)
        except RuntimeError as error:
            on_misuse(error)
            return await self.release()
        try:
            await self._watch()
        except asyncio.CancelledError:
            # The event loop is shutting down.
            self._is_aborted = True
        except RuntimeError as error:
            on_misuse(error)
            self._is_aborted = True
        if not self._has_ended:
            self._task.cancelled.set()
            interrupt()
        # The task counts towards the concurrency until its handler has ended.
        while not self._has_ended:
            await self._changed.wait()
        if isinstance(self._error, HandlerNotRun):
            on_misuse(self._error)
            return await self.release()
        if not (self._was_interrupted or (self._is_aborted and isinstance(self._error, asyncio.CancelledError))):
            return await self._report()
        return None if self._is_lost else await self.release()

    async def release(self) -> None:
        await self._settle("release", {})

    def _on_end(self, error: BaseException | None) -> None:
        self._error, self._was_interrupted = error, self._task.cancelled.is_set()
        self._has_ended = True
        self._changed.set()
        self._ended.set()

    async def _watch(self) -> None:
        """Returns when the handler has ended or must end. It sends no request, so a silent server cannot delay it."""
        extend_at: float | None = time.monotonic() + self._interval()
        while not (self._has_ended or self._is_lost or self._is_aborted):
            now = time.monotonic()
            if now >= self._deadline:
                log.warning("The lease of task %s has expired, because it could not be extended. Its handler is cancelled.", self._task.cursor)
                self._is_lost = True
            elif extend_at is not None and now >= extend_at:
                extend_at = None
                self._http.io.spawn(self._extend(), self._on_extend_end)
            else:
                await self._changed.wait((extend_at or self._deadline) - now)

    def _on_extend_end(self, error: BaseException | None) -> None:
        if isinstance(error, Exception):
            log.warning("Cannot extend the lease of task %s: %s", self._task.cursor, error)

    async def _extend(self) -> None:
        backoff = Backoff()
        while not (self._has_ended or self._is_lost):
            sent_at = time.monotonic()
            # A silent node must leave time to ask another one.
            timeout = min(max((self._deadline - sent_at) / 2, 1), RESPONSE_SECONDS)
            try:
                await self._http.send("POST", f"{self._path}/extend", {"for": duration(self._seconds)}, urgent=True, timeout=timeout)
            except RelayError as error:
                if self._has_ended or self._is_lost:
                    return
                if error.code == "lease-lost" or error.status == 404:
                    return self._on_lost(error)
                log.warning("Cannot extend the lease of task %s: %s", self._task.cursor, error)
                await self._ended.wait(min(backoff.after(error), self._interval()))
            else:
                backoff, self._deadline = Backoff(), sent_at + self._seconds
                await self._ended.wait(max(sent_at + self._interval() - time.monotonic(), 0))

    def _on_lost(self, error: RelayError) -> None:
        if error.code == "lease-lost" and time.monotonic() < self._deadline:
            log.info("Task %s was cancelled.", self._task.cursor)
        else:
            log.warning("The lease of task %s is lost, and its handler is cancelled: %s", self._task.cursor, error)
        self._is_lost = True
        self._changed.set()

    async def _report(self) -> None:
        error = self._error
        if error is None:
            await self._settle("ack", {})
        elif isinstance(error, Release):
            await self._settle("release", {}, error.delay)
        elif isinstance(error, Nack):
            await self._settle("nack", {"dead": bool(error.dead), "error": _error_text(error)}, error.delay)
        else:
            log.error("Task %s failed in attempt %d.", self._task.cursor, self._task.attempt, exc_info=error)
            await self._settle("nack", {"error": _error_text(error)})

    async def _settle(self, action: str, options: dict[str, Any], delay: float | None = None) -> None:
        # A worker that is being cancelled does not wait for a server that is down.
        send = self._http.send if self._is_aborted else self._http.request
        try:
            await send("POST", f"{self._path}/{action}", present(options | {"delay": duration(delay)}), urgent=True)
        except (RelayError, TypeError, ValueError, OverflowError) as error:
            if delay is not None and (not isinstance(error, RelayError) or error.status == 400):
                log.error("The delay %r of task %s is invalid, and is ignored: %s", delay, self._task.cursor, error)
                await self._settle(action, options)
            else:
                log.warning("Cannot %s task %s: %s", action, self._task.cursor, error)
