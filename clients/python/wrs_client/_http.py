"""Requests to the nodes of a cluster, and the rules for retrying them."""

import asyncio
import contextlib
import copy
import json
import logging
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from typing import Any, TypeVar
from urllib.parse import quote

import httpx

CONNECT_SECONDS = 5
# The server gives up on its storage and on other nodes after 10 seconds.
RESPONSE_SECONDS = 15
BACKOFF_SECONDS_MIN = 0.1
BACKOFF_SECONDS_MAX = 5.0
# Further requests wait outside of httpx, whose pool takes quadratic time in the number of requests that it holds.
REQUESTS_MAX = 16

log = logging.getLogger("wrs_client")
T = TypeVar("T")


class RelayError(Exception):
    """A request has failed. `status` is 0 if there was no response, and `code` is then `unreachable` or `no-response`."""

    def __init__(self, message: str, status: int = 0, code: str | None = None, retry_after: float = 0) -> None:
        super().__init__(message)
        self.status = status
        self.code = code
        self.retry_after = retry_after

    @property
    def is_temporary(self) -> bool:
        """Whether the same request can succeed later."""
        return self.status in (0, 429, 502, 503, 504)

    @property
    def is_uncertain(self) -> bool:
        """Whether the request may have taken effect."""
        return self.status in (502, 504) or self.code == "no-response"


class Backoff:
    """Random delays that grow with each failure."""

    def __init__(self) -> None:
        self._ceiling = BACKOFF_SECONDS_MIN

    def after(self, error: RelayError) -> float:
        delay = random.uniform(self._ceiling / 2, self._ceiling)
        self._ceiling = min(self._ceiling * 2, BACKOFF_SECONDS_MAX)
        return max(delay, error.retry_after)


def channel_path(channel: str, *segments: str) -> str:
    return "/channels/" + "/".join(quote(segment, safe=":") for segment in (channel, *segments))


def duration(seconds: float | None) -> str | None:
    return None if seconds is None else f"{round(seconds * 1000)}ms"


def present(fields: dict[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in fields.items() if value is not None}


class Http:
    """Sends requests to one node, and moves on to the next after a temporary failure."""

    def __init__(self, url: str | Sequence[str], token: str | None, retry_for: float) -> None:
        self._urls = [each.rstrip("/") for each in ([url] if isinstance(url, str) else url)]
        if not self._urls or not all(each.startswith(("http://", "https://")) for each in self._urls):
            raise ValueError("Expected one or more URLs that start with http:// or https://.")
        self._current = 0
        self._retry_for = retry_for
        self._slots = asyncio.Semaphore(REQUESTS_MAX)
        self._client = httpx.AsyncClient(
            headers={"Authorization": f"Bearer {token.strip()}"} if token else {},
            timeout=httpx.Timeout(RESPONSE_SECONDS, connect=CONNECT_SECONDS),
            limits=httpx.Limits(max_connections=None),
        )

    def with_own_slots(self) -> "Http":
        """Shares the connections, but its requests never wait behind those of this object."""
        other = copy.copy(self)
        other._slots = asyncio.Semaphore(REQUESTS_MAX)
        return other

    async def close(self) -> None:
        await self._client.aclose()

    async def send(self, method: str, path: str, body: Any = None) -> Any:
        """Makes one attempt, and returns the body of the response."""
        async with self._slots:
            with self._node() as url:
                response = await self._client.request(method, url + path, json=body)
                await _check(response)
        result = response.json() if response.content else {}
        for warning in result.get("warnings", []):
            log.warning("%s %s: %s", method, path, warning)
        return result

    async def request(self, method: str, path: str, body: Any = None, *, repeatable: bool = True) -> Any:
        return await self.retry(lambda: self.send(method, path, body), repeatable=repeatable)

    async def retry(self, attempt: Callable[[], Awaitable[T]], *, repeatable: bool = True) -> T:
        """Repeats `attempt` after temporary failures. After an unknown outcome, it must be `repeatable`."""
        deadline = time.monotonic() + self._retry_for
        backoff = Backoff()
        uncertain = None
        while True:
            try:
                return await attempt()
            except RelayError as error:
                if not error.is_temporary or (error.is_uncertain and not repeatable):
                    raise
                uncertain = error if error.is_uncertain else uncertain
                delay = backoff.after(error)
                if time.monotonic() + delay > deadline:
                    # A later 503 must not hide that an earlier attempt may have taken effect.
                    raise uncertain or error from None
            await asyncio.sleep(delay)

    @contextlib.asynccontextmanager
    async def stream(self, path: str) -> AsyncIterator[AsyncIterator[str]]:
        """The lines of a streaming response."""
        with self._node() as url:
            async with self._client.stream("GET", url + path) as response:
                await _check(response)
                yield response.aiter_lines()

    @contextlib.contextmanager
    def _node(self) -> Iterator[str]:
        """Selects the node for one attempt, and converts network errors."""
        index = self._current
        url = self._urls[index]
        try:
            try:
                yield url
            except (httpx.ConnectError, httpx.ConnectTimeout) as error:
                raise RelayError(f"Cannot connect to {url}: {error!r}", code="unreachable") from error
            except httpx.TransportError as error:
                raise RelayError(f"No response from {url}: {error!r}", code="no-response") from error
        except RelayError as error:
            if error.is_temporary:
                self._current = (index + 1) % len(self._urls)
            raise


async def _check(response: httpx.Response) -> None:
    if response.is_success:
        return
    try:
        problem = dict(json.loads(await response.aread()))
    except (ValueError, TypeError):
        # The error page of a proxy.
        problem = {}
    retry_after = response.headers.get("Retry-After", "")
    message = problem.get("message", f"The server responded with {response.status_code}.")
    raise RelayError(message, response.status_code, problem.get("code"), int(retry_after) if retry_after.isdecimal() else 0)
