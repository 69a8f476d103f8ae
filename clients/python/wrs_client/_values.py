"""One function for each kind of value that the calls take. Each returns the value in one form, or raises an error that names the option.

None coerces an object, because `float` and `str` hide its unit. clients/arguments.json has the cases, which the npm package shares.
"""

import math
import numbers
import re
import reprlib
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime, timedelta, tzinfo
from decimal import Decimal
from typing import Any, Literal, TypeIs
from uuid import UUID
from zoneinfo import ZoneInfo

Duration = float | timedelta | str
"""A number of seconds, a `timedelta`, or text with a unit such as `"10m"`."""
Time = datetime | str
"""A `datetime` with a time zone, or text with an offset, which the server judges."""
Id = str | int | UUID
"""`7` and `"7"` are the same id."""
Pause = bool | Literal["group"]
"""What a release pauses: nothing, the whole queue, or the group of its task."""

UNITS = {
    name: seconds
    for names, seconds in [
        ("w wk wks week weeks", 604_800),
        ("d day days", 86_400),
        ("h hr hrs hour hours", 3600),
        ("m min mins minute minutes", 60),
        ("s sec secs second seconds", 1),
        ("ms msec msecs milli millis millisecond milliseconds", 0.001),
    ]
    for name in names.split()
}
PART = re.compile(r"(\d+(?:\.\d+)?) *([a-z]+)(?:,? +)?", re.ASCII | re.IGNORECASE)
ISO_8601 = re.compile(
    r"P(?=.)((?:\d+W)?(?:\d+D)?)(?:T(?=.)((?:\d+H)?(?:\d+M)?(?:\d+(?:\.\d+)?S)?))?", re.ASCII | re.IGNORECASE
)


def refusal(name: str, expected: str, value: object) -> TypeError:
    """Does not show the value, which may be a secret."""
    return TypeError(f"{name} must be {expected}. Found {'None' if value is None else type(value).__name__}.")


def optional[T](convert: Callable[[str, object], T], name: str, value: object) -> T | None:
    return None if value is None else convert(name, value)


def is_number(value: object) -> bool:
    return isinstance(value, numbers.Real | Decimal) and not isinstance(value, bool)


def _is_integer(value: object) -> TypeIs[numbers.Integral]:
    return isinstance(value, numbers.Integral) and not isinstance(value, bool)


def _parse_duration(text: str) -> float:
    """Returns NaN unless each number has a unit of a fixed length."""
    if iso := ISO_8601.fullmatch(text):
        text = "".join(iso.groups("")).lower()
    seconds, position = 0.0, 0
    while part := PART.match(text, position):
        # Other programs read a capital M as months.
        seconds += float(part[1]) * (math.nan if part[2] == "M" else UNITS.get(part[2].lower(), math.nan))
        position = part.end()
    return seconds if text and position == len(text) else math.nan


def to_seconds(name: str, value: Any) -> float:
    """A duration in seconds, which can be negative or infinite."""
    if isinstance(value, timedelta):
        return value.total_seconds()
    if isinstance(value, str):
        seconds = _parse_duration(value.strip())
    elif is_number(value):
        try:
            seconds = float(value)
        except OverflowError:
            seconds = -math.inf if value < 0 else math.inf
    else:
        raise refusal(name, 'a number of seconds, text with a unit such as "10m", or a timedelta', value)
    if math.isnan(seconds):
        raise ValueError(
            f'{name} must be a number of seconds, or text with a unit from "ms" to "w", such as "10m". Found {reprlib.repr(value)}.'
        )
    return seconds


def to_finite_seconds(name: str, value: object) -> float:
    """A duration that goes into a request or a token."""
    if math.isinf(seconds := to_seconds(name, value)):
        raise ValueError(f"{name} must be finite.")
    return seconds


def to_time(name: str, value: object) -> str:
    """A time as text. The server judges a text that the caller has written."""
    expected = "a datetime with a time zone, or text with an offset"
    if isinstance(value, datetime) and value.utcoffset() is not None:
        return value.astimezone(UTC).isoformat()
    if isinstance(value, str) and value:
        return to_text(name, value)
    if isinstance(value, datetime | str):
        raise ValueError(f"{name} must be {expected}. Found {value!r}.")  # noqa: TRY004
    raise refusal(name, expected, value)


def due_time(at: object, delay: object) -> str | None:
    """Converts the option `at`, which excludes a delay."""
    if at is not None and delay is not None:
        raise ValueError("Pass either at or delay, not both.")
    return optional(to_time, "at", at)


def to_zone(name: str, value: object) -> str:
    """The IANA name of a time zone. A fixed offset has none, and would not follow daylight saving time."""
    if isinstance(value, ZoneInfo) and value.key:
        return value.key
    if isinstance(value, tzinfo) and value == UTC:
        return "UTC"
    if isinstance(value, str):
        return to_text(name, value)
    raise refusal(name, 'a ZoneInfo, or a name such as "Europe/Berlin"', value)


def to_id(name: str, value: object) -> str:
    if isinstance(value, str):
        return to_text(name, value)
    if isinstance(value, UUID):
        return str(value)
    if _is_integer(value):
        return str(int(value))
    raise refusal(name, "a string, an integer or a UUID", value)


def to_text(name: str, value: object) -> str:
    if isinstance(value, str):
        # `str` would return the name of an enumeration's member instead of its value.
        return str.__str__(value)
    raise refusal(name, "a string", value)


def is_list(value: object) -> TypeIs[Iterable[object]]:
    """Whether it is a collection of single values, such as a list or a set."""
    return not isinstance(value, str | bytes | bytearray | Mapping) and isinstance(value, Iterable)


def to_list(name: str, value: object) -> list[str]:
    if not is_list(value):
        raise refusal(name, "a list of strings", value)
    return [to_text(f"Each item of {name}", item) for item in value]


def to_flag(name: str, value: object) -> bool:
    if isinstance(value, bool):
        return value
    raise refusal(name, "True or False", value)


def to_pause(name: str, value: object) -> Pause:
    if isinstance(value, bool):
        return value
    if isinstance(value, str) and value == "group":
        return "group"
    raise refusal(name, 'True, False or "group"', value)


def to_integer(name: str, value: object) -> int:
    if _is_integer(value):
        return int(value)
    raise refusal(name, "a whole number", value)


def to_count(name: str, value: object) -> int:
    if (count := to_integer(name, value)) < 1:
        raise ValueError(f"{name} must be at least 1.")
    return count


def to_fields(name: str, value: object) -> dict[str, Any]:
    if isinstance(value, Mapping):
        return dict(value)
    raise refusal(name, "a dictionary", value)
