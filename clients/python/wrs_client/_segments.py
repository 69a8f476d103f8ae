"""Keeps an application's text from changing the route or the channel of a request.

Percent-encoding is not enough, because URL parsers resolve dots, and some proxies decode a path before they forward it.
"""

import json
import re

from ._errors import RelayError
from ._values import Id, to_id

# What separates the parts of a URL or of a list of channels, and control characters. No name, id or cursor has them.
NOT_ONE_SEGMENT = re.compile(r"^\.{0,2}\Z|[/\\%?#,;\x00-\x1f\x7f-\x9f]")
# An empty or dot segment, or an encoded slash or control character. Some proxies decode twice, or ignore what follows a semicolon.
AMBIGUOUS_PATH = re.compile(
    r"/(\.|%(25)*2e){0,2}([/;]|%3b|\Z)|%(25)*(2f|5c|[01])|[\\#\x00-\x1f\x7f-\x9f]", re.IGNORECASE
)

NEEDS_ESCAPE = re.compile(rb"[^A-Za-z0-9_.@|=+~-]")
# A name has at most 200 bytes, and a namespace and a colon take at least two.
SEGMENT_LENGTH_MAX = 198


class BadName(RelayError, ValueError):
    """Looks like the server's refusal, so that one `except` covers all invalid names."""

    def __init__(self, message: str) -> None:
        super().__init__(message, 400, "bad-name")


def segment(id: Id) -> str:
    """Returns an id as one segment of a channel name, or as a group: `org:user` becomes `org!3Auser`.

    Different ids have different segments. Raises `ValueError` if the result exceeds 198 bytes, or unless the id is an integer, a
    `UUID` or a non-empty string of valid Unicode.
    """
    try:
        text = to_id("An id", id)
    except TypeError as error:
        raise BadName(str(error)) from None
    if not re.fullmatch(r"[^\ud800-\udfff]+", text):
        raise BadName("An id must be an integer, a UUID, or a non-empty string of valid Unicode.")
    escaped = NEEDS_ESCAPE.sub(lambda byte: b"!%02X" % byte[0][0], text.encode())
    if len(escaped) > SEGMENT_LENGTH_MAX:
        raise BadName("The id is too long for a channel name.")
    return escaped.decode()


def check_segment(text: str) -> str:
    """Returns a name, an id or a cursor, or raises. The error does not repeat it, because it may be a secret."""
    if not isinstance(text, str):
        fault = type(text).__name__
    elif found := NOT_ONE_SEGMENT.search(text):
        fault = json.dumps(found[0])
    else:
        return text
    raise BadName(f"A name, id or cursor must be one path segment. Found {fault}.")


def check_path(path: str) -> None:
    """Raises if a URL parser or a proxy could take an encoded path for another. It has no query."""
    if path.endswith("/"):
        raise BadName("Remove the slash at the end of the path, or add the name or id after it.")
    if fault := AMBIGUOUS_PATH.search(path):
        raise BadName(f"Each name, id or cursor in a path must be one segment. Found {json.dumps(fault[0])}.")
