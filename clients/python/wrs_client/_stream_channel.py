"""The requests of one stream writer. It numbers the writer's messages, and finds out why a stream accepts no more."""

import contextlib
import json
import secrets
from collections.abc import Callable
from typing import Any

from ._delivery import publish_once
from ._errors import RelayError, StreamClosed, StreamClosedReason
from ._http import Http, JsonLines, channel_path, to_json
from ._keys import Publisher

# How many of the newest messages are searched for the number of an earlier attempt.
ATTEMPT_SEARCH_MESSAGES = 10
# Readers are written in JavaScript, where larger integers are not exact.
ATTEMPT_MAX = 2**53 - 1
WRITER_ID_BYTES = 9

EXPLANATIONS = {
    "stopped": "was stopped",
    "done": "is already done",
    "failed": "has already failed",
    "unknown": "is already closed",
    "expired": "has lost its messages: it has expired, was deleted, or its history was reset",
}

Tail = dict[str, Any]
"""A page with the newest messages, newest first."""


def _fields_of(message: dict[str, Any]) -> dict[str, Any]:
    """Other programs can publish anything to the channel."""
    try:
        fields = json.loads(message["data"])
    except ValueError, RecursionError:
        return {}
    return fields if isinstance(fields, dict) else {}


def _last_fields(tail: Tail | None) -> dict[str, Any]:
    return _fields_of(tail["data"][0]) if tail and tail["data"] else {}


def _reason_of_closed(tail: Tail) -> StreamClosedReason:
    end = _last_fields(tail).get("end")
    if end == "done":
        return "done"
    if end == "failed":
        return "failed"
    return "unknown" if tail.get("evicted") and not tail["data"] else "stopped"


def _split_cursor(cursor: str) -> tuple[str, int]:
    epoch, _, number = cursor.rpartition("-")
    return epoch, int(number)


class StreamChannel:
    """Makes one request at a time. Its methods raise `StreamClosed` or `RelayError`. A message is not retried once `stop` returns true."""

    def __init__(self, http: Http, name: str, publisher: Publisher, stop: Callable[[], bool]) -> None:
        self._http = http
        self._name = name
        self._publisher = publisher
        self._stop = stop
        self._writer = secrets.token_urlsafe(WRITER_ID_BYTES)
        self._attempt = 1
        self._next_index = 0
        self._may_read = True
        self._sends_singly = False
        # The cursor of this writer's last message.
        self._receipt: str | None = None
        self._closed_as: StreamClosedReason | None = None

    @property
    def closed_as(self) -> StreamClosedReason | None:
        """How someone else has closed the stream, if this writer has noticed it."""
        return self._closed_as

    async def open(self, attempt_min: int) -> None:
        """Chooses an attempt above those in the stream, so that readers replace their output."""
        self._attempt = attempt_min
        try:
            tail = await self._http.retry(lambda: self._read_tail(ATTEMPT_SEARCH_MESSAGES))
        except RelayError as error:
            if error.is_temporary:
                raise
            # The first message meets the same problem, and its error explains it better.
            return
        if tail is None:
            return
        self._check_tail(tail)
        for message in tail["data"]:
            attempt = _fields_of(message).get("attempt")
            if isinstance(attempt, int) and attempt <= ATTEMPT_MAX:
                self._attempt = max(self._attempt, attempt + 1)

    async def check(self) -> None:
        """Raises if the stream was closed or has lost messages. A read that fails is ignored, because the next message checks the same."""
        with contextlib.suppress(RelayError):
            if tail := await self._read_tail(1):
                self._check_tail(tail)

    async def append(self, *contents: dict[str, Any]) -> None:
        """Publishes the next messages in one request. One with an `end` must be alone, and closes the stream."""
        if self._sends_singly and len(contents) > 1:
            for content in contents:
                await self.append(content)
            return
        is_end = "end" in contents[0]
        index = self._next_index
        # A message that has failed may still be stored, so its index is not used again.
        self._next_index += len(contents)
        messages = [
            {"attempt": self._attempt, "writer": self._writer, "index": number} | content
            for number, content in enumerate(contents, index)
        ]
        body = JsonLines("\n".join(map(to_json, messages)).encode()) if len(messages) > 1 else messages[0]
        path = channel_path(self._name, "close" if is_end else "messages")
        try:
            response = await publish_once(self._http, self._publisher, path, body, stop=self._stop)
        except RelayError as error:
            # The limit on a message's size also applies to a whole request.
            if error.status == 413 and len(contents) > 1:
                self._next_index, self._sends_singly = index, True
                await self.append(*contents)
                return
            if error.code != "closed":
                raise
            tail = await self._http.retry(lambda: self._read_tail(1))
            last = _last_fields(tail)
            if is_end and (last.get("writer"), last.get("index")) == (self._writer, index):
                # An earlier attempt at this end was stored, and its response was lost.
                return
            if tail:
                self._check_tail(tail)
            # Without the right to read, a stream that closes during its block has most likely been stopped.
            raise self._closed("stopped" if self._receipt and not tail else "unknown") from None
        cursor = response["data"].get("cursor")
        # A receipt has the number of the last message, and that of an end has the number after it.
        offset = len(messages) - 1 + is_end
        if cursor and self._receipt and _split_cursor(cursor)[1] - offset <= _split_cursor(self._receipt)[1]:
            raise self._error("expired")
        self._receipt = cursor

    async def close_as_stopped(self) -> None:
        """Closes the stream without an end, so that readers see it as stopped."""
        await self._http.request("POST", channel_path(self._name, "close"), in_loop=True)

    async def _read_tail(self, limit: int) -> Tail | None:
        """Returns `None` if the token may only send."""
        if not self._may_read:
            return None
        try:
            return dict(
                await self._http.send(
                    "GET",
                    f"{channel_path(self._name, 'messages')}?order=newest&limit={limit}",
                    needs="data",
                    in_loop=True,
                )
            )
        except RelayError as error:
            if error.status != 403:
                raise
            self._may_read = False
            return None

    def _check_tail(self, tail: Tail) -> None:
        if tail.get("closed"):
            raise self._closed(_reason_of_closed(tail))
        if self._receipt:
            epoch, number = _split_cursor(tail["cursor"])
            receipt_epoch, receipt_number = _split_cursor(self._receipt)
            # A new epoch alone is a failover. A lower number alone is a read from a node that lags behind.
            if epoch != receipt_epoch and number < receipt_number:
                raise self._error("expired")

    def _closed(self, reason: StreamClosedReason) -> StreamClosed:
        self._closed_as = reason
        return self._error(reason)

    def _error(self, reason: StreamClosedReason) -> StreamClosed:
        return StreamClosed(f"The stream {self._name} {EXPLANATIONS[reason]}.", reason=reason)
