"""Leases tasks, and acknowledges finished ones in batches, where possible in the same request."""

import collections
import contextlib
import functools
import math
import time
from collections.abc import Callable
from typing import Protocol

from .._errors import RelayError
from .._http import Backoff, log
from .._responses import warn_of_retry
from .attempt import Attempt
from .inbox import Inbox, Sender
from .options import Options
from .outcome import Outcome
from .requests import Leased, Requests
from .suspects import suspects

LEASES_MAX = 1000
# This many fit into 16 KiB, which a server accepts even with the lowest `max-message-size`.
ACKS_MAX = 250
# The results of one request, with their leases. Together with the acks, they stay below the default `max-body-size` of 64 KiB.
RESULTS_BYTES_MAX = 40 * 1024
# An ack that has waited this long for a batch is sent singly, so that no lease expires behind a silent connection.
ACK_WAIT_SECONDS_MAX = 0.5
# After a batch was refused or got no results, further batches would only add requests.
UNBATCHED_SECONDS = 10
FALLBACK_LEASE_SECONDS = 30
# The time between requests for tasks while they may not wait.
RECHECK_SECONDS = 0.5
# The request to end a wait can overtake the poll, so it is repeated after this time, which doubles.
END_WAIT_SECONDS = 0.02

Batch = dict[Attempt, Outcome]


class Listener(Protocol):
    """Each ack is passed once to either `on_confirmed` or `ack_singly`."""

    def on_leased(self, leased: Leased, seconds: float) -> None: ...

    def on_confirmed(self, attempt: Attempt) -> None: ...

    def ack_singly(self, attempt: Attempt, ack: Outcome) -> None: ...

    def fail(self, error: BaseException) -> None: ...


