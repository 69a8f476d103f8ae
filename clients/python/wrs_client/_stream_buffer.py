"""Holds the text, events and progress that a block has written, and divides them into messages."""

import collections
import json
import threading
from dataclasses import dataclass, field
from typing import Any

from ._http import to_json

CHARACTERS_PER_MESSAGE = 8000
# What a message adds to its text and events, such as its writer and index.
ENVELOPE_CHARACTERS = 80
UNSENT_BYTES_MAX = 8 * 1024 * 1024


def _size(text: str) -> int:
    return len(text.encode(errors="surrogatepass"))


@dataclass
class _Part:
    """Text, and the JSON of the events after it. A message's events follow its text, so no message spans two parts."""

    chunks: collections.deque[str] = field(default_factory=collections.deque)
    events: collections.deque[str] = field(default_factory=collections.deque)
    characters: int = 0
    """The length of the text and the events, with a comma for each event."""

    def take_text(self) -> str:
        taken, room = [], CHARACTERS_PER_MESSAGE
        while self.chunks and room:
            chunk = self.chunks.popleft()
            if len(chunk) > room:
                self.chunks.appendleft(chunk[room:])
            taken.append(chunk[:room])
            room -= len(taken[-1])
        self.characters -= CHARACTERS_PER_MESSAGE - room
        return "".join(taken)

    def take_events(self, used: int) -> list[str]:
        """Removes the events that fit into a message with `used` characters. An empty message takes one of any size."""
        taken = []
        while self.events and (not used or used + len(self.events[0]) < CHARACTERS_PER_MESSAGE):
            taken.append(self.events.popleft())
            used += len(taken[-1]) + 1
            self.characters -= len(taken[-1]) + 1
        return taken


class StreamBuffer:
    """Any thread can use it. The methods that add content return whether the next message may now be due earlier."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._parts: collections.deque[_Part] = collections.deque()
        self._bytes = 0
        self._progress: dict[str, Any] = {}

    @property
    def has_output(self) -> bool:
        """Whether text or events are waiting."""
        return bool(self._parts)

    @property
    def has_backlog(self) -> bool:
        """Whether the next message can take no more output, because it is full or text follows its events."""
        with self._lock:
            return self._has_backlog()

    @property
    def has_progress(self) -> bool:
        return bool(self._progress)

    def write(self, text: str) -> bool:
        if not text:
            return False
        with self._lock:
            had_backlog = self._has_backlog()
            was_empty = self._reserve(text)
            if was_empty or self._parts[-1].events:
                self._parts.append(_Part())
            self._parts[-1].chunks.extend(
                text[start : start + CHARACTERS_PER_MESSAGE] for start in range(0, len(text), CHARACTERS_PER_MESSAGE)
            )
            self._parts[-1].characters += len(text)
            return was_empty or self._has_backlog() != had_backlog

    def add_event(self, value: Any) -> bool:
        encoded = to_json(value)
        with self._lock:
            had_backlog = self._has_backlog()
            was_empty = self._reserve(encoded)
            if was_empty:
                self._parts.append(_Part())
            self._parts[-1].events.append(encoded)
            self._parts[-1].characters += len(encoded) + 1
            return was_empty or self._has_backlog() != had_backlog

    def set_progress(self, value: Any) -> bool:
        # The copy fails here if the value is not JSON, and does not change with the caller's object.
        progress = {"progress": json.loads(to_json(value))}
        with self._lock:
            was_empty = not self._progress
            self._progress = progress
            return was_empty

    def take_batch(self, limit: int) -> list[dict[str, Any]]:
        """Removes the content of the next message, and of complete ones after it, up to `limit` in all.

        Several are together no longer than one full message.
        """
        with self._lock:
            room = CHARACTERS_PER_MESSAGE - self._next_length()
            contents = [self._take()]
            while len(contents) < limit and self._has_backlog() and (room := room - self._next_length()) >= 0:
                contents.append(self._take())
            return contents

    def _take(self) -> dict[str, Any]:
        content: dict[str, Any] = {}
        if self._parts:
            part = self._parts[0]
            text = part.take_text()
            events = part.take_events(len(text))
            if not (part.chunks or part.events):
                self._parts.popleft()
            self._bytes -= _size(text + "".join(events))
            if text:
                content["text"] = text
            if events:
                content["events"] = [json.loads(event) for event in events]
                if len(events[0]) > CHARACTERS_PER_MESSAGE:
                    return content
        content |= self._progress
        self._progress = {}
        return content

    def _next_length(self) -> int:
        return (self._parts[0].characters if self._parts else 0) + ENVELOPE_CHARACTERS

    def _has_backlog(self) -> bool:
        return len(self._parts) > 1 or (bool(self._parts) and self._parts[0].characters >= CHARACTERS_PER_MESSAGE)

    def _reserve(self, text: str) -> bool:
        """Returns whether no text or event was waiting."""
        size = self._bytes + _size(text)
        if size > UNSENT_BYTES_MAX:
            raise BufferError("The stream has more than 8 MiB of unsent text and events.")
        self._bytes = size
        return not self._parts
