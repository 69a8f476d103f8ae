"""Blocking requests with urllib3."""

import collections
import contextlib
import functools
import http.client
import queue
import socket
import time
import weakref
from collections.abc import Callable
from typing import Any

import urllib3
from urllib3.connection import HTTPConnection
from urllib3.exceptions import HTTPError, ReadTimeoutError

from ._connections import IDLE_SECONDS_MAX, Address, Connections
from ._io import NetworkError, Request, Response

READ_BYTES = 64 * 1024
_NO_RETRIES = urllib3.Retry(False)


class _IdleConnections:
    """The queue of a pool. Unlike urllib3's, it closes expired connections, and has no lock that a signal handler could wait for."""

    def __init__(self, _size: int) -> None:
        # Each has the time of its return. The oldest is on the left.
        self._idle: collections.deque[tuple[HTTPConnection, float]] = collections.deque()

    def put(self, connection: HTTPConnection | None, block: bool = False) -> None:
        if connection:
            self._idle.append((connection, time.monotonic()))

    def get(self, block: bool = False, timeout: float | None = None) -> HTTPConnection:
        """Prefers the connection that was returned last, because it is the most likely to be open."""
        try:
            while time.monotonic() - self._idle[0][1] > IDLE_SECONDS_MAX:
                self._idle.popleft()[0].close()
            return self._idle.pop()[0]
        except IndexError:
            raise queue.Empty from None

    # vcrpy calls this.
    get_nowait = get


def _connect(connect: Callable[[], None]) -> None:
    try:
        connect()
    except (HTTPError, OSError, http.client.HTTPException) as error:
        raise NetworkError.of(error, "unreachable") from None


class _HttpPool(urllib3.HTTPConnectionPool):
    """Connects in a step of its own. The errors of urllib3 do not show whether TLS or a proxy has failed before the request was sent."""

    QueueCls: Any = _IdleConnections

    def _prepare_proxy(self, conn: Any) -> None:
        _connect(functools.partial(super()._prepare_proxy, conn))

    def _make_request(self, conn: Any, *args: Any, timeout: Any, **options: Any) -> Any:  # type: ignore[override]
        if conn.is_closed:
            _connect(conn.connect)
        # urllib3 would limit an upload to the time for connecting.
        response = super()._make_request(conn, *args, **options, timeout=timeout.read_timeout)  # type: ignore[misc]
        # Python's client takes "103 Early Hints" for the response, and has then lost the real one.
        if response.status < http.HTTPStatus.OK:
            raise http.client.BadStatusLine(str(response.status))
        return response


class _HttpsPool(_HttpPool, urllib3.HTTPSConnectionPool):
    pass


def _failure(error: HTTPError) -> NetworkError:
    is_timeout = isinstance(error, ReadTimeoutError) or any(isinstance(each, TimeoutError) for each in error.args)
    return NetworkError.of(error, "timeout" if is_timeout else "broken")


class _Body:
    def __init__(self, response: urllib3.BaseHTTPResponse) -> None:
        self._response = response
        # `stream` is the cheaper way to read chunks. Without chunks, it would wait until its buffer is full.
        self._parts = (
            response.stream(READ_BYTES, decode_content=True)
            if response.chunked
            else iter(functools.partial(response.read1, READ_BYTES, decode_content=True), b"")
        )

    async def read(self) -> bytes:
        try:
            return next(self._parts, b"")
        except HTTPError as error:
            raise _failure(error) from None

    def shut_down(self) -> None:
        # Closing a socket does not wake a thread that reads from it. A response that has ended has no connection, and raises.
        with contextlib.suppress(OSError, ValueError, RuntimeError):
            if sock := getattr(self._response.connection, "sock", None):
                sock.shutdown(socket.SHUT_RDWR)
            else:
                self._response.shutdown()

    async def interrupt(self) -> None:
        self.shut_down()

    async def close(self) -> None:
        self._response.close()


class Transport:
    """The connections of one process. Any thread can use them."""

    def __init__(self, connections: Connections) -> None:
        self._connections = connections
        self._pools: dict[Address, urllib3.HTTPConnectionPool] = {}
        self._bodies: weakref.WeakValueDictionary[int, _Body] = weakref.WeakValueDictionary()

    def send(self, request: Request) -> Response:
        response = self._start(request, is_streaming=False)
        return Response(response.status, response.headers, response.data)

    def open(self, request: Request) -> tuple[Response, _Body]:
        response = self._start(request, is_streaming=True)
        body = _Body(response)
        self._bodies[id(body)] = body
        return Response(response.status, response.headers, b""), body

    def close(self) -> None:
        """Ends the streaming responses. The connection of any other request is closed when that has ended."""
        for body in self._bodies.copy().values():
            body.shut_down()
        while self._pools:
            self._pools.popitem()[1].close()

    def _start(self, request: Request, *, is_streaming: bool) -> urllib3.BaseHTTPResponse:
        node = request.node
        pool = self._pools.get(node) or self._pools.setdefault(node, self._new_pool(node))
        is_forwarded = node.proxy and node.scheme == "http"
        try:
            return pool.urlopen(
                request.method,
                node.origin + request.target if is_forwarded else request.target,
                body=request.content or None,
                headers=request.headers,
                retries=_NO_RETRIES,
                redirect=False,
                assert_same_host=False,
                timeout=urllib3.Timeout(connect=request.connect_seconds, read=request.silent_seconds),
                preload_content=not is_streaming,
            )
        except HTTPError as error:
            raise _failure(error) from None

    def _new_pool(self, node: Address) -> urllib3.HTTPConnectionPool:
        tls = self._connections.tls if node.uses_tls else None
        # With a proxy, urllib3 would omit TCP_NODELAY, which delays each body until the headers are acknowledged.
        options: dict[str, Any] = {"ssl_context": tls, "socket_options": HTTPConnection.default_socket_options}
        if node.proxy:
            options |= {"proxy_headers": node.proxy_headers, "proxy_ssl_context": tls}
        manager = urllib3.ProxyManager(node.proxy.origin, **options) if node.proxy else urllib3.PoolManager(**options)
        manager.pool_classes_by_scheme = {"http": _HttpPool, "https": _HttpsPool}
        return manager.connection_from_url(node.origin)
