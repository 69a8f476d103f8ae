"""One request to `POST /messages` for different messages, each with its own key, attempts and outcome."""

import copy
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from ._delivery import Delivery
from ._errors import RelayError
from ._http import Encoded, Http, to_json

# The server's limit for one request.
MESSAGES_MAX = 1000
# An invalid message fails alone, and each failure is explained.
BATCH_QUERY = "?keys=strict&errors=each"
# What a request adds to a message: a comma, and `resent` in a retry.
ENVELOPE_BYTES = len(',"resent":240000,')
# A firewall or a size limit refuses a whole request with these, so its parts may be accepted. Nothing was published then.
DIVISIBLE_STATUSES = (400, 403, 413)


@dataclass(frozen=True)
class Receipt:
    """`cursor` is the position of a message or the id of a task. A channel without a history has none."""

    cursor: str | None
    clients: int
    is_repeat: bool = field(default=False, compare=False)
    """Whether the key was already stored, by an earlier call or by an attempt of this one. The first data and options then apply."""


class Entry(Delivery):
    """A message for one channel. It is encoded once, for its size and for all its attempts."""

    def __init__(self, channel: str, message: dict[str, Any]) -> None:
        super().__init__()
        self.channel = channel
        self.json = to_json(message | {"channels": [channel]}).encode()

    @property
    def size(self) -> int:
        return len(self.json) + ENVELOPE_BYTES

    def add_key(self, key: str) -> None:
        self.json = b'%b,"key":"%b"}' % (self.json[:-1], key.encode())


def read_results(response: Any, channels: Sequence[str]) -> list[Receipt | RelayError]:
    results: list[Receipt | RelayError] = []
    for channel, result in zip(channels, response["data"], strict=True):
        status, code = result["status"], result.get("code")
        if status < 300:
            results.append(Receipt(result.get("cursor"), result.get("clients", 0), bool(result.get("repeated"))))
            continue
        text = f"The message for {channel} failed: {result.get('detail') or code or status}"
        results.append(RelayError(text, status, code, result.get("retryAfter", 0), group=result.get("group")))
    return results


def record_for_each(entries: Sequence[Entry], error: RelayError) -> None:
    """Each gets a copy, because raising an exception changes it."""
    for entry in entries:
        own = copy.copy(error)
        own.__cause__, own.failed, own.results = error.__cause__, {}, []
        entry.record(own)


async def send_batch(http: Http, entries: Sequence[Entry]) -> bool:
    """Makes one attempt, and records the outcomes. Returns false instead if the entries must be sent in smaller requests."""
    ages: list[int | None] = []

    def query() -> str:
        ages.extend(entry.begin() for entry in entries)
        return BATCH_QUERY if len(ages) > 1 or ages[0] is None else f"{BATCH_QUERY}&resent={ages[0]}"

    def body() -> Encoded:
        # In the query, the age of one message would make the server doubt the others.
        messages = (
            entry.json if age is None or len(ages) == 1 else b'%b,"resent":%d}' % (entry.json[:-1], age)
            for entry, age in zip(entries, ages, strict=True)
        )
        return Encoded(b'{"messages":[%b]}' % b",".join(messages))

    try:
        response = await http.send("POST", "/messages", encode=body, query=query, needs="data")
    except RelayError as error:
        if len(entries) > 1 and error.status in DIVISIBLE_STATUSES:
            return False
        record_for_each(entries, error)
        return True
    if len(entries) > 1 and len(response["data"]) != len(entries):
        # A mock with a fixed response has one result, however many calls happen to overlap.
        record_for_each(entries, RelayError("The response lacks a result for the message.", code="no-response"))
        return False
    results = read_results(response, [entry.channel for entry in entries])
    for entry, result in zip(entries, results, strict=True):
        entry.record(result)
    return True
