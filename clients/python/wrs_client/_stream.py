"""The block of a stream: decides how the stream ends, and what the caller sees.

A worker acknowledges a task when the block ends without an exception. So the block swallows one only if a user has stopped the stream.
"""

import contextlib
import json
import os
import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ._errors import RelayError, StreamClosed
from ._events import Task
from ._fate import Fate, fate_of_task, has_timed_out
from ._http import Http, log, to_json
from ._observed_event import ObservedEvent
from ._segments import check_segment
from ._stream_buffer import StreamBuffer
from ._stream_channel import StreamChannel
from ._stream_sender import HEARTBEAT_SECONDS, StreamSender
from ._values import Duration, optional, refusal, to_flag, to_seconds

# A chain of causes can be a cycle.
CAUSES_MAX = 8
# If the first message fails in one of these ways, so would an end: no response, no right to send, or no such channel.
HOPELESS_STATUSES = (0, 401, 403, 404)
NOT_JSON = (TypeError, ValueError, RecursionError)


@dataclass(frozen=True)
class _Options:
    channel: str
    task: Task | None
    interval: float | None
    last_attempt: bool | None

    def has_lost_task(self) -> bool:
        return self.task is not None and self.task.cancelled.is_set()

    def has_timed_out(self) -> bool:
        return self.task is not None and has_timed_out(self.task)


def _is_caused_by_stop(error: BaseException | None, depth: int = 0) -> bool:
    if error is None or depth > CAUSES_MAX:
        return False
    if isinstance(error, StreamClosed):
        return error.reason == "stopped"
    causes = error.exceptions if isinstance(error, BaseExceptionGroup) else (error.__cause__,)
    return all(_is_caused_by_stop(cause, depth + 1) for cause in causes)


async def _fate_of(http: Http, options: _Options, exception: BaseException | None) -> Fate:
    """What becomes of the work after its block has raised `exception`, or has lost its task."""
    task = options.task
    if task is None:
        return "retried" if options.last_attempt is False else "failed"
    return await fate_of_task(http, task, exception, options.last_attempt)


class _Block:
    """One run of a `with` block. A job of its own sends and ends the stream, so an interrupted caller cannot leave that half done."""

    def __init__(self, http: Http, options: _Options, cancelled: threading.Event) -> None:
        self._http = http
        self._options = options
        self._process = os.getpid()
        self._resources = contextlib.ExitStack()
        publisher = self._resources.enter_context(http.stream_publishers.borrow())
        self._channel = StreamChannel(http, options.channel, publisher, options.has_lost_task)
        is_job = options.task is not None or options.last_attempt is not None
        self._sender = StreamSender(http.io, self._channel, cancelled, options.interval, is_job)
        self._finished = http.io.flag()
        self._has_finished = False
        self._exception: BaseException | None = None
        self._result: Any = None
        self._error_for_readers: Any = None

    @property
    def interruption(self) -> Exception | None:
        return self._sender.interruption

    @property
    def is_stopped(self) -> bool:
        return self._channel.closed_as == "stopped"

    @property
    def is_forked(self) -> bool:
        """A child process has a copy of the buffer, but no job that sends it."""
        return os.getpid() != self._process

    def add(self, change: Callable[[StreamBuffer], bool]) -> None:
        if self.is_forked:
            raise RuntimeError(
                "Only the process that has opened a stream can write to it. Send the output to that process."
            )
        self._sender.add(change)

    async def start(self) -> None:
        """Raises if the block must not run. A `with` statement cannot skip its block, so after Stop it starts as interrupted."""
        task = self._options.task
        try:
            if task and isinstance(task.cancelled, ObservedEvent):
                self._resources.enter_context(task.cancelled.observed_by(self._on_task_lost))
            await self._sender.start(task.attempt if task else 1)
            error = self.interruption
            if isinstance(error, RelayError) and error.status not in HOPELESS_STATUSES:
                await self._end_unfinished()
            if self.is_stopped:
                log.warning("The stream %s was stopped before its block started.", self._options.channel)
            elif error:
                raise error
            self._http.io.spawn(self._run(), self._on_end)
        except BaseException:
            self._resources.close()
            raise

    async def finish(self, exception: BaseException | None, result: Any, error: Any) -> None:
        """`exception` has ended the block. `result` and `error` must be JSON."""
        self._exception = exception
        self._result = result
        self._error_for_readers = error
        self._sender.drain()
        while not self._has_finished:
            await self._finished.wait()

    def _on_task_lost(self) -> None:
        cause = "has exceeded its time limit" if self._options.has_timed_out() else "is lost"
        self._sender.interrupt(RelayError(f"The task that writes {self._options.channel} {cause}.", 409, "lease-lost"))

    def _on_end(self, error: BaseException | None) -> None:
        if error:
            self._sender.interrupt(
                error
                if isinstance(error, Exception)
                else RelayError("The writer of the stream was interrupted.", code="no-response")
            )
        self._resources.close()
        self._has_finished = True
        self._finished.set()

    async def _run(self) -> None:
        await self._sender.run()
        # A handler that returns because it has lost its task has not finished the stream.
        has_returned = self._exception is None and not self._options.has_lost_task()
        if has_returned:
            await self._sender.send({"end": "done", "result": self._result})
        if not has_returned or self.interruption:
            await self._end_unfinished()

    async def _end_unfinished(self) -> None:
        """Ends the stream, unless it has ended or another attempt will continue it."""
        if self._channel.closed_as:
            return
        try:
            fate = await _fate_of(self._http, self._options, self._exception)
            if fate == "cancelled":
                await self._channel.close_as_stopped()
            elif fate == "failed":
                await self._end_as_failed()
        except StreamClosed:
            pass
        except RelayError as error:
            log.warning("The stream %s stays open: %s", self._options.channel, error)

    async def _end_as_failed(self) -> None:
        """Readers must learn of the end even if the error's value cannot be sent."""
        try:
            await self._channel.append({"end": "failed", "error": self._error_for_readers})
        except RelayError as error:
            if self._error_for_readers is None or not (error.status == 413 or error.code == "storage-full"):
                raise
            log.warning("Cannot send out.error, so readers get null: %s", error)
            await self._channel.append({"end": "failed", "error": None})


