"""The options of a relay's httpx clients, and the pool that lends one to each request."""

import collections
import functools
import importlib
import ipaddress
import ssl
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import httpx

# A load balancer may forget an idle connection without closing it.
IDLE_SECONDS_MAX = 5

# httpcore changes the names that it has imported through `locals()`, which fails if they are lazy.
if sys.get_lazy_imports() == "all":
    sys.set_lazy_imports("normal")
    try:
        importlib.import_module("httpcore")
    finally:
        sys.set_lazy_imports("all")


class Connections:
    """What the connection pools of one client have in common."""

    def __init__(self, urls: Sequence[str]) -> None:
        self._urls = [httpx.URL(url) for url in urls]
        self.is_closed = False

    def check_open(self) -> None:
        if self.is_closed:
            raise RuntimeError("The relay client is closed.")

    @functools.cached_property
    def httpx_options(self) -> dict[str, Any]:
        # Loading the certificates is slow, so it is done once, and only for HTTPS. A context without any trusts no server.
        is_secure = any(url.scheme == "https" for url in self._urls)
        certificates = httpx.create_ssl_context() if is_secure else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        # A proxy from the environment would see the token, and its loopback address is another machine.
        local = {url.host for url in self._urls if _is_local(url.host)}
        direct = {f"all://[{host}]" if ":" in host else f"all://{host}": None for host in local}
        # httpx refuses a SOCKS proxy, or an IPv6 range in NO_PROXY, even if no request would use it.
        proxies = urllib.request.getproxies()
        has_proxy = any(url.host not in local and (url.scheme in proxies or "all" in proxies) for url in self._urls)
        limits = httpx.Limits(max_connections=None, keepalive_expiry=IDLE_SECONDS_MAX)
        return {"verify": certificates, "trust_env": has_proxy, "mounts": direct, "limits": limits}


def _is_local(host: str) -> bool:
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return f".{host}".rstrip(".").endswith(".localhost")
    return address.is_loopback or address.is_unspecified


class _NoCookies(httpx.Cookies):
    def extract_cookies(self, response: httpx.Response) -> None:
        """The package never sends cookies, and looking for them is slow."""


def _without_cookies[C: (httpx.Client, httpx.AsyncClient)](client: C) -> C:
    # The public setter would copy the cookies into an ordinary jar.
    client._cookies = _NoCookies()
    return client


class Clients[C: (httpx.Client, httpx.AsyncClient)]:
    """Lends each request an httpx client of its own. Any thread can use this pool.

    The pool inside an httpx client compares all of its connections and requests whenever one of them changes. With 16 callers, that takes
    several times the CPU of the requests themselves. This pool never holds more clients than were once in use at the same time.
    """

    def __init__(self, create: Callable[[], C]) -> None:
        self._create: Callable[[], C] = create
        # Each has the time of its return. The oldest is on the left.
        self._idle: collections.deque[tuple[C, float]] = collections.deque()
        self.is_closed = False

    def take(self) -> C:
        """Prefers the client that was returned last, because its connection is the most likely to be open."""
        try:
            return self._idle.pop()[0]
        except IndexError:
            return _without_cookies(self._create())

    def put(self, client: C) -> None:
        self._idle.append((client, time.monotonic()))

    def take_expired(self) -> Iterator[C]:
        """Removes the clients that the caller must close: those that were idle for too long, or all if the pool is closed."""
        try:
            while self.is_closed or time.monotonic() - self._idle[0][1] > IDLE_SECONDS_MAX:
                yield self._idle.popleft()[0]
        except IndexError:
            return