class Fetcher:
    """Only the worker's thread uses it. One request at a time asks for tasks. While that waits for them, a second one sends acks."""

    def __init__(self, requests: Requests, inbox: Inbox, options: Options, listener: Listener) -> None:
        self._requests = requests
        self._sender = Sender(inbox, 2)
        self._queue = options.queue
        self._listener = listener
        self._lease_seconds = options.lease
        self._expects_records = options.results
        self._has_asked_for_setting = False
        self._is_reading_setting = False
        # Each has the time when it was added. The worker's slots limit this queue, because each attempt in it still has its slot.
        self._acks: collections.deque[tuple[Attempt, Outcome, float]] = collections.deque()
        self._is_polling = False
        self._is_exchanging = False
        self._is_acking = False
        self._backoff = Backoff()
        self._paused_until = 0.0
        self._unbatched_until = 0.0
        self._end_wait_at = 0.0
        self._end_wait_seconds = END_WAIT_SECONDS

    @property
    def lease_seconds(self) -> float:
        return FALLBACK_LEASE_SECONDS if self._lease_seconds is None else self._lease_seconds

    @property
    def is_leasing(self) -> bool:
        """Whether a response with tasks can still arrive."""
        return self._is_polling or self._is_exchanging

    @property
    def has_acks(self) -> bool:
        return bool(self._acks)

    def add_ack(self, attempt: Attempt, ack: Outcome) -> None:
        self._acks.append((attempt, ack, time.monotonic()))

    def flush(self) -> None:
        """Sends the waiting acks singly."""
        while self._acks:
            attempt, ack, _ = self._acks.popleft()
            self._listener.ack_singly(attempt, ack)

    def end_wait(self, now: float) -> None:
        """A stopping worker calls this in each round. A failure only means that the poll ends later."""
        if self._is_polling and now >= self._end_wait_at:
            self._end_wait_at = math.inf
            with contextlib.suppress(RuntimeError):
                self._sender.send(self._requests.end_wait, self._on_end_wait)

    def advance(self, now: float, free_slots: int) -> None:
        """Sends the requests that are due. `free_slots` can be negative."""
        if self._acks and (now < self._unbatched_until or now - self._acks[0][2] > ACK_WAIT_SECONDS_MAX):
            self.flush()
        if not (self.is_leasing or self._is_reading_setting) and now >= self._paused_until:
            self._fetch(now, free_slots)
        if self._acks and not (self._is_exchanging or self._is_acking):
            self._is_acking = self._send(0, self._take_acks(), self._on_acked)

    def close(self) -> None:
        suspects.end_request(self)
        self._sender.close()

    def _fetch(self, now: float, free_slots: int) -> None:
        if self._lease_seconds is None and not self._has_asked_for_setting:
            self._sender.send(self._requests.read_lease, self._on_setting)
            self._is_reading_setting = True
        elif (self._acks or free_slots > 0) and suspects.begin_request(self, now):
            if batch := self._take_acks():
                self._is_exchanging = self._send(max(free_slots + len(batch), 0), batch, self._on_fetched)
            else:
                self._is_polling = self._send(free_slots, {}, self._on_fetched)

    def _take_acks(self) -> Batch:
        batch: Batch = {}
        room = RESULTS_BYTES_MAX
        while self._acks and len(batch) < ACKS_MAX:
            attempt, ack, _ = self._acks[0]
            if ack.result or ack.is_result_omitted:
                room -= len(f'"{attempt.lease}":,') + len(ack.result or b"")
            if room < 0 and batch:
                break
            self._acks.popleft()
            batch[attempt] = ack
        return batch

    def _send(self, limit: int, batch: Batch, on_result: Callable[[Batch, Leased | Exception], None]) -> bool:
        acks = {attempt.lease: ack for attempt, ack in batch.items()}
        request = functools.partial(
            self._requests.lease, min(limit, LEASES_MAX), self.lease_seconds, acks, not suspects.has_chosen
        )
        try:
            self._sender.send(request, functools.partial(on_result, batch))
        except RuntimeError as error:
            on_result(batch, error)
            return False
        return True

    def _on_setting(self, result: float | Exception) -> None:
        self._is_reading_setting = False
        self._has_asked_for_setting = True
        if not isinstance(result, Exception):
            self._lease_seconds = result
        # A named queue may not exist before the first request for tasks, so the worker asks again after that.
        elif not (isinstance(result, RelayError) and (result.is_temporary or result.status == 404)):
            log.info(
                "Cannot read the lease of %s, so it is %d seconds: %r", self._queue, FALLBACK_LEASE_SECONDS, result
            )
            self._lease_seconds = FALLBACK_LEASE_SECONDS

    def _on_fetched(self, batch: Batch, result: Leased | Exception) -> None:
        self._is_polling = self._is_exchanging = self._has_asked_for_setting = False
        self._settle_batch(batch, result)
        try:
            if isinstance(result, Leased):
                self._backoff = Backoff()
                if suspects.has_chosen and not (batch or result.messages):
                    self._paused_until = time.monotonic() + RECHECK_SECONDS
                if self._expects_records and result.messages and not result.keeps_records:
                    self._expects_records = False
                    log.warning('%s stores no results. Set "queue.keep" in its settings.', self._queue)
                self._listener.on_leased(result, self.lease_seconds)
            elif isinstance(result, RelayError) and result.is_temporary:
                warn_of_retry(f"Cannot lease from {self._queue}", result)
                self._paused_until = time.monotonic() + self._backoff.after(result)
            else:
                self._listener.fail(result)
        finally:
            # The response's suspects must be known first, or another worker could start its own beside them.
            suspects.end_request(self)

    def _on_end_wait(self, _: Exception | None) -> None:
        self._end_wait_at = time.monotonic() + self._end_wait_seconds
        self._end_wait_seconds *= 2

    def _on_acked(self, batch: Batch, result: Leased | Exception) -> None:
        """The single acks that follow an error retry, and log their failures."""
        self._is_acking = False
        self._settle_batch(batch, result)

    def _settle_batch(self, batch: Batch, result: Leased | Exception) -> None:
        confirmed = result.confirmed if isinstance(result, Leased) else None
        if batch and isinstance(result, Leased) and confirmed is None:
            self._unbatched_until = time.monotonic() + UNBATCHED_SECONDS
        for index, (attempt, ack) in enumerate(batch.items()):
            if confirmed and confirmed[index]:
                self._listener.on_confirmed(attempt)
            else:
                self._listener.ack_singly(attempt, ack)
