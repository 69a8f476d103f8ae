"""Requests on an event loop with aiohttp."""

import asyncio
import contextlib
import functools
import importlib
import io
import math
import weakref
from typing import Any

import aiohttp
import yarl
from aiohttp.connector import Connection
from urllib3.util import wait_for_read

from ._connections import IDLE_SECONDS_MAX, Connections
from ._io import NetworkError, Request, Response

# The limit of Python's own HTTP client. aiohttp's is too low for the cookies and redirects of some gateways.
HEADER_BYTES_MAX = 64 * 1024
# A smaller body fits into the transport's buffer, so its write never waits.
BUFFERED_BYTES_MAX = 32 * 1024
_ERRORS = (aiohttp.ClientError, aiohttp.http.HttpProcessingError, OSError)

# asyncio would import this when it first resolves a name. After the end of the main thread, the import fails.
with contextlib.suppress(RuntimeError):
    importlib.import_module("concurrent.futures.thread")


class _Connector(aiohttp.TCPConnector):
    def __init__(self) -> None:
        super().__init__(
            limit=0, keepalive_timeout=IDLE_SECONDS_MAX, use_dns_cache=False, resolver=aiohttp.ThreadedResolver()
        )
        self._used: weakref.WeakSet[object] = weakref.WeakSet()

    async def connect(self, *args: Any, **options: Any) -> Connection:
        """Skips a kept connection that the server has closed or written to. A loop that was blocked or stopped has not noticed that."""
        while True:
            try:
                connection = await super().connect(*args, **options)
            except _ERRORS as error:
                raise NetworkError.of(error, "unreachable") from None
            protocol, transport = connection.protocol, connection.transport
            if protocol is None or transport is None:
                return connection
            connection.add_callback(functools.partial(_drop_unsent, transport))
            if protocol not in self._used:
                self._used.add(protocol)
                return connection
            if not (protocol.should_close or wait_for_read(transport.get_extra_info("socket"), timeout=0)):
                return connection
            connection.close()

    def __del__(self, _warnings: Any = None) -> None:
        """A program need not close its client, so this logs no error."""


def _drop_unsent(transport: asyncio.Transport) -> None:
    """Closing a transport would continue the upload of an abandoned request, and wait forever for a silent server."""
    if not transport.is_closing() and transport.get_write_buffer_size():
        transport.abort()


def _failure(error: Exception) -> NetworkError:
    return NetworkError.of(error, "timeout" if isinstance(error, TimeoutError) else "broken")


@functools.lru_cache(maxsize=64)
def _url(origin: str, target: str) -> yarl.URL:
    return yarl.URL(f"{yarl.URL(origin)}{target}", encoded=True)


class _Body:
    def __init__(self, response: aiohttp.ClientResponse) -> None:
        self._response = response

    def __del__(self) -> None:
        """aiohttp would print an error for a response that outlives its event loop."""
        with contextlib.suppress(RuntimeError):
            self._response.close()

    async def read(self) -> bytes:
        content = self._response.content
        try:
            return await content.readany()
        except _ERRORS as error:
            # aiohttp raises without returning what it has received before the failure.
            if received := content._read_nowait(-1):
                return received
            raise _failure(error) from None

    async def close(self) -> None:
        self._response.close()

    interrupt = close


class Transport:
    """The connections of one event loop."""

    def __init__(self, connections: Connections) -> None:
        self._connections = connections
        self._loop = asyncio.get_running_loop()
        self._connector = _Connector()
        self._session = self._new_session()
        self._bodies: weakref.WeakSet[_Body] = weakref.WeakSet()
        self._requests = 0
        self._is_closed = False

    async def send(self, request: Request) -> Response:
        options = self._tls_options(request)
        self._requests += 1
        try:
            response = await self._start(request, options)
            return Response(response.status, response.headers, await response.read())
        except _ERRORS as error:
            raise _failure(error) from None
        finally:
            self._requests -= 1
            # The garbage collector can end a request of an abandoned event loop, where nothing can be awaited.
            if self._is_closed and self._loop.is_running():
                await self.close()

    async def open(self, request: Request) -> tuple[Response, _Body]:
        options = self._tls_options(request)
        try:
            response = await self._start(request, options)
        except _ERRORS as error:
            raise _failure(error) from None
        body = _Body(response)
        self._bodies.add(body)
        return Response(response.status, response.headers, b""), body

    async def close(self) -> None:
        """Ends the streaming responses. The last of the other requests closes the connections."""
        self._is_closed = True
        for body in list(self._bodies):
            await body.close()
        if not self._requests:
            await self._connector.close()

    def abandon(self) -> None:
        """Lets the next garbage collection close the sockets of a closed event loop."""
        self._session.detach()

    def _new_session(self) -> aiohttp.ClientSession:
        session = aiohttp.ClientSession(
            connector=self._connector,
            cookie_jar=aiohttp.DummyCookieJar(),
            max_line_size=HEADER_BYTES_MAX,
            max_field_size=HEADER_BYTES_MAX,
        )
        # aiohttp has no option for this. It would repeat a PUT or a DELETE, and hide that the first may have taken effect.
        session._retry_connection = False
        # A session that still has its connector logs an error when it is collected.
        weakref.finalize(self, session.detach)
        return session

    def _tls_options(self, request: Request) -> dict[str, Any]:
        """A wrong `SSL_CERT_FILE` raises here, and is no failure of the network."""
        return {"ssl": self._connections.tls} if request.node.uses_tls else {}

    async def _start(self, request: Request, options: dict[str, Any]) -> aiohttp.ClientResponse:
        # The exit of the program detaches the session, but a later `atexit` function can still make requests.
        if self._session.connector is None:
            self._session = self._new_session()
        node, headers = request.node, request.headers
        if node.proxy:
            options |= {"proxy": node.proxy.origin, "proxy_headers": node.proxy_headers}
            # aiohttp sends `proxy_headers` only when it opens a tunnel.
            headers = headers | node.proxy_headers if node.scheme == "http" else headers
        starting = self._session.request(
            request.method,
            _url(node.origin, request.target),
            data=io.BytesIO(request.content) if len(request.content) > BUFFERED_BYTES_MAX else request.content or None,
            headers=headers,
            skip_auto_headers=None if request.content else ["Content-Type"],
            allow_redirects=False,
            timeout=aiohttp.ClientTimeout(
                total=None, connect=request.connect_seconds, sock_read=request.silent_seconds, ceil_threshold=math.inf
            ),
            **options,
        )
        if len(request.content) <= BUFFERED_BYTES_MAX:
            return await starting
        # aiohttp starts its timeout only after the last write.
        async with asyncio.timeout(request.connect_seconds + request.silent_seconds):
            return await starting