class Writer:
    """The methods of a stream inside its `with` block. They do not wait, and any thread can call them."""

    def __init__(
        self, http: Http, channel: str, task: Task | None, interval: Duration | None, last_attempt: bool | None = None
    ) -> None:
        interval = optional(to_seconds, "interval", interval)
        if interval is not None and not 0 <= interval <= HEARTBEAT_SECONDS:
            raise ValueError(f"interval must be from 0 to {HEARTBEAT_SECONDS} seconds.")
        last_attempt = optional(to_flag, "last_attempt", last_attempt)
        if task is not None and not hasattr(task, "cancelled"):
            raise refusal("task", "a task of wrs. For a job of another queue, pass last_attempt", task)
        self.result: Any = None
        """The JSON value that readers get when the block ends."""
        self.error: Any = None
        """The JSON value that readers get if the block raises. They never see the exception."""
        self._http = http
        self._options = _Options(check_segment(channel), task, interval, last_attempt)
        self._cancelled = ObservedEvent()
        self._block: _Block | None = None
        self._is_in_use = False

    @property
    def cancelled(self) -> threading.Event:
        """Set at Stop, when the task is lost, or when a message cannot be sent. From then on, the methods raise."""
        return self._cancelled

    def write(self, text: str) -> None:
        """Appends text. Raises `BufferError` beyond 8 MiB of unsent text and events, and `StreamClosed` or `RelayError` once `cancelled` is set."""
        if not isinstance(text, str):
            raise TypeError(f"Expected text, not {type(text).__name__}.")
        self._current_block().add(lambda buffer: buffer.write(text))

    def event(self, value: Any) -> None:
        """Appends a JSON value, such as a tool call. Readers get it in order with the text. Raises like `write`."""
        self._current_block().add(lambda buffer: buffer.add_event(value))

    def progress(self, value: Any) -> None:
        """Replaces the progress, which is any JSON value. Raises like `write`."""
        self._current_block().add(lambda buffer: buffer.set_progress(value))

    def _current_block(self) -> _Block:
        if self._block is None:
            raise RuntimeError("Use the stream inside its `with` block.")
        return self._block

    async def _enter(self) -> None:
        if self._is_in_use:
            raise RuntimeError("The stream is already in use.")
        if self._cancelled.is_set():
            self._cancelled = ObservedEvent()
        block = _Block(self._http, self._options, self._cancelled)
        await block.start()
        self._block = block
        self._is_in_use = True

    async def _exit(self, exception: BaseException | None) -> bool:
        """Returns whether the block swallows `exception`."""
        block = self._block
        if block is None or not self._is_in_use or block.is_forked:
            return False
        self._is_in_use = False
        result = None
        failure = exception
        try:
            if exception is None:
                result = json.loads(to_json(self.result))
        except NOT_JSON as not_json:
            failure = not_json
        await block.finish(failure, result, self._copy_error())
        if block.is_stopped and (failure is None or isinstance(failure, Exception)):
            if failure and not _is_caused_by_stop(failure):
                log.warning(
                    "The block of the stream %s has raised after Stop.", self._options.channel, exc_info=failure
                )
            return True
        if exception is None:
            if failure:
                raise failure
            if block.interruption and not self._options.has_lost_task():
                raise block.interruption
        return False

    def _copy_error(self) -> Any:
        try:
            return json.loads(to_json(self.error))
        except NOT_JSON as not_json:
            log.warning("Cannot send out.error, so readers get null: %s", not_json)
            return None
