"""The interface between a worker and the threads, asyncio tasks or processes that run its handler."""

import threading
import time
from collections.abc import Callable
from typing import Protocol

from .._cancellation import Cancellation
from .._events import Task
from .outcome import Outcome

# How long a handler has to end after its cancellation.
GRACE_SECONDS = 10


class Call:
    """One call of the handler. It is the only object that the worker's thread shares with the handler's."""

    def __init__(self, task: Task, cancellation: Cancellation, on_end: Callable[[Outcome], None]) -> None:
        self.task = task
        self.cancellation = cancellation
        self.began_at: float | None = None
        self.has_ended = False
        self._on_end = on_end
        # A call can wait for a blocked event loop or a new process. Whichever side takes this first decides whether it runs.
        self._claim = threading.Lock()

    def begin(self) -> bool:
        """Returns false if the worker has withdrawn the call."""
        if not self._claim.acquire(blocking=False):
            return False
        self.began_at = time.monotonic()
        return True

    def end(self, outcome: Outcome) -> None:
        """Must be called once, if `begin` has returned true."""
        self.has_ended = True
        self._on_end(outcome)

    def withdraw(self) -> bool:
        """Returns false if the call has begun."""
        return self._claim.acquire(blocking=False)


class Handlers(Protocol):
    """Only the worker's thread calls these methods."""

    can_kill: bool
    """Whether a call always ends soon after its cancellation."""

    def capacity(self) -> int:
        """How many calls can run now, including those that do. Raises if the worker must end."""

    def silent_seconds(self, now: float) -> float:
        """How long the event loop of the handlers has not responded. Call it regularly."""

    def start(self, call: Call) -> None: ...

    def cancel(self, call: Call) -> None:
        """Sets the cancellation of a call that has begun, and interrupts it if that is possible."""

    def close(self) -> None: ...
