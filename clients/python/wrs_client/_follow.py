"""Follows a channel or a wildcard across lost connections, and keeps the occupancy of a feed current."""

import collections
import threading
from collections.abc import Awaitable, Callable
from typing import Any
from urllib.parse import urlencode

from ._errors import RelayError
from ._events import Event, Occupancy, parse_event
from ._http import Backoff, Frames, Http, channel_path, log, present
from ._io import Flag
from ._responses import warn_of_retry
from ._segments import check_segment
from ._values import to_id

# A third of the read timeout, which therefore detects a dead connection.
HEARTBEAT = "5s"
OCCUPANCY_PAGE = 1000
FINAL_CODES_FROM = 4400
STREAM_CLOSED = 4410


class Follower:
    """One subscription. With `resync`, it adds such an event at the start and after every gap in the channel itself."""

    def __init__(self, http: Http, channel: str, since: str | int | None, *, resync: bool = False) -> None:
        self._http = http
        self._channel = check_segment(channel)
        self._since = "now" if since is None else to_id("since", since)
        self._resync = resync
        # A feed, which is read with `resync`, is always one channel.
        self._is_wildcard = not resync and "*" in channel
        self._frames: Frames | None = None
        self._events: collections.deque[Event] = collections.deque()
        self._backoff = Backoff()
        self._cursor: str | None = None
        self._has_opened = False
        self._has_ended = False
        self._is_closed = False
        self._is_reading = False
        self._backoff_flag: Flag | None = None

    async def open(self) -> None:
        """Returns when the server has confirmed the subscription. Unlike `next`, it gives up like any request."""
        while not (self._has_opened or self._has_ended):
            await self._as_reader(lambda: self._http.retry(self._read))

    async def next(self) -> Event | None:
        """Returns `None` after the last event."""
        event = await self._as_reader(self._next)
        return None if self._is_closed else event

    async def close(self) -> None:
        """Any thread or task can call this. A reader that is waiting wakes up, and disconnects by itself."""
        self._is_closed = True
        self._has_ended = True
        if not self._is_reading:
            return await self._disconnect()
        if flag := self._backoff_flag:
            flag.set()
        if frames := self._frames:
            await frames.interrupt()

    async def _as_reader[T](self, read: Callable[[], Awaitable[T]]) -> T:
        # The reader and `close` each set their own flag before they look at the other's, so at least one of them disconnects.
        self._is_reading = True
        try:
            return await read()
        finally:
            self._is_reading = False
            if self._is_closed:
                await self._disconnect()

    async def _next(self) -> Event | None:
        while not (self._events or self._has_ended):
            try:
                await self._read()
            except RelayError as error:
                if not error.is_temporary:
                    raise
                warn_of_retry(f"Reconnecting to {self._channel}", error)
                await self._pause(self._backoff.after(error))
        return self._events.popleft() if self._events and not self._is_closed else None

    async def _pause(self, seconds: float) -> None:
        """Ends early at `close`."""
        self._backoff_flag = self._http.io.flag()
        if not self._is_closed:
            await self._backoff_flag.wait(seconds)

    async def _disconnect(self) -> None:
        frames, self._frames = self._frames, None
        if frames:
            await frames.close()

    async def _read(self) -> None:
        """Connects if necessary, and handles one frame. After `close`, it does nothing, and a failure is not an error."""
        try:
            if self._frames is None and not self._is_closed:
                await self._connect()
            if self._frames and not self._is_closed:
                frames = self._frames
                try:
                    frame = await frames.next()
                    self._handle(frame)
                except Exception:
                    # Entering the context only now keeps its cost out of each message.
                    with frames.node():
                        raise
                # After a failover of its engine, a relay sends all stored messages again. The translated cursor skips those that were read.
                if "translated" in frame:
                    await self._disconnect()
        except BaseException as error:
            await self._disconnect()
            if not (self._is_closed and isinstance(error, Exception)):
                raise
        if self._has_ended:
            await self._disconnect()

    async def _connect(self) -> None:
        query = {
            "since": self._cursor or self._since,
            "heartbeat": HEARTBEAT,
            "channels": self._channel if self._is_wildcard else None,
        }
        path = "/stream" if self._is_wildcard else channel_path(self._channel, "stream")
        self._frames = await self._http.open(f"{path}?{urlencode(present(query))}")

    def _handle(self, frame: dict[str, Any]) -> None:
        notice = frame.get("event")
        self._cursor = None if self._is_wildcard else frame.get("translated") or frame.get("cursor", self._cursor)
        if notice is None:
            self._emit(parse_event(frame))
        elif notice == "open":
            self._on_open(frame)
        elif notice == "gap":
            self._on_gap(frame.get("lost"))
        elif notice == "synced":
            self._emit(Event(kind="synced", truncated=frame["truncated"]))
        elif notice == "removed":
            self._emit(Event(kind="removed", channel=frame["channel"]))
        elif notice == "close" and frame["code"] == STREAM_CLOSED:
            self._emit(Event(kind="closed", cursor=self._cursor))
            self._has_ended = True
        elif notice == "close":
            status = frame["code"] - 4000 if frame["code"] >= FINAL_CODES_FROM else 503
            raise RelayError(f"The server closed the subscription with code {frame['code']}.", status)

    def _on_open(self, frame: dict[str, Any]) -> None:
        if self._has_opened and self._cursor is None:
            # Without a cursor, nobody knows what was published meanwhile.
            self._on_gap(None)
        elif frame.get("resume") == "gap":
            self._on_gap(frame.get("lost"))
        elif frame.get("evicted"):
            self._on_gap(frame["evicted"])
        elif self._resync and not self._has_opened:
            self._emit(Event(kind="resync", cursor=self._cursor))
        self._backoff, self._has_opened = Backoff(), True

    def _on_gap(self, lost: int | None) -> None:
        self._emit(Event(kind="gap", cursor=self._cursor, lost=lost))
        if self._resync:
            self._emit(Event(kind="resync", cursor=self._cursor))

    def _emit(self, event: Event) -> None:
        if event.kind == "gap":
            log.warning(
                "Missed %s messages of %s.",
                event.lost or "some",
                event.source.channel if event.source else self._channel,
            )
        self._events.append(event)


