"""Writes text, progress and a result to a closable channel, in few requests and in order."""

import collections
import json
import threading
import time
import uuid
from typing import Any

from ._errors import Nack, RelayError, Release, StreamClosed
from ._events import Task
from ._http import Http, channel_path, log, to_json

CHARACTERS_PER_MESSAGE = 8000
UNSENT_BYTES_MAX = 8 * 1024 * 1024
TEXT_SECONDS = 0.05
PROGRESS_SECONDS = 0.5
HEARTBEAT_SECONDS = 10
# How many of the newest messages are searched for the number of an earlier attempt.
ATTEMPT_SEARCH_MESSAGES = 10


def _size(text: str) -> int:
    return len(text.encode(errors="surrogatepass"))


class Outbox:
    """What has been written and not yet sent. Any thread can use it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._chunks: collections.deque[str] = collections.deque()
        self._bytes = 0
        self._progress: dict[str, Any] = {}

    @property
    def has_text(self) -> bool:
        return bool(self._chunks)

    @property
    def has_progress(self) -> bool:
        return bool(self._progress)

    def write(self, text: str) -> bool:
        """Returns whether this is the only unsent text."""
        size = _size(text)
        with self._lock:
            if self._bytes + size > UNSENT_BYTES_MAX:
                raise BufferError("The stream has more than 8 MiB of unsent text.")
            self._chunks.extend(text[start : start + CHARACTERS_PER_MESSAGE] for start in range(0, len(text), CHARACTERS_PER_MESSAGE))
            self._bytes += size
            return self._bytes == size

    def set_progress(self, value: Any) -> bool:
        """Returns whether this is the only unsent progress."""
        # The copy fails here if the value is not JSON, and does not change with the caller's object.
        progress = {"progress": json.loads(to_json(value))}
        with self._lock:
            replaced, self._progress = self._progress, progress
        return not replaced

    def take(self) -> dict[str, Any]:
        """Removes the fields of the next message."""
        with self._lock:
            parts, room = [], CHARACTERS_PER_MESSAGE
            while self._chunks and room:
                chunk = self._chunks.popleft()
                if len(chunk) > room:
                    self._chunks.appendleft(chunk[room:])
                parts.append(chunk[:room])
                room -= len(parts[-1])
            text = "".join(parts)
            self._bytes -= _size(text)
            progress, self._progress = self._progress, {}
        return ({"text": text} if text else {}) | progress


class Sender:
    """Sends an outbox from a job of its own, which also ends the stream. So an interrupted caller cannot leave it half done."""

    def __init__(self, http: Http, channel: str, task: Task | None, interval: float | None) -> None:
        self.outbox = Outbox()
        self._http = http
        self._channel = channel
        self._task = task
        self._text_seconds, self._progress_seconds = (TEXT_SECONDS, PROGRESS_SECONDS) if interval is None else (interval, interval)
        self._attempt = task.attempt if task else 1
        self._sent_at = float("-inf")
        self._changed = http.io.flag()
        self._finished = http.io.flag()
        self._has_finished = False
        self._is_leaving = False
        self._result: Any = None
        self._error_for_reader: Any = None
        self._exception: BaseException | None = None
        self.failure: Exception | None = None
        """Why nothing more can be sent."""

    def wake(self) -> None:
        self._changed.set()

    async def start(self) -> None:
        if self._task:
            self._attempt = max(self._attempt, await self._latest_attempt() + 1)
        await self._try_send({})
        if isinstance(self.failure, RelayError):
            raise self.failure
        self._http.io.spawn(self._run(), self._on_end)

    async def finish(self, exception: BaseException | None, result: Any, error: Any) -> None:
        """`exception` has ended the block. `result` and `error` must be JSON."""
        self._exception, self._result, self._error_for_reader = exception, result, error
        self._is_leaving = True
        self.wake()
        while not self._has_finished:
            await self._finished.wait()

    def _on_end(self, error: BaseException | None) -> None:
        if error and not self.failure:
            self.failure = error if isinstance(error, Exception) else RelayError("The writer of the stream was interrupted.", code="no-response")
        self._has_finished = True
        self._finished.set()

    async def _latest_attempt(self) -> int:
        """A task that was released runs again with the same number, and its readers would then append the text a second time."""
        try:
            page = await self._http.request("GET", f"{channel_path(self._channel, 'messages')}?order=newest&limit={ATTEMPT_SEARCH_MESSAGES}")
        except RelayError as error:
            if error.is_temporary:
                raise
            # The token may be allowed only to send.
            return 0
        latest = 0
        for message in page["data"]:
            try:
                latest = max(latest, int(json.loads(message["data"])["attempt"]))
            except (ValueError, TypeError, KeyError, OverflowError):
                continue
        return latest

    async def _run(self) -> None:
        while not self._is_leaving:
            pause = self._text_seconds if self.outbox.has_text else self._progress_seconds if self.outbox.has_progress else HEARTBEAT_SECONDS
            remaining = self._sent_at + min(pause, HEARTBEAT_SECONDS) - time.monotonic()
            if self.failure or remaining > 0:
                await self._changed.wait(None if self.failure else remaining)
            else:
                await self._try_send(self.outbox.take())
        if not (self._exception or self.failure or self._has_lost_task()):
            await self._send_rest({"end": "done", "result": self._result})
            if not self.failure:
                return
        if not isinstance(self.failure, StreamClosed):
            await self._end_unfinished()

    def _has_lost_task(self) -> bool:
        return self._task is not None and self._task.cancelled.is_set()

    async def _send_rest(self, end: dict[str, Any]) -> None:
        while not self.failure:
            await self._http.io.sleep(max(self._sent_at + self._text_seconds - time.monotonic(), 0))
            fields = self.outbox.take()
            if not self.outbox.has_text:
                return await self._try_send(fields | end)
            await self._try_send(fields)

    async def _end_unfinished(self) -> None:
        """Ends the stream, unless another attempt will continue it. The caller already has an exception, or has lost its task."""
        failed = {"end": "failed", "error": self._error_for_reader}
        try:
            fate = await self._fate_of_task()
            if fate == "cancelled":
                await self._http.request("POST", channel_path(self._channel, "close"))
            elif fate == "failed":
                await self._send_rest(failed)
                if isinstance(self.failure, RelayError):
                    # Text is missing, but the reader must still learn of the end. The retries have already been used.
                    await self._http.send("POST", channel_path(self._channel, "close"), {"attempt": self._attempt} | failed)
        except RelayError as error:
            log.warning("The stream %s stays open: %s", self._channel, error)

    async def _fate_of_task(self) -> str:
        """Returns `retried`, `failed` or `cancelled`."""
        task = self._task
        if task is None:
            return "failed"
        if self._has_lost_task():
            if task.queue is None or task.cursor is None:
                return "retried"
            try:
                state = (await self._http.send("GET", channel_path(task.queue, "tasks", task.cursor)))["data"]["state"]
            except RelayError as error:
                if error.code != "no-task":
                    raise
                return "cancelled"
            return "failed" if state == "dead" else "retried"
        if isinstance(self._exception, Nack) and self._exception.dead:
            return "failed"
        if isinstance(self._exception, Release) or task.queue is None:
            return "retried"
        attempts = (await self._http.request("GET", channel_path(task.queue)))["data"]["queue"]["attempts"]
        return "failed" if 0 < attempts <= task.attempt else "retried"

    async def _try_send(self, fields: dict[str, Any]) -> None:
        self._sent_at = time.monotonic()
        path = channel_path(self._channel, "close" if "end" in fields else "messages")
        key = uuid.uuid4().hex

        async def attempt() -> None:
            try:
                await self._http.send("POST", path, {"attempt": self._attempt} | fields, key=key)
            except RelayError as error:
                # Retries would only delay a worker that is stopping.
                if error.is_temporary and self._has_lost_task():
                    raise RelayError(f"The task is lost, so the message is not retried: {error}", 409, "lease-lost") from error
                raise

        try:
            await self._http.retry(attempt)
        except RelayError as error:
            self.failure = StreamClosed(f"{self._channel} is closed.") if error.code == "closed" else error


class Writer:
    """The methods of a stream inside its `with` block. They do not wait, and any thread can call them."""

    def __init__(self, http: Http, channel: str, task: Task | None, interval: float | None) -> None:
        if interval is not None and not 0 <= interval <= HEARTBEAT_SECONDS:
            raise ValueError(f"interval must be from 0 to {HEARTBEAT_SECONDS} seconds.")
        self.result: Any = None
        """The JSON value that readers get when the block ends."""
        self.error: Any = None
        """The JSON value that readers get if the block raises. They never see the exception."""
        self._arguments = (http, channel, task, interval)
        self._sender: Sender | None = None

    def write(self, text: str) -> None:
        """Appends text. Raises `BufferError` beyond 8 MiB of unsent text, and `StreamClosed` or `RelayError` after a refused message."""
        if not isinstance(text, str):
            raise TypeError(f"Expected text, not {type(text).__name__}.")
        sender = self._usable_sender()
        if sender.outbox.write(text):
            sender.wake()

    def progress(self, value: Any) -> None:
        """Replaces the progress, which is any JSON value. Raises like `write`."""
        sender = self._usable_sender()
        if sender.outbox.set_progress(value):
            sender.wake()

    def _usable_sender(self) -> Sender:
        if self._sender is None:
            raise RuntimeError("Use the stream inside its `with` block.")
        if self._sender.failure:
            raise self._sender.failure
        return self._sender

    async def _enter(self) -> None:
        if self._sender is not None:
            raise RuntimeError("The stream is already in use.")
        sender = Sender(*self._arguments)
        await sender.start()
        self._sender = sender

    async def _exit(self, exception: BaseException | None) -> bool:
        """Returns whether the block swallows `exception`."""
        sender, self._sender = self._sender, None
        if sender is None:
            return False
        try:
            result, error = json.loads(to_json([None, self.error] if exception else [self.result, self.error]))
        except (TypeError, ValueError, RecursionError) as not_json:
            await sender.finish(exception or not_json, None, None)
            raise
        await sender.finish(exception, result, error)
        if isinstance(sender.failure, StreamClosed):
            return exception is sender.failure
        if sender.failure and exception is None:
            raise sender.failure
        return False
