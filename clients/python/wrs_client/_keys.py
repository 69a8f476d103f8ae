"""Numbered idempotency keys, `~PUBLISHER.SEQUENCE.FLOOR`.

A channel keeps one record per publisher instead of one per message, so the traffic of others cannot displace a key before its retry.
"""

import contextlib
import itertools
import os
import secrets
import time
import weakref
from collections.abc import Iterator

# Copies of a memory snapshot have the same process id and run no fork handler, so they would repeat each other's keys. Only the wall
# clock shows that a process was restored, so a publisher is reused for no longer than this after it was last borrowed.
REUSE_SECONDS_MAX = 5


class Publisher:
    """Numbers the messages of one borrower, which sends them one at a time."""

    def __init__(self) -> None:
        self._id = secrets.token_urlsafe(16)
        self._sequences = itertools.count()
        # Not the time of its return, because a call that runs during a snapshot returns its publisher in every copy.
        self._borrowed_at = time.time()

    def renew(self) -> bool:
        """Prepares for the next borrower. Returns false if this publisher must be discarded instead."""
        now = time.time()
        if abs(now - self._borrowed_at) > REUSE_SECONDS_MAX:
            return False
        self._borrowed_at = now
        return True

    def next_key(self) -> str:
        """The key for a new message. It also tells the server that no earlier message will be sent again."""
        sequence = next(self._sequences)
        return f"~{self._id}.{sequence}.{sequence}"


class PublisherPool:
    """The idle publishers of a client. Any thread can use it. It never holds more than were once borrowed at the same time."""

    def __init__(self) -> None:
        # By process id. If a forked child repeated its parent's keys, the server would confirm its messages without storing them.
        self._idle: dict[int, list[Publisher]] = {}
        _pools.add(self)

    @contextlib.contextmanager
    def borrow(self) -> Iterator[Publisher]:
        """Prefers the publisher that was returned last, so that the server needs few records."""
        idle = self._idle.setdefault(os.getpid(), [])
        try:
            publisher = idle.pop()
            while not publisher.renew():
                publisher = idle.pop()
        except IndexError:
            publisher = Publisher()
        try:
            yield publisher
        finally:
            # After a fork inside the block, the child no longer borrows from this list.
            idle.append(publisher)

    def clear(self) -> None:
        self._idle = {}


_pools: weakref.WeakSet[PublisherPool] = weakref.WeakSet()


def _clear_pools() -> None:
    for pool in _pools:
        pool.clear()


# A descendant can get the id of a process that has ended. The hook alone is not enough, because a fork from C may skip it.
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_clear_pools)
