"""Reads the `delay` of a `Nack` or a `Release`. clients/retry-delays.json has the cases, which the npm package shares."""

import math
import re
import time
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime

from ._errors import Release
from ._values import to_seconds

# The server's limit.
SECONDS_MAX = 366 * 86400
# The standard library alone would accept more than the npm package does.
HTTP_DATE = re.compile(r"[A-Z][a-z]{2,8},? .+ \d\d:\d\d:\d\d (GMT|UTC|[+-]?\d{4})", re.ASCII)


def retry_delay(delay: object) -> float | None:
    """Returns seconds within the server's range, `None` without a delay, or NaN for an unusable one."""
    if delay is None:
        return None
    try:
        seconds = _seconds(delay)
    except TypeError, ValueError:
        return math.nan
    return min(max(seconds, 0), SECONDS_MAX)


def is_release(error: object) -> bool:
    """A `Release` with an unusable delay, or with `pause` and no time, is a failure. Otherwise its task would run again at once, without end."""
    if not isinstance(error, Release):
        return False
    seconds = retry_delay(getattr(error, "delay", None))
    return (error.at is not None or not error.pause) if seconds is None else not math.isnan(seconds)


def is_too_late(at: str) -> bool:
    """Whether a time is certainly beyond the server's range."""
    try:
        due = datetime.fromisoformat(at.upper())
    except ValueError:
        return False
    return due.tzinfo is not None and due.timestamp() - time.time() > SECONDS_MAX


def _seconds(delay: object) -> float:
    text = delay.strip() if isinstance(delay, str) else ""
    if re.fullmatch(r"\d+(\.\d+)?", text, re.ASCII):
        return float(text)
    if not HTTP_DATE.fullmatch(text):
        return to_seconds("delay", delay)
    date = parsedate_to_datetime(text)
    return date.replace(tzinfo=date.tzinfo or UTC).timestamp() - time.time()
