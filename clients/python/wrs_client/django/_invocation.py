"""The message that tells a worker which function to call.

The right to send to a queue is not the right to run any function. A function's path and arguments therefore come only from a message with
a valid signature. wrs cannot sign the run of a schedule, so that run gets its path from the settings, and has no arguments.
"""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, fields
from typing import Any

from django.core import signing
from django.tasks import Task
from django.utils.module_loading import import_string

from .._events import Task as WrsTask
from .._events import TaskInfo
from .._http import to_json

CHANNEL_PREFIX = "jobs:"
# A channel's name has at most 200 bytes. A colon would make the id of a result ambiguous.
QUEUE_NAME = re.compile(r"[A-Za-z0-9_.@|=+~-]{1,195}")
NAME_LENGTH_MAX = 64
# It keeps a value that the application signs for another purpose from being a valid task.
SALT = "wrs_client.django"

# Django's class is generic only in its type stubs. Unlike an annotation, an alias is not evaluated by `inspect.signature`.
type AnyTask = Task[..., Any]


class UntrustedMessage(Exception):
    """The message does not come from this application."""


@dataclass(frozen=True, kw_only=True)
class Invocation:
    """Its fields are the stored format, which the workers of later versions must still read. Times are Unix milliseconds."""

    path: str
    args: list[Any]
    kwargs: dict[str, Any]
    queue: str
    enqueued_at: int | None
    run_after: int | None
    nonce: str | None
    """The random part of the result's id, because a cursor can be guessed. It also names the task's markers. The run of a schedule has none."""

    @property
    def is_scheduled(self) -> bool:
        return self.nonce is None

    @property
    def name(self) -> str:
        """The end of the path, as a valid name for a message. It is not signed, so it serves only as a label."""
        return re.sub(r"^wrs\.|[^A-Za-z0-9_.]", "_", self.path[-NAME_LENGTH_MAX:])

    def sign(self) -> str:
        """JSON, a colon and the signature. Unlike the output of `signing.dumps`, an operator can read it."""
        return str(signing.Signer(salt=SALT).sign(to_json(vars(self))))


def read_invocation(message: WrsTask | TaskInfo, queue: str, schedules: Mapping[str, str]) -> Invocation:
    """Imports nothing. Before the caller runs a scheduled invocation, it must check that wrs reserves the schedule's name."""
    if message.name and message.group == f"schedule:{message.name}":
        if message.name not in schedules:
            raise UntrustedMessage(f"The schedule {message.name} is not in the option SCHEDULES.")
        return Invocation(
            path=schedules[message.name],
            args=[],
            kwargs={},
            queue=queue,
            enqueued_at=message.time,
            run_after=_due(message),
            nonce=None,
        )
    try:
        # The signer also tries SECRET_KEY_FALLBACKS.
        text = signing.Signer(salt=SALT).unsign(message.data if isinstance(message.data, str) else "")
    except signing.BadSignature:
        raise UntrustedMessage(
            "The task is not signed with this application's SECRET_KEY or SECRET_KEY_FALLBACKS."
        ) from None
    # A later version may add fields.
    known = {each.name for each in fields(Invocation)}
    invocation = Invocation(**{name: value for name, value in json.loads(text).items() if name in known})
    if invocation.queue != queue:
        raise UntrustedMessage(f"The task was signed for the queue {invocation.queue}.")
    return invocation


def _due(message: WrsTask | TaskInfo) -> int:
    try:
        return int(message.json()["due"])
    except ValueError, TypeError, KeyError, OverflowError, RecursionError:
        raise UntrustedMessage(f"The run of the schedule {message.name} has no due time.") from None


def import_task(path: str) -> AnyTask:
    task = import_string(path)
    if not isinstance(task, Task):
        raise ImportError(f"{path} is not decorated with @task.")  # noqa: TRY004
    return task
