"""The exceptions of the package, and those with which a handler ends an attempt."""

from typing import Any, Literal

from ._events import TaskInfo
from ._values import Duration, Pause, Time, due_time, is_number, optional, to_flag, to_pause, to_seconds

NoResultReason = Literal["dead", "cancelled", "replaced", "missing", "omitted"]
RetryDelay = Duration | None
"""A duration, or the text of a `Retry-After` header. It is clamped to 0 to 366 days. Anything else fails the attempt."""
StreamClosedReason = Literal["stopped", "done", "failed", "unknown", "expired"]


class RelayError(Exception):
    """A request has failed. `status` is 0 if there was no response, and `code` is then `unreachable` or `no-response`."""

    def __init__(
        self,
        message: str,
        status: int = 0,
        code: str | None = None,
        retry_after: float = 0,
        *,
        is_uncertain: bool = False,
        group: str | None = None,
    ) -> None:
        super().__init__(message)
        self.status = status
        self.code = code
        self.retry_after = retry_after
        self.group = group
        """With the code `group-full`, the group that is full."""
        self.failed: dict[str, RelayError] = {}
        """After a publish to a list of channels, the error of each channel that has failed. The others have the message."""
        self.results: list[Any] = []
        """After `publish_many`, what `publish` would have returned or raised for each message."""
        self._is_uncertain = is_uncertain

    @property
    def is_temporary(self) -> bool:
        """Whether the same request can succeed later."""
        # A request gets 408 if the event loop was blocked between its connect and its write.
        return self.status in (0, 408, 429, 502, 503, 504)

    @property
    def is_uncertain(self) -> bool:
        """Whether the request may have taken effect."""
        return self._is_uncertain or self.status in (502, 504) or self.code in ("no-response", "outcome-unknown")


class NotSent(RelayError):
    """A message was held back because another has failed. It has the status and the code of that failure."""

    @property
    def is_uncertain(self) -> bool:
        return False


class StreamClosed(Exception):
    """The stream accepts no more output. Its `with` block swallows this exception after Stop, and raises it otherwise."""

    def __init__(self, *args: object, reason: StreamClosedReason = "stopped") -> None:
        super().__init__(*args)
        self.reason = reason
        """`stopped` if it was closed without an end, `done` or `failed` if it has that end, `unknown` if its end cannot be read, and
        `expired` if it has lost messages of this writer."""


class NoResult(Exception):
    """`result` cannot return the result of a task."""

    def __init__(self, *args: object, reason: NoResultReason = "missing", task: TaskInfo | None = None) -> None:
        super().__init__(*args)
        self.reason = reason
        """The task's state, `missing` if it has no record, or `omitted` if it has succeeded with a result that could not be stored."""
        self.task = task


def _checked(delay: RetryDelay) -> RetryDelay:
    """Text and numbers may come from a provider's response, so only the worker judges them."""
    if not (delay is None or isinstance(delay, str) or is_number(delay)):
        to_seconds("delay", delay)
    return delay


class Nack(Exception):
    """Raise it in a handler to fail the attempt. `delay` or `at` replaces the backoff, and `dead` makes the task a dead letter."""

    # A subclass need not call `__init__`.
    at: Time | None = None

    def __init__(
        self, error: object = "", *, delay: RetryDelay = None, at: Time | None = None, dead: bool = False
    ) -> None:
        super().__init__("" if error is None else error)
        self.delay = _checked(delay)
        self.at = due_time(at, delay)
        self.dead = bool(optional(to_flag, "dead", dead))


class Release(Exception):
    """Raise it in a handler to give the task back without using an attempt. It runs again after `delay`, or at the time `at`.

    `pause=True` also pauses the whole queue until then, and `pause="group"` only the task's group. If the server cannot pause that
    group, the worker logs why, and only releases the task.

    A pause needs the right to manage the queue, and fails the attempt without `delay` or `at`.
    Without that right, the task still waits, the worker stops, and `work` raises a `RelayError` with the status 403.
    """

    # A subclass need not call `__init__`.
    at: Time | None = None
    pause: Pause = False

    def __init__(self, delay: RetryDelay = None, *, at: Time | None = None, pause: Pause = False) -> None:
        super().__init__()
        self.delay = _checked(delay)
        self.at = due_time(at, delay)
        self.pause = optional(to_pause, "pause", pause) or False
