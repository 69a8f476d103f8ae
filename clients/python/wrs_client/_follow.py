"""Follows a channel or a wildcard across lost connections, and keeps the occupancy of a feed current."""

import asyncio
import contextlib
import json
from collections.abc import AsyncGenerator
from urllib.parse import urlencode

from ._events import Event, Occupancy, parse_event
from ._http import Backoff, Http, RelayError, channel_path, log, present

# A third of the read timeout, which therefore detects a dead connection.
HEARTBEAT = "5s"
OCCUPANCY_PAGE = 1000
FINAL_CODES_FROM = 4400
STREAM_CLOSED = 4410


async def follow(http: Http, channel: str, since: str, *, resync: bool = False) -> AsyncGenerator[Event, None]:
    """With `resync`, adds such an event at the start and after every gap in the channel itself."""
    is_wildcard = "*" in channel
    path = f"/stream?{urlencode({'channels': channel})}&" if is_wildcard else f"{channel_path(channel, 'stream')}?"
    backoff = Backoff()
    cursor: str | None = None
    has_opened = False
    while True:
        query = urlencode({"since": cursor or since, "heartbeat": HEARTBEAT})
        try:
            async with http.stream(path + query) as lines:
                async for line in lines:
                    frame = json.loads(line)
                    notice = frame.get("event")
                    cursor = None if is_wildcard else frame.get("cursor", cursor)
                    is_first = notice == "open" and not has_opened
                    is_gap = notice == "gap" or frame.get("resume") == "gap"
                    lost = frame.get("lost")
                    if notice is None:
                        yield _logged(channel, parse_event(frame))
                    elif notice == "open":
                        if has_opened and cursor is None:
                            # Without a cursor, nobody knows what was published meanwhile.
                            is_gap, lost = True, None
                        backoff, has_opened = Backoff(), True
                    elif notice == "synced":
                        yield Event(kind="synced", truncated=frame["truncated"])
                    elif notice == "removed":
                        yield Event(kind="removed", channel=frame["channel"])
                    elif notice == "close" and frame["code"] == STREAM_CLOSED:
                        yield Event(kind="closed", cursor=cursor)
                        return
                    elif notice == "close":
                        status = frame["code"] - 4000 if frame["code"] >= FINAL_CODES_FROM else 503
                        raise RelayError(f"The server closed the subscription with code {frame['code']}.", status)
                    if is_gap:
                        yield _logged(channel, Event(kind="gap", cursor=cursor, lost=lost))
                    if resync and (is_first or is_gap):
                        yield Event(kind="resync", cursor=cursor)
                raise RelayError("The server ended the stream.", code="no-response")
        except RelayError as error:
            if not error.is_temporary:
                raise
            log.warning("Reconnecting to %s: %s", channel, error)
            await asyncio.sleep(backoff.after(error))


def _logged(channel: str, event: Event) -> Event:
    if event.kind == "gap":
        log.warning("Missed %s messages of %s.", event.lost or "some", event.source.channel if event.source else channel)
    return event


async def load_occupancy(http: Http, feed: str) -> Occupancy:
    occupancy: Occupancy = {}
    after = None
    while True:
        query = urlencode(present({"limit": OCCUPANCY_PAGE, "after": after}))
        page = await http.request("GET", f"{channel_path(feed, 'occupancy')}?{query}")
        for row in page["data"]:
            users = occupancy.setdefault(row["channel"], {})
            if row["user"] is not None:
                users[row["user"]] = row.get("info")
        if (after := page["next"]) is None:
            return occupancy


class AsyncFeed:
    """The events of a feed. Iterate over it once."""

    def __init__(self, http: Http, name: str, since: str) -> None:
        self._http = http
        self._name = name
        self._since = since
        self._occupancy: Occupancy = {}

    @property
    def occupancy(self) -> Occupancy:
        """A copy of the state after the latest event. It is empty until the first `resync`."""
        # `copy` is atomic, and the inner dictionaries are replaced instead of changed, so any thread can call this.
        return self._occupancy.copy()

    async def __aiter__(self) -> AsyncGenerator[Event, None]:
        async with contextlib.aclosing(follow(self._http, self._name, self._since, resync=True)) as events:
            async for event in events:
                if event.kind != "resync":
                    self._apply(event)
                elif not await self._reload():
                    continue
                yield event

    async def _reload(self) -> bool:
        """Returns false if the feed has only messages."""
        backoff = Backoff()
        while True:
            try:
                self._occupancy = await load_occupancy(self._http, self._name)
                return True
            except RelayError as error:
                if error.code == "needs-feed":
                    return False
                if not error.is_temporary:
                    raise
                log.warning("Cannot load the occupancy of %s yet: %s", self._name, error)
                await asyncio.sleep(backoff.after(error))

    def _apply(self, event: Event) -> None:
        if event.source is None:
            return
        channel = event.source.channel
        users = self._occupancy.get(channel, {})
        if event.kind == "occupied":
            self._occupancy[channel] = users
        elif event.kind == "vacated":
            self._occupancy.pop(channel, None)
        elif event.kind == "join" and event.user is not None:
            self._occupancy[channel] = users | {event.user: event.info}
        elif event.kind == "leave" and event.user in users:
            self._occupancy[channel] = {user: info for user, info in users.items() if user != event.user}
