"""Lets concurrent calls of `publish` share requests.

Only single attempts are shared. Each caller keeps its own key, retries and span, so it never waits for the backoff of another.

A call that finds its lane idle makes the request itself. Later calls wait for that request, but only briefly, and then share the next.
A shared request runs in a thread or task of its own, so that no caller's cancellation or timeout can interrupt it.
"""

import collections
import contextvars
import threading
import time
from typing import Literal

from ._batch import Entry, record_for_each, send_batch
from ._errors import RelayError
from ._http import RESPONSE_SECONDS, Http, count_wait
from ._io import REQUESTS_MAX, Io, Signal

# Every server accepts a body of this size, and a slow link carries it in time. It holds fewer messages than the server allows.
BODY_BYTES_MAX = 16 * 1024 - len('{"messages":[]}')
# How long a call waits for a request in flight. This bounds what a distant server or a silent connection adds to its latency.
PATIENCE_SECONDS = 0.02
# A burst leaves the other connections to other lanes and other calls.
LANE_REQUESTS_MAX = REQUESTS_MAX // 2
# An id does not show its store, and a retry is likely to be slow, so their channels get lanes of their own while there are few.
SEPARATE_LANES_MAX = 32
CLOSE_POLL_SECONDS = 0.005

_LaneName = tuple[str, bool]
"""A namespace or a channel, and whether the lane is for retries."""

# A signal handler or a finalizer can publish while its thread holds the lock.
_is_inside = contextvars.ContextVar("wrs_client.is_sharing", default=False)


class _Call:
    """One attempt of one caller."""

    signal: Signal

    def __init__(self, entry: Entry) -> None:
        self.entry = entry
        self.state: Literal["new", "waiting", "alone", "shared", "left"] = "new"
        self.is_overdue = False
        self.fault: BaseException | None = None
        """An exception of a shared request that is not a `RelayError`, such as that of a closed client."""


class _Sender:
    """A thread or task that makes shared requests, one at a time."""

    def __init__(self) -> None:
        self.is_new = True
        self.calls: list[_Call] = []
        """The calls that it has taken and not finished."""


class _Lane:
    """The calls that may share a request. A response waits for the slowest store of its request, so namespaces never share one."""

    def __init__(self, name: _LaneName) -> None:
        self.name = name
        self.senders: set[_Call | _Sender] = set()
        self.is_starting = False
        """Whether a new `_Sender` has yet to take its first calls."""
        self.count = 0
        self._channels: collections.OrderedDict[str, collections.OrderedDict[_Call, None]] = collections.OrderedDict()
        self._bytes = 0
        self._overdue = 0

    @property
    def needs_sender(self) -> bool:
        is_urgent = self._overdue > 0 or self._bytes >= BODY_BYTES_MAX
        return self.count > 0 and len(self.senders) < (LANE_REQUESTS_MAX if is_urgent else 1)

    def add(self, call: _Call) -> None:
        if (calls := self._channels.get(call.entry.channel)) is None:
            calls = self._channels[call.entry.channel] = collections.OrderedDict()
        calls[call] = None
        call.state = "waiting"
        self.count += 1
        self._bytes += call.entry.size

    def mark_overdue(self, call: _Call) -> None:
        call.is_overdue = True
        self._overdue += 1

    def remove(self, call: _Call) -> None:
        calls = self._channels[call.entry.channel]
        del calls[call]
        if not calls:
            del self._channels[call.entry.channel]
        self.count -= 1
        self._bytes -= call.entry.size
        self._overdue -= call.is_overdue

    def take(self, room: int) -> list[_Call]:
        """Removes the calls that fit, and at least one.

        Channels take turns. The newest alternates with the oldest, so a call does not wait behind a burst to many channels either.
        """
        taken: list[_Call] = []
        while self._channels:
            is_oldest = len(taken) % 2 == 0
            channel = next(iter(self._channels) if is_oldest else reversed(self._channels))
            call = next(iter(self._channels[channel]))
            room -= call.entry.size
            if room < 0 and taken:
                break
            self._channels.move_to_end(channel)
            self.remove(call)
            call.state = "shared"
            taken.append(call)
        return taken


