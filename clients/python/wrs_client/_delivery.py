"""Resends a message so that a history or a queue stores it once, or the caller learns that its outcome is unknown."""

import contextlib
import math
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NamedTuple

from ._errors import RelayError
from ._http import Http
from ._keys import Publisher

# The server remembers a key for five minutes. The last minute is the margin for a request in transit.
RESEND_SECONDS_MAX = 4 * 60


class _Instant(NamedTuple):
    """Both clocks, because the monotonic one stops while the machine sleeps, and the other can be set back."""

    monotonic: float
    wall: float

    def elapsed(self) -> float:
        return max(time.monotonic() - self.monotonic, time.time() - self.wall)


class Delivery:
    """The attempts to publish one message to one channel."""

    def __init__(self) -> None:
        self._outcome: Any = None
        self._attempted_at: _Instant | None = None
        # The start of the first attempt that may have stored the message.
        self._uncertain_since: _Instant | None = None

    @property
    def outcome(self) -> Any:
        """The result or the `RelayError` so far."""
        return self._outcome

    @property
    def attempted_at(self) -> float:
        """The monotonic time at which the latest attempt has started, or 0."""
        return self._attempted_at.monotonic if self._attempted_at else 0

    @property
    def is_resent(self) -> bool:
        return self._uncertain_since is not None

    @property
    def is_pending(self) -> bool:
        """Whether the message needs another attempt, and may have one."""
        if not isinstance(self._outcome, RelayError):
            return self._outcome is None
        return self._outcome.is_temporary and not (
            self._uncertain_since and self._uncertain_since.elapsed() > RESEND_SECONDS_MAX
        )

    def begin(self) -> int | None:
        """Starts an attempt, and returns its `resent`."""
        self._attempted_at = _Instant(time.monotonic(), time.time())
        return math.ceil(self._uncertain_since.elapsed() * 1000) if self._uncertain_since else None

    def record(self, outcome: Any) -> None:
        """Ends an attempt. Only a receipt removes the doubt that an earlier attempt has left."""
        if not isinstance(outcome, RelayError):
            self._outcome = outcome
        elif outcome.is_uncertain:
            self._outcome = outcome
            self._uncertain_since = self._uncertain_since or self._attempted_at
        elif not self._uncertain_since:
            self._outcome = outcome
        elif not outcome.is_temporary:
            self._outcome = RelayError(
                f"{outcome} An earlier attempt may have been stored.", outcome.status, outcome.code, is_uncertain=True
            )


async def send_attempt(
    http: Http, path: str, query: str, body: Any, deliveries: Sequence[Delivery], **options: Any
) -> Any:
    """Makes one attempt at `deliveries`, and returns the body of the response."""

    def with_age() -> str:
        ages = [age for delivery in deliveries if (age := delivery.begin()) is not None]
        return f"{query}&resent={max(ages)}" if ages else query

    return await http.send("POST", path, body, query=with_age, needs="data", **options)


async def retry_pending(
    http: Http,
    deliveries: Sequence[Delivery],
    attempt: Callable[[], Awaitable[None]],
    stop: Callable[[], bool] = lambda: False,
) -> None:
    """Calls `attempt` until no delivery is pending or the retries end. Each then has its outcome."""

    async def attempt_pending() -> None:
        if any(delivery.is_pending for delivery in deliveries):
            await attempt()
        errors: list[RelayError] = [delivery.outcome for delivery in deliveries if delivery.is_pending]
        if errors and not stop():
            raise max(errors, key=lambda error: error.retry_after)

    with contextlib.suppress(RelayError):
        await http.retry(attempt_pending)


async def publish_once(
    http: Http, publisher: Publisher, path: str, body: Any, *, stop: Callable[[], bool] = lambda: False
) -> Any:
    """Publishes a stream's `body` on its channel's route with the next key of `publisher`, and returns the body of the response.

    The retries end when `stop` returns true after a failed attempt.
    """
    delivery = Delivery()
    key = publisher.next_key()

    async def attempt() -> None:
        try:
            delivery.record(
                await send_attempt(http, path, "?keys=strict", body, [delivery], key=key.text, in_loop=True)
            )
        except RelayError as error:
            delivery.record(error)

    with key:
        await retry_pending(http, [delivery], attempt, stop)
    if isinstance(delivery.outcome, RelayError):
        raise delivery.outcome
    return delivery.outcome
