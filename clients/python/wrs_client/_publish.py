"""Publishes one message to one or many channels."""

import base64
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from ._delivery import Delivery, retry_pending, send_attempt
from ._errors import RelayError
from ._http import Http, duration, present, to_json
from ._values import Duration, Id, Time, due_time, optional, to_finite_seconds, to_flag, to_id, to_text

CHANNELS_PER_REQUEST = 1000


@dataclass(frozen=True)
class Receipt:
    """`cursor` is the position of a message or the id of a task. A channel without a history has none."""

    cursor: str | None
    clients: int


def encode(
    data: Any,
    name: str | None,
    user: Id | None,
    key: Id | None,
    delay: Duration | None,
    at: Time | None,
    group: Id | None,
    replace: bool,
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
        }
    )
    if optional(to_flag, "replace", replace):
        message["replace"] = True
    if isinstance(data, bytes | bytearray | memoryview):
        return message | {"type": "binary", "data": base64.b64encode(data).decode()}
    return message | {"data": data if isinstance(data, str) else to_json(data)}


async def publish_one(http: Http, channel: str, message: dict[str, Any]) -> Receipt:
    """This frequent case skips the splitting that a list of channels needs."""
    delivery = Delivery()

    async def attempt() -> None:
        try:
            delivery.record((await _send(http, {channel: delivery}, keyed))[0])
        except RelayError as error:
            delivery.record(error)

    with http.publishers.borrow() as publisher:
        keyed = message if "key" in message else message | {"key": publisher.next_key()}
        await retry_pending(http, [delivery], attempt)
    outcome: Receipt | RelayError = delivery.outcome
    if isinstance(outcome, RelayError):
        raise outcome
    return outcome


async def publish_many(http: Http, channels: Sequence[str], message: dict[str, Any]) -> list[Receipt]:
    """A channel that is listed twice gets the message once."""
    outcomes = await _deliver(http, channels, message)
    if failed := {channel: outcome for channel, outcome in outcomes.items() if isinstance(outcome, RelayError)}:
        channel, first = next(iter(failed.items()))
        text = f"The message was not confirmed for {len(failed)} of {len(outcomes)} channels. The first is {channel}: {first}"
        summary = RelayError(
            text,
            first.status,
            first.code,
            first.retry_after,
            is_uncertain=any(error.is_uncertain for error in failed.values()),
        )
        summary.failed = failed
        raise summary
    return [receipt for channel in channels if isinstance(receipt := outcomes[channel], Receipt)]


async def _deliver(http: Http, channels: Sequence[str], message: dict[str, Any]) -> dict[str, Receipt | RelayError]:
    deliveries = {channel: Delivery() for channel in channels}
    with http.publishers.borrow() as publisher:
        keyed = message if "key" in message else message | {"key": publisher.next_key()}
        await retry_pending(http, list(deliveries.values()), lambda: _attempt(http, deliveries, keyed))
    return {channel: delivery.outcome for channel, delivery in deliveries.items()}


async def _attempt(http: Http, deliveries: dict[str, Delivery], message: dict[str, Any]) -> None:
    """Covers only the channels that are pending, and stops at the first request that fails as a whole."""
    pending = [(channel, delivery) for channel, delivery in deliveries.items() if delivery.is_pending]
    size = CHANNELS_PER_REQUEST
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
    response = await send_attempt(
        http, "/messages", {"messages": [message | {"channels": list(channels)}]}, list(channels.values())
    )
    results: list[Receipt | RelayError] = []
    for channel, result in zip(channels, response["data"], strict=True):
        if result["status"] >= 300:
            # The response explains only its first failure.
            is_first = result is next(each for each in response["data"] if each["status"] >= 300)
            text = response["message"] if is_first else f"{channel} has refused the message with {result['status']}."
            results.append(RelayError(text, result["status"], result.get("code"), result.get("retryAfter", 0)))
        else:
            results.append(Receipt(result.get("cursor"), result.get("clients", 0)))
    return results
