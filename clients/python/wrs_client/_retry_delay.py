"""Reads the `delay` of a `Nack` or a `Release`. clients/retry-delays.json has the cases, which the npm package shares."""

import math
import numbers
import re
import time
from datetime import UTC, timedelta
from decimal import Decimal
from email.utils import parsedate_to_datetime

from ._errors import Release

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
    except ValueError:
        return math.nan
    return seconds if math.isnan(seconds) else min(max(seconds, 0), SECONDS_MAX)


def is_release(error: object) -> bool:
    """A `Release` with an unusable delay, or with `pause` and no time, is a failure. Otherwise its task would run again at once, without end."""
    if not isinstance(error, Release):
        return False
    seconds = retry_delay(getattr(error, "delay", None))
    return (error.at is not None or not error.pause) if seconds is None else not math.isnan(seconds)


def _seconds(delay: object) -> float:
    if isinstance(delay, timedelta):
        return delay.total_seconds()
    if isinstance(delay, numbers.Real | Decimal) and not isinstance(delay, bool):
        try:
            return float(delay)
        except OverflowError:
            return -math.inf if delay < 0 else math.inf
    text = delay.strip() if isinstance(delay, str) else ""
    if re.fullmatch(r"\d+(\.\d+)?", text, re.ASCII):
        return float(text)
    if not HTTP_DATE.fullmatch(text):
        return math.nan
    date = parsedate_to_datetime(text)
    return date.replace(tzinfo=date.tzinfo or UTC).timestamp() - time.time()
