"""Tells the responses of wrs from those of a proxy in front of it."""

import json
import logging
import re
import time
from typing import Any

from ._errors import RelayError
from ._io import Response

# A loop retries every few seconds, and a worker has one for each lease.
REPEAT_WARNING_SECONDS = 60
QUOTED_CHARS_MAX = 200

log = logging.getLogger("wrs_client")


class ForeignResponse(RelayError):
    """A response that is not from wrs, and therefore says nothing about a channel, a task or a lease."""

    in_loop = False
    """Whether a long-running loop has made the request. Other calls fail at once, as tests that mock them expect."""

    @property
    def is_outage(self) -> bool:
        """Whether a proxy may respond like this while wrs restarts. Traefik sends 404, Cloudflare 521, and Caddy 200."""
        return self.status < 300 or self.status == 404 or self.status >= 500

    @property
    def is_temporary(self) -> bool:
        return super().is_temporary or (self.in_loop and self.is_outage)


def without_secrets(text: str) -> str:
    """Removes a URL's credentials and query, and everything from a token on. A gateway's message can repeat the request."""
    return re.sub(r"(?<=//)[^/?#]*@|(?<=/tokens/).*|(?<=Bearer).*|[?#].*", "", text)


def _describe_foreign(status: int, method: str, url: str) -> str:
    return f"The response {status} to {method} {without_secrets(url)} is not from wrs"


def refusal(response: Response, method: str, url: str) -> RelayError:
    """The error for a response without success."""
    try:
        problem = dict(json.loads(response.content))
    except ValueError, TypeError:
        problem = {}
    status, headers = response.status, response.headers
    message, code = _text(problem.get("message")), _text(problem.get("code"))
    retry_after = int(header) if (header := headers.get("retry-after", "")).isdecimal() else 0
    # Every release sends both, but not always a `code`. The JSON of a gateway often has one of the two.
    if message and headers.get("content-type", "").startswith("application/problem+json"):
        return RelayError(message, status, code, retry_after, group=_text(problem.get("group")))
    text = _describe_foreign(status, method, url)
    if status < 400 and "location" in headers:
        text += f". It redirects to {without_secrets(headers['location'])}"
    else:
        text += f": {without_secrets(message)[:QUOTED_CHARS_MAX]}" if message else "."
    # Only wrs can promise that nothing was changed. A proxy also sends 500 or 503 when wrs has received the request and not responded.
    return ForeignResponse(text, status, code, retry_after, is_uncertain=status >= 500)


def unexpected_body(status: int, method: str, url: str) -> ForeignResponse:
    """The error for a success without the body that wrs would send."""
    text = f"{_describe_foreign(status, method, url)}, or the route does not return JSON."
    return ForeignResponse(text, status, is_uncertain=True)


def _text(value: Any) -> str | None:
    return value if isinstance(value, str) else None


class ForeignLog:
    """Logs the foreign responses that the loops of one client retry."""

    def __init__(self) -> None:
        # By node and status.
        self._quiet_until: dict[tuple[int, int], float] = {}

    def warn(self, node: int, error: ForeignResponse) -> None:
        key, now = (node, error.status), time.monotonic()
        if now >= self._quiet_until.get(key, now):
            self._quiet_until[key] = now + REPEAT_WARNING_SECONDS
            log.warning("Retrying: %s", error)


def warn_of_retry(text: str, error: Exception) -> None:
    """Logs why a loop retries, unless `ForeignLog` is responsible for that."""
    if not (isinstance(error, ForeignResponse) and error.is_temporary):
        log.warning("%s: %s", text, error)
