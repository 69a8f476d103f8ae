"""Numbered idempotency keys, `~PUBLISHER.SEQUENCE.FLOOR`.

A channel keeps one record per publisher instead of one per message, so the traffic of others cannot displace a key before its retry.
"""

import contextlib
import os
import secrets
import time
import weakref
from collections.abc import Iterator

# Copies of a memory snapshot have the same process id and run no fork handler, so they would repeat each other's keys. Only the wall
# clock shows that a process was restored, so a publisher is reused for no longer than this after it was last borrowed.
REUSE_SECONDS_MAX = 5
# The server refuses a sequence that is this far above its floor.
UNFINISHED_MAX = 256
# The length of a key whose numbers have 16 digits.
KEY_LENGTH_MAX = 57


class Key:
    """The key of one message. It holds back its publisher's floor until `finish` or the end of its `with` block."""

    def __init__(self, text: str, sequence: int, unfinished: set[int]) -> None:
        self.text = text
        self._sequence = sequence
        self._unfinished = unfinished

    def finish(self) -> None:
        """Declares that the message will not be sent again. Any thread can call this."""
        self._unfinished.discard(self._sequence)

    def __enter__(self) -> str:
        return self.text

    def __exit__(self, *_: object) -> None:
        self.finish()


class Publisher:
    """Numbers messages. It has one borrower at a time, but the messages of earlier borrowers may be unfinished."""

    def __init__(self) -> None:
        self._id = secrets.token_urlsafe(16)
        self._next = 0
        self._floor = 0
        self._unfinished: set[int] = set()
        # Not the time of its return, because a call that runs during a snapshot returns its publisher in every copy.
        self._borrowed_at = time.time()

    def renew(self) -> bool:
        """Prepares for the next borrower. Returns false if this publisher must be discarded instead."""
        now = time.time()
        if abs(now - self._borrowed_at) > REUSE_SECONDS_MAX or self._next - self._raise_floor() >= UNFINISHED_MAX:
            return False
        self._borrowed_at = now
        return True

    def next_key(self) -> Key:
        """The key for a new message. Its floor is the lowest unfinished sequence, so the server can forget the earlier ones."""
        sequence, floor = self._next, self._raise_floor()
        self._next += 1
        self._unfinished.add(sequence)
        return Key(f"~{self._id}.{sequence}.{floor}", sequence, self._unfinished)

    def _raise_floor(self) -> int:
        while self._floor < self._next and self._floor not in self._unfinished:
            self._floor += 1
        return self._floor


class PublisherPool:
    """The idle publishers of a client. Any thread can use it. It never holds more than were once borrowed at the same time."""

    def __init__(self) -> None:
        # By process id. If a forked child repeated its parent's keys, the server would confirm its messages without storing them.
        self._idle: dict[int, list[Publisher]] = {}
        _pools.add(self)

    def next_key(self) -> Key:
        """Borrows a publisher only for this moment, so concurrent calls share one."""
        idle = self._idle.setdefault(os.getpid(), [])
        publisher = _take(idle)
        key = publisher.next_key()
        idle.append(publisher)
        return key

    @contextlib.contextmanager
    def borrow(self) -> Iterator[Publisher]:
        """For a borrower that finishes each message before the next."""
        idle = self._idle.setdefault(os.getpid(), [])
        publisher = _take(idle)
        try:
            yield publisher
        finally:
            # After a fork inside the block, the child no longer borrows from this list.
            idle.append(publisher)

    def clear(self) -> None:
        self._idle = {}


def _take(idle: list[Publisher]) -> Publisher:
    """Prefers the publisher that was returned last, so that the server needs few records."""
    try:
        publisher = idle.pop()
        while not publisher.renew():
            publisher = idle.pop()
    except IndexError:
        return Publisher()
    return publisher


_pools: weakref.WeakSet[PublisherPool] = weakref.WeakSet()


def _clear_pools() -> None:
    for pool in _pools:
        pool.clear()


# A descendant can get the id of a process that has ended. The hook alone is not enough, because a fork from C may skip it.
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_clear_pools)
