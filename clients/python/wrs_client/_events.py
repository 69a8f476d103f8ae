"""The values that a backend receives from streams, webhooks and queues."""

import base64
import json
import threading
from dataclasses import dataclass, field
from typing import Any, Literal

from ._cancellation import Cancellation

FEED_PREFIX = "wrs.feed."
# Stored pickles of tasks can refer to this name.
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
    priority: int = 0
    queue: str | None = field(default=None, compare=False)
    """The queue that `work` has leased it from. A task from a webhook has none."""
    worker: str | None = field(default=None, compare=False)
    """The name under which `work` has leased it: the host and the process id."""
    traceparent: str | None = field(default=None, compare=False)
    """With `tracestate`, the W3C trace context of its publish."""
    tracestate: str | None = field(default=None, compare=False)
    cancelled: threading.Event = field(default_factory=Cancellation, repr=False, compare=False)
    """Set when the worker has lost the task, or at a limit. The handler should return. Once it has used this, its result is then ignored."""


@dataclass(frozen=True, kw_only=True)
class TaskInfo(Event):
    """The state of a task, or the record of a finished one. Times are Unix milliseconds, and a field that does not apply is `None`."""

    state: Literal["ready", "delayed", "blocked", "leased", "dead", "succeeded", "cancelled", "replaced"]
    attempts: int
    group: str | None = None
    priority: int = 0
    due: int | None = None
    """When a delayed or blocked task is due."""
    deadline: int | None = None
    """When the lease ends, unless it is extended."""
    worker: str | None = None
    started_at: int | None = None
    finished_at: int | None = None
    failed_at: int | None = None
    error: str | None = None
    stack: str | None = None
    reason: str | None = None
    """Why a dead letter's last attempt has failed: `nack`, `expired` or `disconnected`."""
    result: Any = None
    is_result_omitted: bool = False
    """Whether the handler has returned a result that could not be stored."""


class History(list[Event]):
    """The stored messages of a channel, oldest first."""

    has_gap = False
    """Whether messages after the requested position are no longer stored."""
    is_closed = False
    """Whether the stream has ended."""


def parse_event(message: dict[str, Any]) -> Event:
    return Event(**_fields(message))


def parse_task(message: dict[str, Any], **more: Any) -> Task:
    optional: dict[str, Any] = {key: message.get(key) for key in ("group", "traceparent", "tracestate")}
    return Task(**_fields(message), attempt=message["attempt"], priority=message.get("priority", 0), **optional, **more)


def parse_task_info(message: dict[str, Any]) -> TaskInfo:
    optional: dict[str, Any] = {
        key: message.get(key) for key in ("group", "due", "deadline", "worker", "error", "stack", "reason", "result")
    }
    return TaskInfo(
        **_fields(message),
        **optional,
        state=message["state"],
        attempts=message["attempts"],
        priority=message.get("priority", 0),
        started_at=message.get("startedAt"),
        finished_at=message.get("finishedAt"),
        failed_at=message.get("failedAt"),
        is_result_omitted=bool(message.get("resultOmitted")),
    )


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
