"""Sends a stream's buffer while its block runs, watches the stream meanwhile, and interrupts the block when it must end."""

import threading
import time
from collections.abc import Awaitable, Callable
from typing import Any

from ._errors import StreamClosed
from ._http import log
from ._io import Io
from ._stream_buffer import StreamBuffer
from ._stream_channel import StreamChannel

TEXT_SECONDS = 0.05
PROGRESS_SECONDS = 0.5
# Readers report a stream as stalled after 30 seconds.
HEARTBEAT_SECONDS = 10
# A writer that has made no request for this long checks whether it was stopped.
CHECK_SECONDS = 1
# A larger request would use up many seconds of a low `maxMessageRate`, or replace a short history at once.
MESSAGES_PER_REQUEST = 10


class StreamSender:
    """Any thread can call the methods that are not coroutines. `cancelled` is set at the first interruption."""

    def __init__(
        self, io: Io, channel: StreamChannel, cancelled: threading.Event, interval: float | None, is_job: bool
    ) -> None:
        self._channel = channel
        self._cancelled = cancelled
        self._interval = interval
        self._is_job = is_job
        self._buffer = StreamBuffer()
        self._changed = io.flag()
        self._lock = threading.Lock()
        self._interruption: Exception | None = None
        # Whether this is a job whose stream has already ended. It continues, and its output is discarded.
        self._is_muted = False
        self._is_draining = False
        self._sent_at = 0.0
        self._requested_at = 0.0

    @property
    def interruption(self) -> Exception | None:
        """Why the block must end."""
        return self._interruption

    def interrupt(self, error: Exception) -> None:
        with self._lock:
            self._interruption = self._interruption or error
        self._cancelled.set()
        self._changed.set()

    def add(self, change: Callable[[StreamBuffer], bool]) -> None:
        # The event is tested, and not the error, so that a block never sees the error first.
        if self._cancelled.is_set() and self._interruption:
            raise self._interruption
        if self._is_draining:
            raise RuntimeError("Use the stream inside its `with` block.")
        if change(StreamBuffer() if self._is_muted else self._buffer):
            self._changed.set()

    def drain(self) -> None:
        """Accepts nothing more."""
        self._is_draining = True
        self._changed.set()

    async def start(self, attempt_min: int) -> None:
        """Publishes the first message."""
        await self._request(lambda: self._channel.open(attempt_min))
        await self.send({})

    async def run(self) -> None:
        """Returns after `drain`, when the rest is sent or cannot be sent."""
        while self._is_active and (not self._is_draining or self._buffer.has_output or self._buffer.has_progress):
            now = time.monotonic()
            until_message = self._sent_at + self._seconds_between_messages() - now
            until_check = self._requested_at + CHECK_SECONDS - now
            if until_message <= 0:
                # The option `interval` separates any two messages, so they cannot share a request.
                await self.send(*self._buffer.take_batch(1 if self._interval else MESSAGES_PER_REQUEST))
            elif until_check <= 0:
                await self._request(self._channel.check)
            else:
                await self._changed.wait(min(until_message, until_check))
        while not self._is_draining:
            await self._changed.wait()

    async def send(self, *contents: dict[str, Any]) -> None:
        self._sent_at = time.monotonic()
        await self._request(lambda: self._channel.append(*contents))

    @property
    def _is_active(self) -> bool:
        return not (self._interruption or self._is_muted)

    def _seconds_between_messages(self) -> float:
        if self._buffer.has_backlog:
            # Waiting would merge nothing more into the next message, and let the stream fall behind.
            default = 0.0
        elif self._buffer.has_output or self._is_draining:
            default = TEXT_SECONDS
        elif self._buffer.has_progress:
            default = PROGRESS_SECONDS
        else:
            return HEARTBEAT_SECONDS
        return default if self._interval is None else self._interval

    async def _request(self, request: Callable[[], Awaitable[None]]) -> None:
        """Turns an error of `request` into an interruption, unless a job can continue without its stream."""
        if not self._is_active:
            return
        self._requested_at = time.monotonic()
        try:
            await request()
        except Exception as error:  # noqa: BLE001
            if self._is_job and isinstance(error, StreamClosed) and error.reason in ("done", "failed", "unknown"):
                self._is_muted = True
                log.warning("%s Its job runs without output.", error)
            else:
                self.interrupt(error)
