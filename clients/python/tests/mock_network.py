"""Lets a test describe the responses to both clients with the routes of respx, which by itself sees only httpx."""

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

import httpx
import pytest
import respx
from respx.models import PassThrough
from wrs_client import _transport_aiohttp, _transport_urllib3
from wrs_client._io import Request, Response


class _Body:
    def __init__(self, content: bytes) -> None:
        self._content = content

    async def read(self) -> bytes:
        content, self._content = self._content, b""
        return content

    async def close(self) -> None:
        self._content = b""

    interrupt = close


def _to_httpx(request: Request) -> httpx.Request:
    return httpx.Request(
        request.method,
        request.node.origin + request.target,
        headers=request.headers,
        content=request.content,
        extensions={"silent_seconds": request.silent_seconds},
    )


def _result(name: str, mocked: httpx.Response) -> Any:
    response = Response(mocked.status_code, mocked.headers, mocked.read())
    return response if name == "send" else (response, _Body(response.content))


def _blocking(router: respx.Router, name: str) -> Callable[..., Any]:
    real = getattr(_transport_urllib3.Transport, name)

    def call(transport: Any, request: Request) -> Any:
        with contextlib.suppress(PassThrough):
            return _result(name, router.handler(_to_httpx(request)))
        return real(transport, request)

    return call


def _awaitable(router: respx.Router, name: str) -> Callable[..., Any]:
    real = getattr(_transport_aiohttp.Transport, name)

    async def call(transport: Any, request: Request) -> Any:
        with contextlib.suppress(PassThrough):
            return _result(name, await router.async_handler(_to_httpx(request)))
        return await real(transport, request)

    return call


@contextlib.contextmanager
def mock_network() -> Iterator[respx.Router]:
    """Yields the global router. A request without a route fails the test. A route can raise `NetworkError`."""
    with respx.mock as router, pytest.MonkeyPatch.context() as patch:
        for name in ("send", "open"):
            patch.setattr(_transport_urllib3.Transport, name, _blocking(router, name))
            patch.setattr(_transport_aiohttp.Transport, name, _awaitable(router, name))
        yield router
