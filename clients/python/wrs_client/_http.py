"""Requests to the nodes of a cluster, and the rules for retrying them."""

import collections
import contextlib
import contextvars
import copy
import json
import logging
import math
import random
import re
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Any, Literal
from urllib.parse import quote

from ._connections import Address
from ._endpoint import Endpoint
from ._errors import RelayError
from ._io import Body, Io, NetworkError, Request, Response
from ._keys import PublisherPool
from ._responses import ForeignLog, ForeignResponse, refusal, unexpected_body, without_secrets
from ._segments import check_segment
from ._upload_rate import UploadRate
from ._values import Duration, is_list, optional, to_seconds, to_text

# The server gives up on its storage and on other nodes after 10 seconds.
RESPONSE_SECONDS = 15
CONNECT_SECONDS = 5
BACKOFF_SECONDS_MIN = 0.1
BACKOFF_SECONDS_MAX = 5.0

log = logging.getLogger("wrs_client")
Needs = Literal["json", "success", "data"]
"""What the body of a success must have. `success` is the `message` of wrs, and `data` is the field of that name."""
_encoder = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False)
# The total time that the current thread or asyncio task has waited for request slots.
_slot_seconds = contextvars.ContextVar("wrs_client.slot_seconds", default=0.0)


class Backoff:
    """Random delays that grow with each failure."""

    def __init__(self) -> None:
        self._ceiling = BACKOFF_SECONDS_MIN

    def after(self, error: RelayError) -> float:
        delay = random.uniform(self._ceiling / 2, self._ceiling)
        self._ceiling = min(self._ceiling * 2, BACKOFF_SECONDS_MAX)
        return max(delay, error.retry_after)


def channel_path(channel: str, *segments: str) -> str:
    return "/channels/" + "/".join(quote(check_segment(segment), safe=":") for segment in (channel, *segments))


def schedule_path(name: str) -> str:
    return "/schedules/" + quote(check_segment(name), safe=":")


def duration(seconds: float | None) -> str | None:
    return None if seconds is None else f"{round(seconds * 1000)}ms"


