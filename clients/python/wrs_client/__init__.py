"""A client for backends of the wrs message relay. A duration is a number of seconds, a `timedelta`, or text with a unit."""

from ._batch import Receipt
from ._blocking import Feed, Relay, Stream, Subscription
from ._errors import Nack, NoResult, RelayError, Release, StreamClosed
from ._events import Event, History, Occupancy, Source, Task, TaskInfo
from ._groups import GroupInfo, Groups
from ._outbox import outbox_cancel_group, outbox_recheck, outbox_row
from ._relay import AsyncFeed, AsyncRelay, AsyncSubscription
from ._segments import segment
from ._signing import (
    AuthorizeRequest,
    SignatureError,
    sign_token,
    verify_authorize,
    verify_signature,
    verify_task,
    verify_webhook,
)
from ._stream_asyncio import AsyncStream

__all__ = [
    "AsyncFeed",
    "AsyncRelay",
    "AsyncStream",
    "AsyncSubscription",
    "AuthorizeRequest",
    "Event",
    "Feed",
    "GroupInfo",
    "Groups",
    "History",
    "Nack",
    "NoResult",
    "Occupancy",
    "Receipt",
    "Relay",
    "RelayError",
    "Release",
    "SignatureError",
    "Source",
    "Stream",
    "StreamClosed",
    "Subscription",
    "Task",
    "TaskInfo",
    "outbox_cancel_group",
    "outbox_recheck",
    "outbox_row",
    "segment",
    "sign_token",
    "verify_authorize",
    "verify_signature",
    "verify_task",
    "verify_webhook",
]
