"""Keeps this package's requests out of the application's log. httpx logs each at INFO, and a worker makes them all the time."""

import contextvars
import logging
from collections.abc import Awaitable

_is_own_request = contextvars.ContextVar("wrs_client.is_own_request", default=False)
_httpx_log = logging.getLogger("httpx")
_httpx_log.addFilter(
    lambda record: not _is_own_request.get() or record.levelno > logging.INFO or _httpx_log.isEnabledFor(logging.DEBUG)
)


async def logged_only_at_debug[T](request: Awaitable[T]) -> T:
    _is_own_request.set(True)
    try:
        return await request
    finally:
        # `reset` would raise if the garbage collector closes this coroutine in another context.
        _is_own_request.set(False)