def present(fields: dict[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in fields.items() if value is not None}


def to_json(value: Any) -> str:
    """Compact JSON that can be encoded as UTF-8, even if a string has half of a surrogate pair."""
    return _encoder.encode(value).encode(errors="backslashreplace").decode()


class Encoded(bytes):
    """A request body that is JSON already."""


class JsonLines(Encoded):
    """A request body that publishes each line as a message."""


def node_urls(url: str | Sequence[str]) -> list[str]:
    urls = [to_text("url", each).rstrip("/") for each in (url if is_list(url) else [url])]
    if not urls or not all(each.startswith(("http://", "https://")) for each in urls):
        raise ValueError("Expected one or more URLs that start with http:// or https://.")
    return urls


class Http:
    """Sends requests to one node, and moves on to the next after a temporary failure."""

    def __init__(self, io: Io, urls: list[str], token: str | None, retry_for: Duration) -> None:
        token = optional(to_text, "token", token)
        # An HTTP library would repeat such a header in its error.
        if token and re.search(r"[^\t -~]", token.strip()):
            raise ValueError("The token can have only printable ASCII characters.")
        self.io = io
        self.retry_for = to_seconds("retry_for", retry_for)
        self.timeout_max = math.inf
        self.publishers = PublisherPool()
        self.stream_publishers = PublisherPool()
        self._urls = urls
        self._token = token
        self._current = 0
        self._upload_rate = UploadRate()
        self._foreign_log = ForeignLog()
        self._expected_warnings: tuple[str, ...] = ()
        self._nodes = {url: Address(url) for url in urls}
        self._authorization = f"Bearer {token.strip()}" if token else None

    @property
    def endpoint(self) -> Endpoint:
        index = self._current
        return Endpoint((*self._urls[index:], *self._urls[:index]), self._token)

    def with_io(self, io: Io) -> Http:
        """A client for the same nodes and token that uses other connections."""
        other = copy.copy(self)
        other.io = io
        return other

    def ignoring(self, warnings: tuple[str, ...]) -> Http:
        """A copy that does not log the warnings with these beginnings."""
        other = copy.copy(self)
        other._expected_warnings = warnings
        return other

    async def send(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        key: str | None = None,
        timeout: float = RESPONSE_SECONDS,
        query: Callable[[], str] = lambda: "",
        encode: Callable[[], Encoded] | None = None,
        needs: Needs = "success",
        in_loop: bool = False,
    ) -> Any:
        """Makes one attempt, and returns the body of the response.

        `query` and then `encode`, which replaces `body`, are called after any wait behind other requests. `in_loop` makes a proxy's
        responses during an outage temporary.
        """
        index = self._current
        url = self._urls[index]
        size, upload_seconds, started_at = 0, 0.0, 0.0

        def build() -> Request:
            nonlocal size, upload_seconds, started_at
            request = self._request(method, url, path + query(), encode() if encode else body, key, timeout)
            size, upload_seconds, started_at = len(request.content), request.upload_seconds, time.monotonic()
            return request

        try:
            response = await self._send_in_slot(build)
            result = _body(response, method, url + path, needs)
        except Exception as error:
            is_timeout = isinstance(error, NetworkError) and error.kind == "timeout"
            if (
                is_timeout
                and upload_seconds > 0
                and UploadRate.may_cause_timeout(size)
                and await self._responds(url, timeout)
            ):
                self._upload_rate.on_timeout(size, upload_seconds)
            # Entering the context only now keeps its cost out of successful requests.
            with self._node(index, in_loop):
                raise
        self._upload_rate.on_response(size, time.monotonic() - started_at)
        for warning in result.get("warnings", []) if isinstance(result, dict) else []:
            if not warning.startswith(self._expected_warnings):
                log.warning("%s %s: %s", method, path, warning)
        return result

    def _send_in_slot(self, build: Callable[[], Request]) -> Awaitable[Response]:
        """Sends a request when a slot is free, and records the wait."""
        queued_at = time.monotonic()

        def start() -> Request:
            count_wait(time.monotonic() - queued_at)
            return build()

        return self.io.send(start)

    async def _responds(self, url: str, timeout: float) -> bool:
        """Tells a slow link from a silent node. A proxy responds with 5xx for the latter."""
        try:
            response = await self._send_in_slot(
                lambda: self._request("GET", url, "/healthz", None, None, min(timeout, CONNECT_SECONDS))
            )
        except NetworkError:
            return False
        return response.status < 500

    async def request(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        repeatable: bool = True,
        needs: Needs = "success",
        in_loop: bool = False,
    ) -> Any:
        return await self.retry(
            lambda: self.send(method, path, body, needs=needs, in_loop=in_loop), repeatable=repeatable
        )

    async def retry[T](
        self,
        attempt: Callable[[], Awaitable[T]],
        *,
        repeatable: bool = True,
        since: float | None = None,
        until: float = math.inf,
    ) -> T:
        """Repeats `attempt` after temporary failures, until `retry_for` after `since`, and not beyond `until`.

        After an unknown outcome, it must be `repeatable`.
        """
        deadline = min((time.monotonic() if since is None else since) + self.retry_for, until)
        backoff = Backoff()
        uncertain = None
        while True:
            counts_until = _request_clock() + RESPONSE_SECONDS
            try:
                return await attempt()
            except RelayError as error:
                if not error.is_temporary or (error.is_uncertain and not repeatable):
                    raise
                uncertain = error if error.is_uncertain else uncertain
                # A large request waits longer for a silent node, which must not use up the time for trying another.
                deadline = min(deadline + max(0, _request_clock() - counts_until), until)
                delay = backoff.after(error)
                if time.monotonic() + delay > deadline:
                    # A later 503 must not hide that an earlier attempt may have taken effect.
                    raise uncertain or error from None
            await self.io.sleep(delay)

    async def open(self, path: str) -> Frames:
        """Starts a streaming response, for a loop that reconnects."""
        index = self._current
        with self._node(index, in_loop=True) as url:
            response, body = await self.io.open(self._request("GET", url, path, None, None, RESPONSE_SECONDS))
            if not response.is_success:
                raise refusal(response._replace(content=await _read_all(body)), "GET", url + path)
        return Frames(response.status, body, url + path, lambda: self._node(index, in_loop=True))

    def _request(self, method: str, url: str, path: str, body: Any, key: str | None, timeout: float) -> Request:
        content = b"" if body is None else body if isinstance(body, Encoded) else to_json(body).encode()
        timeout = min(timeout, self.timeout_max)
        # The last write returns before the upload has ended, so the wait for the response needs that time too.
        with_upload = min(timeout + self._upload_rate.seconds_for(len(content)), self.timeout_max)
        node = self._nodes[url]
        headers = {"User-Agent": "wrs-client-python", "Accept-Encoding": "identity"}
        if authorization := node.authorization or self._authorization:
            headers["Authorization"] = authorization
        if body is not None:
            headers["Content-Type"] = "application/x-ndjson" if isinstance(body, JsonLines) else "application/json"
        if key is not None:
            headers["Idempotency-Key"] = key
        connect_seconds, upload_seconds = min(timeout, CONNECT_SECONDS), with_upload - timeout
        return Request(
            method.upper(), node, node.target(path), headers, content, connect_seconds, with_upload, upload_seconds
        )

    @contextlib.contextmanager
    def _node(self, index: int, in_loop: bool) -> Iterator[str]:
        """Converts the network errors of an attempt on this node, and selects the next node if they are temporary."""
        url = self._urls[index]
        try:
            try:
                yield url
            except NetworkError as error:
                details = f"{without_secrets(url)}: {without_secrets(error.text)}"
                if error.kind == "unreachable":
                    raise RelayError(f"Cannot connect to {details}", code="unreachable") from None
                raise RelayError(f"No response from {details}", code="no-response") from None
        except RelayError as error:
            if in_loop and isinstance(error, ForeignResponse):
                error.in_loop = True
                if error.is_temporary:
                    self._foreign_log.warn(index, error)
            if error.is_temporary:
                self._current = (index + 1) % len(self._urls)
            raise


class Frames:
    """The JSON objects of a streaming response."""

    def __init__(
        self, status: int, body: Body, url: str, node: Callable[[], contextlib.AbstractContextManager[str]]
    ) -> None:
        self._status = status
        self._body = body
        self._lines: collections.deque[bytes] = collections.deque()
        self._partial_line = bytearray()
        self._url = url
        self._has_read_frame = False
        self.node = node
        """A temporary `RelayError` inside this context makes the next request go to another node."""

    async def next(self) -> dict[str, Any]:
        try:
            frame = dict(json.loads((self._lines.popleft() if self._lines else await self._read_line()).decode()))
        except ValueError, TypeError:
            if self._has_read_frame:
                raise RelayError("The server ended the stream.", code="no-response") from None
            raise unexpected_body(self._status, "GET", self._url) from None
        # A gateway's own JSON, such as {"status":"ok"}, is neither an event nor a message.
        if not self._has_read_frame and "event" not in frame and "type" not in frame:
            raise unexpected_body(self._status, "GET", self._url)
        self._has_read_frame = True
        return frame

    async def interrupt(self) -> None:
        await self._body.interrupt()

    async def close(self) -> None:
        await self._body.close()

    async def _read_line(self) -> bytes:
        """Keeps the further lines that have arrived. At the end of the body, this returns the rest."""
        while True:
            received = await self._body.read()
            self._partial_line += received
            if not received or b"\n" in received:
                *lines, rest = bytes(self._partial_line).split(b"\n")
                self._partial_line = bytearray(rest if lines else b"")
                self._lines.extend(lines[1:])
                return lines[0] if lines else rest


async def _read_all(body: Body) -> bytes:
    content = bytearray()
    try:
        while received := await body.read():
            content += received
    finally:
        await body.close()
    return bytes(content)


def count_wait(seconds: float) -> None:
    """Records that the caller has waited behind other requests."""
    _slot_seconds.set(_slot_seconds.get() + max(seconds, 0))


def _request_clock() -> float:
    """A clock that stops while the caller waits for a request slot, so that this wait does not extend its retries."""
    return time.monotonic() - _slot_seconds.get()


def _body(response: Response, method: str, url: str, needs: Needs) -> Any:
    status = response.status
    if not response.is_success:
        raise refusal(response, method, url)
    if needs == "json" and (status == 204 or method.upper() == "HEAD"):
        return {}
    try:
        result = json.loads(response.content.decode())
    except ValueError:
        raise unexpected_body(status, method, url) from None
    fields = result if isinstance(result, dict) else {}
    if (needs == "data" and "data" not in fields) or (
        needs == "success" and not str(fields.get("message")).startswith("Success")
    ):
        raise unexpected_body(status, method, url)
    return result