async def load_occupancy(http: Http, feed: str, *, in_loop: bool = False) -> Occupancy:
    occupancy: Occupancy = {}
    after = None
    while True:
        query = urlencode(present({"limit": OCCUPANCY_PAGE, "after": after}))
        page = await http.request("GET", f"{channel_path(feed, 'occupancy')}?{query}", needs="data", in_loop=in_loop)
        for row in page["data"]:
            users = occupancy.setdefault(row["channel"], {})
            if row["user"] is not None:
                users[row["user"]] = row.get("info")
        if (after := page["next"]) is None:
            return occupancy


class FeedFollower(Follower):
    """A subscription to a feed, with the occupancy that its events describe."""

    def __init__(self, http: Http, name: str, since: str | int) -> None:
        super().__init__(http, name, to_id("since", since), resync=True)
        self._occupancy: Occupancy = {}
        # The channels whose dictionary of users the application has not seen. Any other is copied before it is changed.
        self._unseen: set[str] = set()
        self._lock = threading.RLock()

    @property
    def occupancy(self) -> Occupancy:
        """A snapshot. Any thread can call this."""
        with self._lock:
            self._unseen.clear()
            return self._occupancy.copy()

    def restarted(self) -> FeedFollower:
        """This follower, or a new one from the same position if it has ended."""
        return FeedFollower(self._http, self._channel, self._since) if self._has_ended else self

    async def _next(self) -> Event | None:
        while event := await super()._next():
            if event.kind != "resync":
                self._apply(event)
            elif not await self._reload():
                continue
            break
        return event

    async def _reload(self) -> bool:
        """Returns false if the feed has only messages, or was closed."""
        backoff = Backoff()
        while not self._is_closed:
            try:
                self._occupancy = await load_occupancy(self._http, self._channel, in_loop=True)
                return True
            except RelayError as error:
                if error.code == "needs-feed":
                    return False
                if not error.is_temporary:
                    raise
                warn_of_retry(f"Cannot load the occupancy of {self._channel} yet", error)
                await self._pause(backoff.after(error))
        return False

    def _apply(self, event: Event) -> None:
        if event.source is None:
            return
        channel = event.source.channel
        with self._lock:
            if event.kind == "occupied":
                self._occupancy.setdefault(channel, {})
            elif event.kind == "vacated":
                self._occupancy.pop(channel, None)
                self._unseen.discard(channel)
            elif event.kind == "join" and event.user is not None:
                self._users_to_change(channel)[event.user] = event.info
            elif event.kind == "leave" and event.user is not None and event.user in self._occupancy.get(channel, ()):
                del self._users_to_change(channel)[event.user]

    def _users_to_change(self, channel: str) -> dict[str, Any]:
        if channel not in self._unseen or channel not in self._occupancy:
            self._occupancy[channel] = dict(self._occupancy.get(channel, {}))
            self._unseen.add(channel)
        return self._occupancy[channel]
