"""Threads that are reused. `ThreadPoolExecutor` does not fit, because it refuses work once the main thread has ended, and delays the exit."""

import queue
import threading
from collections.abc import Callable

Job = Callable[[], Callable[[], object] | None]
"""Does its work without raising, and returns the function that announces its result."""


class ThreadPool:
    """Runs jobs in up to `size` threads. Further jobs wait, so the caller must limit their number. Only one thread may submit them."""

    def __init__(self, name: str, size: int, *, is_daemon: bool = True) -> None:
        self._name = name
        self._size = size
        self._is_daemon = is_daemon
        self._waiting: queue.SimpleQueue[Job | None] = queue.SimpleQueue()
        # One item per idle thread. A semaphore would cost more than the rest of a handover.
        self._idle: list[None] = []
        self._threads = 0

    def submit(self, job: Job) -> None:
        """Raises `RuntimeError` if a thread is needed and cannot be started."""
        if self._threads < self._size:
            if self._idle:
                self._idle.pop()
            else:
                threading.Thread(target=self._serve, name=self._name, daemon=self._is_daemon).start()
                self._threads += 1
        self._waiting.put(job)

    def close(self) -> None:
        """The threads end after the jobs that were submitted."""
        for _ in range(self._threads):
            self._waiting.put(None)

    def _serve(self) -> None:
        for job in iter(self._waiting.get, None):
            announce = job()
            # The result may cause the next job, which must find this thread idle. A full pool no longer counts.
            if self._threads < self._size:
                self._idle.append(None)
            if announce:
                announce()
