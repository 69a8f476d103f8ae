"""The event `task.cancelled`."""

from typing import Any

from ._endpoint import Endpoint
from ._observed_event import ObservedEvent


class Cancellation(ObservedEvent):
    """Remembers whether the handler has used it. A handler that has not used it cannot have returned early because of it.

    It can be pickled. The copy keeps the current state, and does not follow the original. It lacks `leased_from`, which has a token.
    """

    def __init__(self, leased_from: Endpoint | None = None) -> None:
        super().__init__()
        self.leased_from = leased_from
        """The client that has leased the task. A stream's writer may use another one, whose server does not have the queue."""
        self.was_used = False
        self.is_time_limit = False
        """Whether the cause is the time limit. The worker assigns this before it sets the event."""

    def peek(self) -> bool:
        """Like `is_set`, but does not count as a use."""
        return super().is_set()

    def is_set(self) -> bool:
        self.was_used = True
        return super().is_set()

    def wait(self, timeout: float | None = None) -> bool:
        self.was_used = True
        return super().wait(timeout)

    def __reduce__(self) -> tuple[Any, ...]:
        return Cancellation, (), {"is_set": self.peek() and self.is_set()}

    def __setstate__(self, state: dict[str, bool]) -> None:
        if state["is_set"]:
            self.set()
