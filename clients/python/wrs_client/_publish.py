"""Publishes one message to one or many channels."""

import base64
import uuid
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from ._errors import RelayError
from ._http import Http, duration, log, present, to_json

CHANNELS_PER_REQUEST = 1000


@dataclass(frozen=True)
class Receipt:
    """`cursor` is the position of a message or the id of a task. A channel without a history has none."""

    cursor: str | None
    clients: int


def encode(data: Any, name: str | None, user: str | None, key: str | None, delay: float | None, group: str | int | None) -> dict[str, Any]:
    """A message for `POST /messages`, without its channels."""
    message = present({"name": name, "user": user, "key": key or uuid.uuid4().hex, "delay": duration(delay), "group": None if group is None else str(group)})
    if isinstance(data, bytes | bytearray | memoryview):
        return message | {"type": "binary", "data": base64.b64encode(data).decode()}
    return message | {"data": data if isinstance(data, str) else to_json(data)}


async def publish_one(http: Http, channel: str, message: dict[str, Any]) -> Receipt:
    async def attempt() -> Receipt:
        [result] = await _send(http, [channel], message)
        if isinstance(result, RelayError):
            raise result
        return result

    return await http.retry(attempt)


async def publish_many(http: Http, channels: Sequence[str], message: dict[str, Any]) -> list[Receipt]:
    """Each attempt covers only the channels that have failed temporarily. A channel that is listed twice gets the message once."""
    receipts: dict[str, Receipt] = {}
    errors: dict[str, RelayError] = {}
    distinct = list(dict.fromkeys(channels))

    def remaining() -> list[str]:
        return [channel for channel in distinct if channel not in receipts and (channel not in errors or errors[channel].is_temporary)]

    def record(channel: str, result: Receipt | RelayError) -> None:
        if isinstance(result, Receipt):
            receipts[channel] = result
        # A later 503 must not hide that an earlier attempt may have taken effect.
        elif not (result.is_temporary and channel in errors and errors[channel].is_uncertain):
            errors[channel] = result

    async def attempt() -> None:
        pending, size = remaining(), CHANNELS_PER_REQUEST
        while batch := pending[:size]:
            try:
                results = await _send(http, batch, message)
            except RelayError as error:
                # The size limit counts the data once per channel.
                if error.status == 413 and len(batch) > 1:
                    size = len(batch) // 2
                    continue
                for channel in batch:
                    record(channel, error)
                for channel in pending[size:]:
                    record(channel, RelayError(f"Not sent: {error}", error.status if not error.is_uncertain else 503, None, error.retry_after))
                break
            for channel, result in zip(batch, results, strict=True):
                record(channel, result)
            pending = pending[size:]
        if retried := remaining():
            raise max((errors[channel] for channel in retried), key=lambda error: error.retry_after)

    try:
        await http.retry(attempt)
    except RelayError:
        # `errors` has it.
        pass
    if failed := {channel: errors[channel] for channel in distinct if channel not in receipts}:
        channel, first = next(iter(failed.items()))
        text = f"The message was not confirmed for {len(failed)} of {len(distinct)} channels. The first is {channel}: {first}"
        summary = RelayError(text, first.status, first.code, first.retry_after, is_uncertain=any(error.is_uncertain for error in failed.values()))
        summary.failed = failed
        raise summary
    return [receipts[channel] for channel in channels]


async def _send(http: Http, channels: list[str], message: dict[str, Any]) -> list[Receipt | RelayError]:
    response = await http.send("POST", "/messages", {"messages": [message | {"channels": channels}]})
    results: list[Receipt | RelayError] = []
    for channel, result in zip(channels, response["data"], strict=True):
        if result["status"] >= 300:
            # The response explains only its first failure.
            is_first = not any(isinstance(earlier, RelayError) for earlier in results)
            text = response["message"] if is_first else f"{channel} has refused the message with {result['status']}."
            results.append(RelayError(text, result["status"], result.get("code"), result.get("retryAfter", 0)))
            continue
        if "group" in message and result.get("group") != message["group"]:
            log.warning("%s has ignored the group. It is not a work queue, or the server has no groups.", channel)
        results.append(Receipt(result.get("cursor"), result.get("clients", 0)))
    return results
