"""How other threads reach the worker's thread."""

import collections
import functools
import threading
from collections.abc import Callable

from .thread_pool import ThreadPool


class Inbox:
    """Functions for the worker's thread to call. Each handler and request posts one, so the worker's slots limit their number."""

    def __init__(self) -> None:
        self._posted: collections.deque[Callable[[], object]] = collections.deque()
        self._wake = threading.Event()

    def post(self, function: Callable[..., object], *arguments: object) -> None:
        """Any thread can call this."""
        self._posted.append(functools.partial(function, *arguments))
        if not self._wake.is_set():
            self._wake.set()

    def handle(self, seconds: float) -> None:
        """Waits up to `seconds` for a function, and calls all that were posted."""
        if not self._posted:
            self._wake.wait(seconds)
        self._wake.clear()
        while self._posted:
            self._posted.popleft()()


class Sender:
    """Makes blocking requests in up to `size` threads, and posts their results."""

    def __init__(self, inbox: Inbox, size: int) -> None:
        self._inbox = inbox
        self._pool = ThreadPool("wrs_client-request", size)

    def send[T](self, request: Callable[[], T], on_result: Callable[[T | Exception], None]) -> None:
        """Raises `RuntimeError` if no thread can be started."""
        self._pool.submit(functools.partial(self._make, request, on_result))

    def close(self) -> None:
        self._pool.close()

    def _make[T](self, request: Callable[[], T], on_result: Callable[[T | Exception], None]) -> Callable[[], None]:
        result: T | Exception
        try:
            result = request()
        except Exception as error:  # noqa: BLE001
            result = error
        return functools.partial(self._inbox.post, on_result, result)
