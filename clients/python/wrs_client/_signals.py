"""Turns SIGINT and SIGTERM into a request to stop, for all workers of the process."""

import contextlib
import os
import signal
import threading
import time
from collections.abc import Iterator
from types import FrameType
from typing import Any, Protocol

from ._values import refusal

NUMBERS = (signal.SIGINT, signal.SIGTERM)
# `npm start`, `uv run` and `timeout` pass on a signal that their whole process group has received, so it arrives twice.
REPEAT_SECONDS = 0.5


class Stop(Protocol):
    """A `threading.Event` or an `asyncio.Event`."""

    def is_set(self) -> bool: ...


def _belongs_to_program(handler: Any) -> bool:
    """The handlers of Python and of `asyncio.run` would interrupt running tasks."""
    return (
        callable(handler)
        and handler is not signal.default_int_handler
        and getattr(getattr(handler, "func", handler), "__module__", None) != "asyncio.runners"
    )


class Signals:
    """The first signal stops the workers, and a later one ends the process.

    A handler that the program has installed, as a web server does, gets both and decides when the process ends.
    """

    def __init__(self) -> None:
        self._workers = 0
        self._previous: dict[int, Any] = {}
        self._received_at: float | None = None
        self._is_ignoring = False
        self._forking = threading.local()
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(before=self._block, after_in_parent=self._unblock, after_in_child=self._forget)

    def is_set(self) -> bool:
        return self._received_at is not None

    def has_program_handler(self) -> bool:
        """Any thread can call this."""
        installed = {number: signal.getsignal(number) for number in NUMBERS}
        return any(
            _belongs_to_program(self._previous[number] if handler == self._receive else handler)
            for number, handler in installed.items()
        )

    @contextlib.contextmanager
    def unless(self, stop: Stop | None) -> Iterator[Stop]:
        if stop is not None:
            if not hasattr(stop, "is_set"):
                raise refusal("stop", "a threading.Event or an asyncio.Event", stop)
            yield stop
            return
        if threading.current_thread() is not threading.main_thread():
            raise ValueError("Only the main thread receives signals. Pass an event as `stop`.")
        if self._workers == 0:
            self._received_at = None
            self._previous = {number: signal.getsignal(number) for number in NUMBERS}
            for number in NUMBERS:
                signal.signal(number, self._receive)
        self._workers += 1
        try:
            yield self
        finally:
            self._workers = max(self._workers - 1, 0)
            if self._workers == 0:
                self._restore()

    @contextlib.contextmanager
    def ignored(self) -> Iterator[None]:
        """Unlike `SIG_IGN`, this does not apply to the processes that are started meanwhile."""
        self._is_ignoring = True
        try:
            with self.unless(None):
                yield
        finally:
            self._is_ignoring = False

    def _restore(self) -> None:
        for number, handler in self._previous.items():
            # The program may have installed another handler since.
            if signal.getsignal(number) == self._receive:
                signal.signal(number, signal.SIG_DFL if handler is None else handler)

    def _receive(self, number: int, frame: FrameType | None) -> None:
        now = time.monotonic()
        if self._is_ignoring or (self._received_at is not None and now < self._received_at + REPEAT_SECONDS):
            return
        is_first, self._received_at = self._received_at is None, now
        if _belongs_to_program(previous := self._previous[number]):
            previous(number, frame)
        elif not is_first or self._workers == 0:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)

    def _block(self) -> None:
        """Holds back a signal for the child until it has restored the handlers."""
        self._forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, NUMBERS) if self._workers else None

    def _unblock(self) -> None:
        if (mask := getattr(self._forking, "mask", None)) is not None:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def _forget(self) -> None:
        """A forked child has no workers, so `terminate` must end it."""
        self._is_ignoring = False
        if self._workers:
            self._workers = 0
            self._restore()
        self._unblock()


signals = Signals()
