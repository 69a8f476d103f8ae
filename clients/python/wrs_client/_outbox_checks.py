"""Raises for the rows that a server refuses under every configuration, because its own refusal would come after the commit.

clients/outbox-rows.json has the cases, which the server and the npm package share.
"""

import re
from datetime import UTC, datetime, timedelta
from typing import Any

from ._http import to_json
from ._segments import NEEDS_ESCAPE, BadName, check_segment
from ._values import to_text

# PostgreSQL cannot store these, and some drivers would cut or replace them without an error.
UNSTORABLE = re.compile(r"[\x00\ud800-\udfff]")
CHARACTERS = "the characters A-Z a-z 0-9 _ - . @ | = + ~ and colons. Use segment() for any other text."
RFC_3339 = re.compile(r"(\d{4}-\d\d-\d\d[T ]\d\d:\d\d)(?::\d\d(?:[.,]\d+)?)? *(Z|[+-]\d\d(?::?\d\d)?)", re.IGNORECASE)
# RFC 2822, and the rarer forms of ISO 8601. The server judges them.
OTHER_TIME = re.compile(r"\d\d \d\d:\d\d(:\d\d)? +[A-Z+-]|\d[T ]\d[\d:.,]*[Z+-]", re.IGNORECASE)
WAIT_MAX = timedelta(days=366)
OPTIONS_BYTES_MAX = 4096


def _is_name(text: str, length_max: int) -> bool:
    """Whether it consists of colons and of what `segment` writes."""
    rest = re.sub("!([0-9A-F]{2})", lambda found: "" if NEEDS_ESCAPE.match(bytes.fromhex(found[1])) else "!", text)
    return 0 < len(text) <= length_max and rest.isascii() and not NEEDS_ESCAPE.search(rest.replace(":", "").encode())


def _is_channel_id(text: str) -> bool:
    half = f"[0-9A-Fa-f]{{{len(text) // 2}}}"
    return 2 <= len(text) <= 33 and re.fullmatch(f"{half}[-_]?{half}", text) is not None


def check_channel(channel: str, *, may_be_id: bool = True) -> str:
    text = to_text("channel", check_segment(channel))
    if not (re.fullmatch("[^:]+(:[^:]+){1,7}", text) and _is_name(text, 200) or may_be_id and _is_channel_id(text)):
        raise BadName(f'A channel name must have 2 to 8 segments, as in "room:42", and at most 200 of {CHARACTERS}')
    return text


def check_storable(name: str, text: str, advice: str = "") -> None:
    if UNSTORABLE.search(text):
        raise ValueError(f"{name} has a NUL or half of a surrogate pair, which PostgreSQL cannot store.{advice}")


def check_options(options: dict[str, Any]) -> None:
    """Takes the fields of a message, whose types are right."""
    for option, value in options.items():
        check_storable(option, str(value))
    name, user, key, group = map(options.get, ("name", "user", "key", "group"))
    if group is not None and not _is_name(group, 200):
        raise ValueError(f"group must have 1 to 200 of {CHARACTERS}")
    if name is not None and not _is_name(name, 100):
        raise ValueError(f"name must have 1 to 100 of {CHARACTERS}")
    if name is not None and (name in ("open", "error") or name.startswith("wrs.")):
        raise ValueError('name must not be "open" or "error", or start with "wrs.".')
    if user is not None and not (re.fullmatch(r"[^\x00-\x1f\x7f-\x9f]+", user) and len(user.encode()) <= 255):
        raise ValueError("user must have 1 to 255 bytes and no control characters.")
    if key is not None and not (key.isascii() and len(key) <= 128):
        raise ValueError("key must have at most 128 ASCII characters.")
    if "replace" in options and group is None:
        raise ValueError("replace needs a group, whose last task it replaces.")
    if abs(options.get("priority", 0)) > 100:
        raise ValueError("priority must be from -100 to 100.")
    if not 0 <= int(options.get("delay", "0").removesuffix("ms")) <= WAIT_MAX.total_seconds() * 1000:
        raise ValueError("delay must be from 0 to 366 days.")
    if "at" in options and not _may_be_due_time(options["at"]):
        raise ValueError("at must be a time with an offset, in the year 2000 or later, and at most 366 days ahead.")
    # PostgreSQL writes a space after each colon and comma.
    if len(to_json(options).encode()) + 2 * len(options) - 1 > OPTIONS_BYTES_MAX:
        raise ValueError(f"The options exceed {OPTIONS_BYTES_MAX} bytes.")


def _may_be_due_time(text: str) -> bool:
    if not (found := RFC_3339.match(text)):
        return OTHER_TIME.search(text) is not None
    try:
        minute = datetime.fromisoformat((found[1] + found[2]).upper())
    except ValueError:
        return False
    return datetime(2000, 1, 1, tzinfo=UTC) <= minute <= datetime.now(UTC) + WAIT_MAX