class Sharing:
    """The lanes of one client in one process or event loop. Nothing blocks or suspends under the lock."""

    def __init__(self, http: Http) -> None:
        self._http = http
        self._lock = threading.Lock()
        self._lanes: dict[_LaneName, _Lane] = {}
        self.delayed: set[_Call] = set()
        """The unfinished calls that have had to wait in a lane."""

    async def attempt(self, entry: Entry) -> None:
        call, lane = _Call(entry), None
        try:
            with self._lock:
                lane = self._lane_for(entry)
                if lane.senders or lane.count:
                    call.signal = self._http.io.signal()
                    lane.add(call)
                    self.delayed.add(call)
                else:
                    call.state = "alone"
                    lane.senders.add(call)
            if call.state != "alone":
                await self._wait(lane, call)
            if call.state == "alone":
                await send_batch(self._http, [entry])
            elif call.fault:
                raise call.fault
        except GeneratorExit:
            # The garbage collector has found this call in an abandoned event loop, where nothing can be sent any more.
            lane = None
            raise
        finally:
            self.delayed.discard(call)
            if lane:
                self._leave(lane, call)

    def _lane_for(self, entry: Entry) -> _Lane:
        namespace, colon, _ = entry.channel.partition(":")
        is_retry = entry.outcome is not None
        name = (namespace + colon if colon else "", is_retry)
        if is_retry or not colon:
            own = (entry.channel, is_retry)
            name = own if own in self._lanes or len(self._lanes) < SEPARATE_LANES_MAX else name
        return self._lanes.get(name) or self._lanes.setdefault(name, _Lane(name))

    async def _wait(self, lane: _Lane, call: _Call) -> None:
        """Returns when the call has its outcome, or must make its own request."""
        queued_at = time.monotonic()
        self._advance(lane)
        if not await call.signal.wait(PATIENCE_SECONDS):
            with self._lock:
                if call.state == "waiting":
                    lane.mark_overdue(call)
            self._advance(lane)
            await call.signal.wait()
        count_wait((time.monotonic() if call.state == "alone" else call.entry.attempted_at) - queued_at)

    def _leave(self, lane: _Lane, call: _Call) -> None:
        """A message that is still waiting is never sent."""
        with self._lock:
            if call.state == "waiting":
                lane.remove(call)
            elif call.state == "shared":
                call.state = "left"
                return
            lane.senders.discard(call)
        self._advance(lane)

    def _advance(self, lane: _Lane) -> None:
        """Starts the next request if it is due, and forgets an idle lane."""
        with self._lock:
            if not (lane.senders or lane.count) and self._lanes.get(lane.name) is lane:
                del self._lanes[lane.name]
            if lane.is_starting or not lane.needs_sender:
                return
            if lane.count == 1:
                self._send_alone(lane, lane.take(0)[0])
                return
            sender = _Sender()
            lane.senders.add(sender)
            lane.is_starting = True
        try:
            # The request belongs to no caller, so it must not appear in the trace of one.
            contextvars.Context().run(
                self._http.io.spawn, self._send_shared(lane, sender), lambda error: self._end(lane, sender, error)
            )
        except RuntimeError:
            # There is no thread to be had, so the callers take turns.
            with self._lock:
                lane.senders.discard(sender)
                lane.is_starting = False
                for call in lane.take(0):
                    self._send_alone(lane, call)

    @staticmethod
    def _send_alone(lane: _Lane, call: _Call) -> None:
        call.state = "alone"
        lane.senders.add(call)
        call.signal.set()

    async def _send_shared(self, lane: _Lane, sender: _Sender) -> None:
        _is_inside.set(True)
        while self._take(lane, sender):
            self._advance(lane)
            calls = [call for call in sender.calls if call.state != "left"]
            is_refused = calls and not await send_batch(self._http, [call.entry for call in calls])
            with self._lock:
                sender.calls = []
                for call in calls:
                    if is_refused and call.state != "left":
                        # A message that a firewall dislikes must fail only its own caller.
                        self._send_alone(lane, call)
                    else:
                        call.signal.set()
            # Callers that publish in a loop can now join the next request.
            await self._http.io.sleep(0)

    def _take(self, lane: _Lane, sender: _Sender) -> bool:
        with self._lock:
            lane.senders.discard(sender)
            if sender.is_new:
                sender.is_new = lane.is_starting = False
            calls = lane.take(BODY_BYTES_MAX) if lane.needs_sender else []
            if len(calls) > 1:
                sender.calls = calls
                lane.senders.add(sender)
            elif calls:
                self._send_alone(lane, calls[0])
            return len(calls) > 1

    def _end(self, lane: _Lane, sender: _Sender, error: BaseException | None) -> None:
        for call in sender.calls:
            if isinstance(error, Exception):
                call.fault = error
            else:
                # The application has cancelled a task that is not its own. The callers retry.
                record_for_each([call.entry], RelayError("The request was interrupted.", code="no-response"))
            call.signal.set()
        with self._lock:
            lane.senders.discard(sender)
            if sender.is_new:
                lane.is_starting = False
        self._advance(lane)


async def attempt_shared(http: Http, entry: Entry) -> None:
    """Makes one attempt at `entry`, and records its outcome."""
    # Two such messages do not fit in one request, so a lane would only limit their concurrency.
    is_large = entry.size > BODY_BYTES_MAX // 2
    sharing = None if is_large or _is_inside.get() else await http.io.local(lambda: Sharing(http))
    if sharing is None:
        await send_batch(http, [entry])
        return
    _is_inside.set(True)
    try:
        await sharing.attempt(entry)
    finally:
        # `reset` would raise if the garbage collector closes this coroutine in another context.
        _is_inside.set(False)


async def finish_delayed(io: Io) -> None:
    """Lets the calls that have waited in a lane finish their attempts, so that closing the client does not drop their messages.

    It polls, because the calls can belong to other event loops.
    """
    if _is_inside.get():
        # A signal handler cannot wait for the call that it has interrupted.
        return
    deadline = time.monotonic() + RESPONSE_SECONDS
    for sharing, calls in [(each, each.delayed.copy()) for each in io.all_local()]:
        while not calls.isdisjoint(sharing.delayed) and time.monotonic() < deadline:
            await io.sleep(CLOSE_POLL_SECONDS)
