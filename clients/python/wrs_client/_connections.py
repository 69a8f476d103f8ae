"""How a client reaches its nodes: their addresses, and the proxies and certificate authorities of the environment."""

import base64
import functools
import importlib
import ipaddress
import os
import ssl
import threading
import urllib.request
from types import ModuleType
from urllib.parse import quote, unquote, urlsplit

import certifi

# A load balancer may forget an idle connection without closing it.
IDLE_SECONDS_MAX = 5

# A child that is forked during another thread's import would wait forever for that module, so a fork waits for this lock.
_importing = threading.RLock()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_importing.acquire, after_in_parent=_importing.release, after_in_child=_importing.release
    )


def import_transport(name: str) -> ModuleType:
    """Imports a module of this package with its HTTP library, and what the first request would otherwise import."""
    with _importing:
        importlib.import_module("encodings.idna")
        return importlib.import_module(name, __package__)


class Address:
    """The URL of a node or a proxy. An error does not repeat it, because it can have a password."""

    def __init__(self, url: str) -> None:
        try:
            parts = urlsplit(url)
            self.port = parts.port or (443 if parts.scheme == "https" else 80)
        except ValueError:
            raise ValueError("A URL has an invalid host or port.") from None
        if not parts.hostname or not url.isprintable() or " " in parts.hostname:
            raise ValueError("A URL has an invalid host or port.")
        self.scheme, self.host = parts.scheme, parts.hostname
        self.origin = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"
        self._prefix = parts.path
        credentials = f"{unquote(parts.username or '')}:{unquote(parts.password or '')}"
        self.authorization = f"Basic {base64.b64encode(credentials.encode()).decode()}" if credentials != ":" else None

    def target(self, path: str) -> str:
        """The encoded path and query of a request."""
        return _encode_target(self._prefix + path)

    @functools.cached_property
    def proxy(self) -> Address | None:
        # A proxy would see the token, and its loopback address is another machine.
        if self._is_local():
            return None
        proxies = urllib.request.getproxies()
        url = proxies.get(self.scheme) or proxies.get("all")
        if not url or any(map(self._matches, proxies.get("no", "").split(","))):
            return None
        proxy = Address(url if "://" in url else f"http://{url}")
        if proxy.scheme not in ("http", "https"):
            raise ValueError(f"The proxy {proxy.origin} is not an HTTP proxy. Add {self.host} to NO_PROXY.")
        return proxy

    @property
    def proxy_headers(self) -> dict[str, str]:
        return {"Proxy-Authorization": self.proxy.authorization} if self.proxy and self.proxy.authorization else {}

    @property
    def uses_tls(self) -> bool:
        return self.scheme == "https" or (self.proxy is not None and self.proxy.scheme == "https")

    def _is_local(self) -> bool:
        try:
            address = ipaddress.ip_address(self.host)
        except ValueError:
            return f".{self.host}".rstrip(".").endswith(".localhost")
        return address.is_loopback or address.is_unspecified

    def _matches(self, no_proxy_entry: str) -> bool:
        name = no_proxy_entry.strip().lower().removeprefix(f"{self.scheme}://").partition("/")[0]
        name = name.replace("[", "").replace("]", "")
        own_names = (self.host, f"{self.host}:{self.port}")
        return name in ("*", *own_names) or (
            bool(name) and any(own.endswith("." + name.removeprefix(".")) for own in own_names)
        )


# Publishers and workers repeat a few paths.
@functools.lru_cache(maxsize=64)
def _encode_target(path: str) -> str:
    if path[:1] not in ("", "/", "?"):
        raise ValueError("The path must start with a slash.")
    return "/" + quote(path.partition("#")[0].removeprefix("/"), safe="%/?:@!$&'()*+,;=")


class Connections:
    """What the connection pools of one client have in common."""

    def __init__(self) -> None:
        self.is_closed = False

    def check_open(self) -> None:
        if self.is_closed:
            raise RuntimeError("The relay client is closed.")

    @functools.cached_property
    def tls(self) -> ssl.SSLContext:
        """Loading the certificates is slow, so it is done once, and only for HTTPS."""
        file, folder = os.environ.get("SSL_CERT_FILE"), os.environ.get("SSL_CERT_DIR")
        if folder and not file:
            return ssl.create_default_context(capath=folder)
        with _importing:
            file = file or certifi.where()
        return ssl.create_default_context(cafile=file)
