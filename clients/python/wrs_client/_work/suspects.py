"""Keeps a task that crashes its process from using up the attempts of others.

All tasks of a crashed process lose their leases, and nobody knows which one was the cause. After one crash they run as usual. From the third
attempt on, a task whose previous lease was lost is a suspect. A process runs one suspect at a time, so its crash costs no other suspect an attempt.

A crash also loses the tasks that an open request is leasing. So a suspect starts when no such request is open, none is sent in its first
seconds, and later ones do not wait for tasks.
"""

import math
import os
import random
import threading
from typing import Any

from .._http import duration
from .outcome import Outcome

FIRST_SUSPECT_ATTEMPT = 3
POSTPONE_SECONDS = (1, 3)
QUIET_SECONDS = 10


def is_suspect(message: dict[str, Any]) -> bool:
    return bool(message.get("leaseLost")) and message["attempt"] >= FIRST_SUSPECT_ATTEMPT


def postponement() -> Outcome:
    return Outcome("release", delay=duration(random.uniform(*POSTPONE_SECONDS)))


class Suspects:
    """The suspects and the open requests for tasks of all workers in this process. Any thread can use it."""

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        self._lock = threading.Lock()
        self._held: set[object] = set()
        self._chosen: object = None
        self._quiet_until = 0.0
        self._fetchers: set[object] = set()

    @property
    def has_chosen(self) -> bool:
        return self._chosen is not None

    def add(self, suspect: object) -> bool:
        """Returns whether it is the one to run. Otherwise the caller must release it."""
        with self._lock:
            self._held.add(suspect)
            if self._chosen is None:
                self._chosen, self._quiet_until = suspect, math.inf
            return self._chosen is suspect

    def begin_run(self, now: float) -> bool:
        """Returns whether the chosen suspect may start."""
        with self._lock:
            if len(self._held) > 1 or self._fetchers:
                return False
            self._quiet_until = now + QUIET_SECONDS
            return True

    def remove(self, suspect: object) -> None:
        with self._lock:
            self._held.discard(suspect)
            if self._chosen is suspect:
                self._chosen, self._quiet_until = None, 0

    def begin_request(self, fetcher: object, now: float) -> bool:
        """Returns whether a request for tasks may be sent."""
        with self._lock:
            if now < self._quiet_until:
                return False
            self._fetchers.add(fetcher)
            return True

    def end_request(self, fetcher: object) -> None:
        self._fetchers.discard(fetcher)


suspects = Suspects()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=suspects.clear)
