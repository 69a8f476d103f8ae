"""The values that a backend receives from streams, webhooks and queues."""

import base64
import json
import threading
from dataclasses import dataclass, field
from typing import Any

from ._cancellation import Cancellation

FEED_PREFIX = "wrs.feed."
# Tasks that were pickled by earlier versions refer to this name.
_Cancelled = Cancellation

Occupancy = dict[str, dict[str, Any]]
"""The channels that have subscribers. With presence, each maps its users to their info."""


@dataclass(frozen=True)
class Source:
    """Where a record of a feed comes from. `channel` and `cursor` identify a message, even if it is copied twice."""

    channel: str
    cursor: str | None
    time: int


@dataclass(frozen=True, kw_only=True)
class Event:
    """A message, or a notice from the server."""

    kind: str
    """`message`, `gap` or `closed`. A wildcard also has `synced` and `removed`, and a feed `occupied`, `vacated`, `join`, `leave` and `resync`."""
    channel: str | None = None
    """On a wildcard, the channel of a message or of `removed`."""
    cursor: str | None = None
    """Pass it as `since` to resume this channel after the event. A channel without a history has none."""
    data: str | bytes = ""
    time: int | None = None
    """Unix time in milliseconds."""
    user: str | None = None
    name: str | None = None
    source: Source | None = None
    lost: int | None = None
    """The number of messages in a gap, if it is known."""
    info: Any = None
    """The presence info of a user who joins."""
    truncated: bool = False
    """Whether the snapshot that `synced` completes has left out channels."""

    def json(self) -> Any:
        """Parses `data` as JSON."""
        return json.loads(self.data)


@dataclass(frozen=True, kw_only=True)
class Task(Event):
    """One attempt at a task of a work queue. `cursor` is the same in every attempt."""

    attempt: int
    group: str | None = None
    queue: str | None = field(default=None, compare=False)
    """The queue that `work` has leased it from. A task from a webhook has none."""
    cancelled: threading.Event = field(default_factory=Cancellation, repr=False, compare=False)
    """Set when the worker has lost the task, or at a limit. The handler should return. Once it has used this, its result is then ignored."""


class History(list[Event]):
    """The stored messages of a channel, oldest first."""

    has_gap = False
    """Whether messages after the requested position are no longer stored."""
    is_closed = False
    """Whether the stream has ended."""


def parse_event(message: dict[str, Any]) -> Event:
    return Event(**_fields(message))


def parse_task(message: dict[str, Any], **more: Any) -> Task:
    return Task(**_fields(message), attempt=message["attempt"], group=message.get("group"), **more)


def _fields(message: dict[str, Any]) -> dict[str, Any]:
    fields = {key: message.get(key) for key in ("channel", "cursor", "time", "user", "name")}
    fields["kind"] = "message"
    fields["data"] = base64.b64decode(message["data"]) if message["type"] == "binary" else message["data"]
    if source := message.get("source"):
        fields["source"] = Source(source["channel"], source["cursor"], source["time"])
    # No client can publish under such a name.
    name = message.get("name") or ""
    if name.startswith(FEED_PREFIX):
        details = json.loads(message["data"])
        fields.update(kind=name.removeprefix(FEED_PREFIX), lost=details.get("lost"), info=details.get("info"))
    return fields
