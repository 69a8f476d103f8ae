"""Keeps an application's text from changing the route or the channel of a request.

Percent-encoding is not enough, because URL parsers resolve dots, and some proxies decode a path before they forward it.
"""

import json
import re

# What separates the parts of a URL or of a list of channels, and control characters. No name, id or cursor has them.
NOT_ONE_SEGMENT = re.compile(r"^\.{0,2}\Z|[/\\%?#,;\x00-\x1f\x7f-\x9f]")
# An empty or dot segment, or an encoded slash or control character. Some proxies decode twice, or ignore what follows a semicolon.
AMBIGUOUS_PATH = re.compile(
    r"/(\.|%(25)*2e){0,2}([/;]|%3b|\Z)|%(25)*(2f|5c|[01])|[\\#\x00-\x1f\x7f-\x9f]", re.IGNORECASE
)


def check_segment(text: str) -> str:
    """Returns a name, an id or a cursor, or raises. The error does not repeat it, because it may be a secret."""
    if not isinstance(text, str):
        fault = type(text).__name__
    elif found := NOT_ONE_SEGMENT.search(text):
        fault = json.dumps(found[0])
    else:
        return text
    raise ValueError(f"A name, id or cursor must be one path segment. Found {fault}.")


def check_path(path: str) -> None:
    """Raises if a URL parser or a proxy could take an encoded path for another. It has no query."""
    if fault := AMBIGUOUS_PATH.search(path):
        raise ValueError(f"Each name, id or cursor in a path must be one segment. Found {json.dumps(fault[0])}.")
