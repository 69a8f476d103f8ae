"""Publishes a list of different messages, in order for each channel.

The server tries every message of a request, whatever has become of the earlier ones. So the order is kept between requests: a channel
gets further messages only when its earlier ones are stored.
"""

import collections
import contextlib
import inspect
import time
from collections.abc import Iterator, Sequence
from typing import Any

from ._batch import MESSAGES_MAX, Entry, Receipt, send_batch
from ._errors import NotSent, RelayError
from ._http import Http
from ._keys import KEY_LENGTH_MAX, Key
from ._publish import encode, summarize, to_destination
from ._responses import ForeignResponse
from ._segments import BadName
from ._tracing import tracer
from ._values import is_list, refusal, to_fields

# A server or a proxy with a lower limit responds with 413.
BODY_BYTES_MAX = 64 * 1024
KEY_BYTES = KEY_LENGTH_MAX + len(',"key":""')
FIELDS = {"channel", *inspect.signature(encode).parameters}


async def publish_many(http: Http, messages: object) -> list[Any]:
    if not is_list(messages):
        raise refusal("messages", "a list of dictionaries", messages)
    checked = [_check(f"messages[{index}]", each) for index, each in enumerate(messages)]
    if not checked:
        return []
    with tracer().send([str(destination) for destination, _ in checked], None) as span:
        trace = span.trace_context()
        entries = [
            {
                channel: _Listed(channel, message if "traceparent" in message else message | trace)
                for channel in ([destination] if isinstance(destination, str) else destination)
            }
            for destination, message in checked
        ]
        await _List(http, [entry for each in entries for entry in each.values()]).deliver()
        results: list[Receipt | list[Receipt] | RelayError] = [
            each[destination].outcome
            if isinstance(destination, str)
            else summarize(destination, {channel: entry.outcome for channel, entry in each.items()})
            for (destination, _), each in zip(checked, entries, strict=True)
        ]
        for index, result in enumerate(results):
            if isinstance(result, RelayError):
                if result.status in (400, 413):
                    result.args = (f"messages[{index}]: {result}",)
                result.results = results
                raise result
        return results


def _check(name: str, value: object) -> tuple[str | list[str], dict[str, Any]]:
    """Returns the destination and the encoded message."""
    fields = to_fields(name, value)
    if unknown := fields.keys() - FIELDS:
        raise TypeError(f"{name}: {unknown.pop()!r} is not an option of publish.")
    if not fields.keys() >= {"channel", "data"}:
        raise TypeError(f"{name}: A message needs a channel and data.")
    try:
        return to_destination(fields.pop("channel")), encode(**fields)
    except (TypeError, ValueError) as error:
        kind = next(each for each in (BadName, TypeError, ValueError) if isinstance(error, each))
        raise kind(f"{name}: {error}") from None


class _Listed(Entry):
    """It gets its key just before its first attempt, so that a long list needs few publishers."""

    def __init__(self, channel: str, message: dict[str, Any]) -> None:
        super().__init__(channel, message)
        self.needs_key = "key" not in message
        self.key: Key | None = None

    def finish(self) -> None:
        if self.key:
            self.key.finish()


class _List:
    """Delivers entries in rounds. A round sends all that it can, and skips the rest of a channel once one of its messages fails."""

    def __init__(self, http: Http, entries: Sequence[_Listed]) -> None:
        self._http = http
        self._entries = entries
        self._unstored = entries
        self._count_max = MESSAGES_MAX
        self._progress_at = time.monotonic()
        # The error of a request that has reached no working server, and has therefore ended the latest round.
        self._outage: RelayError | None = None

    async def deliver(self) -> None:
        """Gives each entry its outcome."""
        try:
            with contextlib.suppress(RelayError):
                error = await self._round()
                # A full queue accepts a long list bit by bit, so the time for retries counts from the last progress.
                while error:
                    error = await self._retry_until_progress(error)
        finally:
            for entry in self._entries:
                entry.finish()
        causes: dict[str, RelayError] = {}
        for entry in self._unstored:
            if entry.outcome:
                causes.setdefault(entry.channel, entry.outcome)
            elif cause := causes.get(entry.channel) or self._outage:
                text = (
                    f"An earlier message of the {'channel' if entry.channel in causes else 'list'} has failed: {cause}"
                )
                entry.record(NotSent(text, cause.status, cause.code, cause.retry_after, group=cause.group))

    async def _retry_until_progress(self, error: RelayError) -> RelayError | None:
        count = len(self._unstored)
        # Raising the last error first makes the retries start with a backoff.
        earlier = [error]

        async def attempt() -> RelayError | None:
            if earlier:
                raise earlier.pop()
            error = await self._round()
            if error and len(self._unstored) == count:
                raise error
            return error

        return await self._http.retry(attempt, since=self._progress_at)

    async def _round(self) -> RelayError | None:
        """Returns the error to wait for, if another round is needed."""
        rest = collections.deque(self._pending())
        stopped: set[str] = set()
        self._outage = None
        while not self._outage and (batch := list(self._take(rest, stopped))):
            if not await send_batch(self._http, batch):
                self._count_max = len(batch) // 2
                rest.extendleft(reversed(batch))
                continue
            for entry in batch:
                if isinstance(entry.outcome, Receipt):
                    entry.finish()
                    self._progress_at = time.monotonic()
                else:
                    stopped.add(entry.channel)
            self._after(batch)
        self._unstored = [entry for entry in self._unstored if not isinstance(entry.outcome, Receipt)]
        errors = (error for entry in self._pending() if (error := entry.outcome or self._outage))
        return max(errors, key=lambda error: error.retry_after, default=None)

    def _pending(self) -> Iterator[_Listed]:
        """Omits each channel from its first final failure on."""
        failed: set[str] = set()
        for entry in self._unstored:
            if not entry.is_pending:
                failed.add(entry.channel)
            elif entry.channel not in failed:
                yield entry

    def _after(self, batch: Sequence[_Listed]) -> None:
        outcome = batch[0].outcome
        if not isinstance(outcome, RelayError):
            return
        if outcome.is_temporary and (outcome.status == 0 or isinstance(outcome, ForeignResponse)):
            self._outage = outcome
        elif len(batch) == 1 and not outcome.is_temporary:
            # This message, and not the size of the requests, was the reason to divide them.
            self._count_max = MESSAGES_MAX

    def _take(self, rest: collections.deque[_Listed], stopped: set[str]) -> Iterator[_Listed]:
        """Removes the entries of the next request, and those that are skipped on the way."""
        count, room = 0, BODY_BYTES_MAX
        while rest and count < self._count_max:
            entry = rest[0]
            if entry.is_resent and not entry.is_pending:
                # Its time for retries has ended during this round.
                stopped.add(entry.channel)
            if entry.channel not in stopped:
                room -= entry.size + KEY_BYTES * entry.needs_key
                if room < 0 and count:
                    return
                if entry.needs_key:
                    entry.key, entry.needs_key = self._http.publishers.next_key(), False
                    entry.add_key(entry.key.text)
                count += 1
                yield entry
            rest.popleft()
