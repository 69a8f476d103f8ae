"""One attempt at a task: its lease, its limits, and what to report when its handler has ended."""

import functools
import math
from collections.abc import Callable
from typing import Any, Literal

from .._cancellation import Cancellation
from .._endpoint import Endpoint
from .._errors import RelayError
from .._events import parse_task
from .._http import RESPONSE_SECONDS, Backoff, log
from .._responses import warn_of_retry
from .failure import task_label
from .handlers import GRACE_SECONDS, Call, Handlers
from .options import Options
from .outcome import INTERRUPTED, RELEASE, Outcome
from .suspects import is_suspect

Cause = Literal["lost", "time-limit", "stop"]


class Attempt:
    """Only the worker's thread uses it. `on_end` is called in any thread."""

    def __init__(
        self,
        message: dict[str, Any],
        leased_from: Endpoint,
        options: Options,
        handlers: Handlers,
        received_at: float,
        seconds: float,
        on_end: Callable[[Attempt, Outcome], None],
    ) -> None:
        cancellation = Cancellation(leased_from)
        self.call = Call(
            parse_task(message, queue=options.queue, worker=options.worker, cancelled=cancellation),
            cancellation,
            functools.partial(on_end, self),
        )
        self.lease: str = message["lease"]
        self.cursor = self.call.task.cursor
        self.is_suspect = is_suspect(message)
        self._time_limit = options.time_limit
        self._handlers = handlers
        self._expires_at = received_at + seconds
        self._extended_at = received_at
        self._is_extending = False
        self._backoff: Backoff | None = None
        self._retry_seconds = math.inf
        self._is_lost = False
        self._cause: Cause | None = None
        self._grace_ends_at = math.inf
        self._has_warned = False

    def cancel(self, cause: Cause, now: float) -> None:
        """Only the first call counts, because a second cancellation would interrupt the handler's cleanup."""
        if self._cause:
            return
        self._cause = cause
        if not self.withdraw():
            self._grace_ends_at = now + GRACE_SECONDS
            self.call.cancellation.is_time_limit = cause == "time-limit"
            self._handlers.cancel(self.call)

    def withdraw(self) -> bool:
        """Ends the attempt unless its handler has begun."""
        if is_withdrawn := self.call.withdraw():
            self._cause = self._cause or "stop"
            self.call.end(INTERRUPTED)
        return is_withdrawn

    def check(self, now: float, stop_deadline: float) -> str | None:
        """Cancels the handler if that is due. If the handler is stuck, this returns the name of the limit that it has ignored."""
        if now >= self._expires_at and not self._is_lost:
            log.warning(
                "The lease of task %s has expired, because it could not be extended. Its handler is cancelled.",
                self.cursor,
            )
            self._lose(now)
        began_at = self.call.began_at
        deadline = math.inf if began_at is None or self._time_limit is None else began_at + self._time_limit
        if not self._cause and now >= deadline:
            log.warning(
                "Task %s has exceeded its time limit of %g seconds. Its handler is cancelled.",
                task_label(self.call.task),
                self._time_limit,
            )
            self.cancel("time-limit", now)
        elif not self._cause and now >= stop_deadline:
            log.warning(
                "Task %s has not finished within the stop timeout. Its handler is cancelled.",
                task_label(self.call.task),
            )
            self.cancel("stop", now)
        if self._handlers.can_kill:
            return None
        # If the process was paused, the handler must still get its time after the cancellation.
        if now >= max(min(deadline, stop_deadline) + GRACE_SECONDS, self._grace_ends_at):
            return "its time limit" if deadline <= stop_deadline else "the stop timeout"
        if now >= self._grace_ends_at and not self._has_warned:
            self._has_warned = True
            log.warning(
                "The handler of task %s still runs %g seconds after its cancellation.", self.cursor, GRACE_SECONDS
            )
        return None

    def begin_extension(self, now: float, interval: float) -> float | None:
        """If an extension is due, this returns the timeout of its request."""
        if self._is_lost or self._is_extending or now < self._extended_at + min(interval, self._retry_seconds):
            return None
        self._is_extending = True
        self._extended_at = now
        # A silent node must leave time to ask another one.
        return min(max((self._expires_at - now) / 2, 1), RESPONSE_SECONDS)

    def end_extension(self, result: float | Exception, now: float) -> None:
        """`result` is the new end of the lease, or why there is none."""
        self._is_extending = False
        if self._is_lost:
            return
        if not isinstance(result, Exception):
            self._expires_at, self._backoff, self._retry_seconds = result, None, math.inf
        elif isinstance(result, RelayError) and (
            result.code == "lease-lost" or (result.status == 404 and not result.is_temporary)
        ):
            if result.code == "lease-lost" and now < self._expires_at:
                log.info("Task %s was cancelled.", self.cursor)
            else:
                log.warning("The lease of task %s is lost, and its handler is cancelled: %s", self.cursor, result)
            self._lose(now)
        else:
            warn_of_retry(f"Cannot extend the lease of task {self.cursor}", result)
            if isinstance(result, RelayError):
                self._backoff = self._backoff or Backoff()
                self._extended_at, self._retry_seconds = now, self._backoff.after(result)

    def report_for(self, outcome: Outcome) -> Outcome | None:
        """The ack, nack or release for the server, if the lease needs one."""
        if outcome.kind not in ("interrupted", "unusable"):
            return outcome
        if self._is_lost:
            return None
        if self._cause == "time-limit":
            return Outcome(
                "nack", f"The handler exceeded its time limit of {self._time_limit:g} seconds", outcome.stack
            )
        return RELEASE

    def _lose(self, now: float) -> None:
        self._is_lost = True
        self.cancel("lost", now)
