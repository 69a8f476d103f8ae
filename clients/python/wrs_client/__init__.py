"""A client for backends of the wrs message relay. All durations are in seconds."""

from ._blocking import Feed, Relay
from ._events import Event, Occupancy, Source, Task
from ._follow import AsyncFeed
from ._http import RelayError
from ._relay import AsyncRelay, Receipt
from ._signing import (
    AuthorizeRequest,
    SignatureError,
    sign_token,
    verify_authorize,
    verify_signature,
    verify_task,
    verify_webhook,
)
from ._worker import Nack, Release

__all__ = [
    "AsyncFeed",
    "AsyncRelay",
    "AuthorizeRequest",
    "Event",
    "Feed",
    "Nack",
    "Occupancy",
    "Receipt",
    "Relay",
    "RelayError",
    "Release",
    "SignatureError",
    "Source",
    "Task",
    "sign_token",
    "verify_authorize",
    "verify_signature",
    "verify_task",
    "verify_webhook",
]
