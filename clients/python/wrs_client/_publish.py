"""Publishes one message to one or many channels."""

import base64
import contextlib
from collections.abc import Sequence
from typing import Any

from ._batch import BATCH_QUERY, MESSAGES_MAX, Entry, Receipt, read_results
from ._delivery import Delivery, retry_pending, send_attempt
from ._errors import NotSent, RelayError
from ._http import Http, duration, present, to_json
from ._segments import check_segment
from ._sharing import attempt_shared
from ._values import (
    Duration,
    Id,
    Time,
    due_time,
    is_list,
    optional,
    to_finite_seconds,
    to_flag,
    to_id,
    to_integer,
    to_list,
    to_text,
)


def to_destination(channel: Any) -> str | list[str]:
    # The server refuses the names of a list one by one, so that a bad name does not keep the message from the others.
    return check_segment(channel) if isinstance(channel, str) or not is_list(channel) else to_list("channels", channel)


def encode(
    data: Any,
    name: str | None = None,
    user: Id | None = None,
    key: Id | None = None,
    delay: Duration | None = None,
    at: Time | None = None,
    group: Id | None = None,
    replace: bool = False,
    priority: int | None = None,
    traceparent: str | None = None,
    tracestate: str | None = None,
) -> dict[str, Any]:
    """A message for `POST /messages`, without its channels."""
    message = present(
        {
            "name": optional(to_text, "name", name),
            "user": optional(to_id, "user", user),
            "key": optional(to_id, "key", key) or None,
            "delay": duration(optional(to_finite_seconds, "delay", delay)),
            "at": due_time(at, delay),
            "group": optional(to_id, "group", group),
            "priority": optional(to_integer, "priority", priority) or None,
        }
    )
    if optional(to_flag, "replace", replace):
        message["replace"] = True
    trace = {
        "traceparent": optional(to_text, "traceparent", traceparent),
        "tracestate": optional(to_text, "tracestate", tracestate),
    }
    if trace["traceparent"]:
        message |= present(trace)
    if isinstance(data, bytes | bytearray | memoryview):
        return message | {"type": "binary", "data": base64.b64encode(data).decode()}
    return message | {"data": data if isinstance(data, str) else to_json(data)}


async def publish_one(http: Http, channel: str, message: dict[str, Any]) -> Receipt:
    """Shares its requests with concurrent calls."""
    with _key_for(http, message) as key:
        entry = Entry(channel, message | {"key": key})
        await retry_pending(http, [entry], lambda: attempt_shared(http, entry))
    outcome: Receipt | RelayError = entry.outcome
    if isinstance(outcome, RelayError):
        raise outcome
    return outcome


async def publish_to_each(http: Http, channels: Sequence[str], message: dict[str, Any]) -> list[Receipt]:
    """A channel that is listed twice gets the message once."""
    deliveries = {channel: Delivery() for channel in channels}
    with _key_for(http, message) as key:
        keyed = message | {"key": key}
        await retry_pending(http, list(deliveries.values()), lambda: _attempt(http, deliveries, keyed))
    result = summarize(channels, {channel: delivery.outcome for channel, delivery in deliveries.items()})
    if isinstance(result, RelayError):
        raise result
    return result


def summarize(channels: Sequence[str], outcomes: dict[str, Receipt | RelayError]) -> list[Receipt] | RelayError:
    """The result of a message to a list of channels."""
    if failed := {channel: outcome for channel, outcome in outcomes.items() if isinstance(outcome, RelayError)}:
        channel, first = next(iter(failed.items()))
        text = f"The message was not confirmed for {len(failed)} of {len(outcomes)} channels. The first is {channel}: {first}"
        is_uncertain = any(error.is_uncertain for error in failed.values())
        kind = NotSent if isinstance(first, NotSent) and not is_uncertain else RelayError
        summary = kind(text, first.status, first.code, first.retry_after, is_uncertain=is_uncertain, group=first.group)
        summary.failed = failed
        return summary
    return [receipt for channel in channels if isinstance(receipt := outcomes[channel], Receipt)]


def _key_for(http: Http, message: dict[str, Any]) -> contextlib.AbstractContextManager[str]:
    return contextlib.nullcontext(message["key"]) if "key" in message else http.publishers.next_key()


async def _attempt(http: Http, deliveries: dict[str, Delivery], message: dict[str, Any]) -> None:
    """Covers only the channels that are pending, and stops at the first request that fails as a whole."""
    pending = [(channel, delivery) for channel, delivery in deliveries.items() if delivery.is_pending]
    size = MESSAGES_MAX
    while pending:
        # `resent` covers a whole request, and must not make the server doubt a first attempt.
        is_resent = pending[0][1].is_resent
        batch = dict([(channel, delivery) for channel, delivery in pending if delivery.is_resent == is_resent][:size])
        rest = [(channel, delivery) for channel, delivery in pending if channel not in batch]
        try:
            results = await _send(http, batch, message)
        except RelayError as error:
            # The size limit counts the data once per channel.
            if error.status == 413 and len(batch) > 1:
                size = len(batch) // 2
                continue
            for delivery in batch.values():
                delivery.record(error)
            for _, delivery in rest:
                delivery.record(
                    RelayError(
                        f"Not sent: {error}", error.status if not error.is_uncertain else 503, None, error.retry_after
                    )
                )
            return
        for delivery, result in zip(batch.values(), results, strict=True):
            delivery.record(result)
        pending = rest


async def _send(http: Http, channels: dict[str, Delivery], message: dict[str, Any]) -> list[Receipt | RelayError]:
    body = {"messages": [message | {"channels": list(channels)}]}
    response = await send_attempt(http, "/messages", BATCH_QUERY, body, list(channels.values()))
    return read_results(response, list(channels))
