"""Checks the option `at`, which makes a task due at a time of the clock."""

import re
import reprlib
import time
from datetime import UTC, datetime

# `fromisoformat` also accepts other forms of ISO 8601, but no lowercase `z`.
RFC_3339 = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)", re.ASCII | re.IGNORECASE)


def due_time(at: datetime | str | None, delay: object) -> str | None:
    """Returns `at` as RFC 3339 in UTC. Raises `ValueError` if it has no offset, or comes with a delay."""
    if at is None:
        return None
    if delay is not None:
        raise ValueError("Pass either at or delay, not both.")
    if isinstance(at, str) and RFC_3339.fullmatch(at):
        at = datetime.fromisoformat(at.upper())
    if not isinstance(at, datetime) or at.utcoffset() is None:
        raise ValueError(
            f"at must be a datetime with a time zone, or an RFC 3339 time with an offset. Found {reprlib.repr(at)}."
        )
    return at.astimezone(UTC).isoformat()


def seconds_until(due: str) -> float:
    """`due` is a result of `due_time`."""
    return datetime.fromisoformat(due).timestamp() - time.time()
