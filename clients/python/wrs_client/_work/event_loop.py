"""`AsyncRelay.work`: starts a worker, runs its handlers in asyncio tasks, and waits for it."""

import asyncio
import collections
import concurrent.futures
import contextlib
import contextvars
import functools
import inspect
import sys
import types
from collections.abc import Awaitable, Callable, Coroutine, Generator
from typing import Any

from .._connections import Connections
from .._http import Http
from .._signals import Stop, signals
from .._tracing import tracer
from . import frameworks
from .handlers import Call
from .options import Handler, Options, check_handler
from .outcome import (
    INTERRUPTED,
    Outcome,
    check_not_generator,
    record_exception,
    record_return,
)
from .worker import Worker


async def work(http: Http, connections: Connections, handler: Handler, options: Options, stop: Stop | None) -> None:
    check_handler(handler)
    with signals.unless(stop) as stopping, contextlib.closing(_Loop()) as loop:
        worker = Worker(http, connections, TaskHandlers(handler, options, loop), options, stopping)
        worker.start(lambda: loop.call(loop.on_worker_end))
        try:
            await loop.wait()
        except GeneratorExit:
            worker.abort()
            raise
        except BaseException:
            worker.abort()
            await loop.wait_shielded()
            raise
        worker.raise_error()


class _Loop:
    """The caller's side of a worker. Cancelling a task cancels the future that it awaits at once, so a handler cannot overtake that news."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self.is_running = self._loop.is_running
        self.is_closed = self._loop.is_closed
        self._caller_waits = self._loop.create_future()
        self._ended = self._loop.create_future()
        # Nobody else knows this task, so only a shutdown, such as that of `asyncio.run`, cancels it together with all others.
        self._canary_waits = self._loop.create_future()
        self._canary = self._loop.create_task(self._wait_as_canary())
        self._canary.add_done_callback(lambda _: self._caller_waits.cancel())
        self._tasks: set[asyncio.Task[None]] = set()
        self._has_caller_left = False

    @property
    def is_shutting_down(self) -> bool:
        return self._canary_waits.cancelled()

    @property
    def is_cancelled(self) -> bool:
        return self._caller_waits.cancelled() or self.is_shutting_down

    @property
    def has_abandoned_handlers(self) -> bool:
        """A stuck handler continues after `work` has raised, until the loop shuts down."""
        return self._has_caller_left and self.is_shutting_down

    def call(self, function: Callable[..., object], *arguments: object) -> None:
        """Any thread can call this. A closed loop runs nothing."""
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(function, *arguments)

    def create_task(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = self._loop.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)
        return task

    def on_worker_end(self) -> None:
        self._ended.set_result(None)
        if not self._caller_waits.done():
            self._caller_waits.set_result(None)

    async def wait(self) -> None:
        await self._caller_waits

    async def wait_shielded(self) -> None:
        """Raises a further cancellation only when the worker has ended."""
        cancellation = None
        # anyio repeats its cancellation in every iteration of the loop, unless its own shield stops it.
        anyio = sys.modules.get("anyio")
        with anyio.CancelScope(shield=True) if anyio else contextlib.nullcontext():
            while not self._ended.done():
                try:
                    await asyncio.wait([self._ended])
                except asyncio.CancelledError as repeated:
                    cancellation = repeated
        if cancellation:
            raise cancellation

    def close(self) -> None:
        self._has_caller_left = True
        if self.is_closed():
            return
        if self.is_shutting_down:
            for task in self._tasks:
                task.cancel()
        self._end_canary_if_idle()

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        self._end_canary_if_idle()

    def _end_canary_if_idle(self) -> None:
        if self._has_caller_left and not (self._tasks or self._canary_waits.done()):
            self._canary_waits.set_result(None)

    async def _wait_as_canary(self) -> None:
        await self._canary_waits


class _Running:
    """A call and its asyncio task. Only the event loop uses it."""

    def __init__(self, call: Call) -> None:
        self.call = call
        self.task: asyncio.Task[None] | None = None
        self.was_interrupted = False
        self.outcome: Outcome | None = None


@types.coroutine
def _until_abandoned(awaitable: Awaitable[None], is_abandoned: Callable[[], bool]) -> Generator[Any]:
    """Awaits `awaitable`, but does not resume it once it is abandoned. `asyncio.run` would wait forever for a task that ignores cancellations."""
    steps = awaitable.__await__()
    resume: Callable[[], Any] = steps.__next__
    while not is_abandoned():
        try:
            waiting_for = resume()
        except StopIteration:
            return
        try:
            yield waiting_for
            resume = steps.__next__
        except BaseException as error:  # noqa: BLE001
            resume = functools.partial(steps.throw, error)


class TaskHandlers:
    """The worker's thread calls the methods of `Handlers`, which pass their work to the event loop."""

    can_kill = False

    def __init__(self, handler: Handler, options: Options, loop: _Loop) -> None:
        self._handler = handler
        self._options = options
        self._loop = loop
        self._context = contextvars.copy_context()
        # The worker's slots limit this queue.
        self._waiting: collections.deque[Call] = collections.deque()
        self._is_waking = False
        self._running: dict[Call, _Running] = {}
        # Only the worker's thread sets this, and only the event loop clears it.
        self._pinged_at: float | None = None

    def capacity(self) -> int:
        if self._loop.is_closed():
            while self._running:
                self._end(next(iter(self._running.values())))
            raise RuntimeError("The event loop is closed.")
        # A stopped loop may never run again.
        return self._options.concurrency if self._loop.is_running() and not self._loop.is_cancelled else 0

    def silent_seconds(self, now: float) -> float:
        if (pinged_at := self._pinged_at) is None:
            self._pinged_at = pinged_at = now
            self._loop.call(self._on_progress)
        return now - pinged_at

    def start(self, call: Call) -> None:
        self._waiting.append(call)
        # Waking the loop takes a system call, so the calls of one response share it.
        if not self._is_waking:
            self._is_waking = True
            self._loop.call(self._create_tasks)

    def cancel(self, call: Call) -> None:
        # In this order, the task is cancelled before the handler can react to the event. Otherwise that would interrupt its cleanup.
        self._loop.call(self._interrupt, call)
        call.cancellation.set()

    def close(self) -> None:
        """The tasks belong to the event loop, and end with it."""

    def _on_progress(self) -> None:
        self._pinged_at = None

    def _create_tasks(self) -> None:
        self._is_waking = False
        while self._waiting:
            running = _Running(self._waiting.popleft())
            running.task = self._context.copy().run(self._loop.create_task, self._run(running))
            running.task.add_done_callback(functools.partial(self._on_done, running))
            self._running[running.call] = running

    def _interrupt(self, call: Call) -> None:
        call.cancellation.set()
        running = self._running.get(call)
        # A shutdown has already cancelled the task, and a second cancellation would interrupt the handler's cleanup.
        if running and running.task and not self._loop.is_shutting_down:
            running.was_interrupted = running.task.cancel()

    def _on_done(self, running: _Running, task: asyncio.Task[None]) -> None:
        # The task may have been cancelled before its first step, or have raised `KeyboardInterrupt`.
        if not task.cancelled():
            task.exception()
        self._end(running)

    def _end(self, running: _Running) -> None:
        if (
            self._running.pop(running.call, None)
            and running.call.began_at is not None
            and not self._loop.has_abandoned_handlers
        ):
            running.call.end(running.outcome or INTERRUPTED)

    async def _run(self, running: _Running) -> None:
        # A ping waits for a whole iteration of the loop, in which many handlers can each block for a short time.
        self._on_progress()
        # After a cancellation, the worker withdraws this call.
        if self._loop.is_cancelled or not running.call.begin():
            return
        await (
            _until_abandoned(self._call(running), lambda: self._loop.has_abandoned_handlers)
            if self._options.has_limit
            else self._call(running)
        )
        # The callback would wait for the other tasks of this iteration, which may block the loop.
        self._end(running)

    async def _call(self, running: _Running) -> None:
        task, cancellation = running.call.task, running.call.cancellation
        with frameworks.error_scope(task), frameworks.sharing_orm_thread(), tracer().process(task) as span:
            try:
                await frameworks.close_stale_connections_in_orm_thread()
                with frameworks.task_state():
                    result = self._handler(task)
                    # A decorator may return the handler's coroutine without awaiting it.
                    while result is not None and (
                        inspect.isawaitable(result) or isinstance(result, concurrent.futures.Future)
                    ):
                        result = await (result if inspect.isawaitable(result) else asyncio.wrap_future(result))
                check_not_generator(result)
            except KeyboardInterrupt, GeneratorExit:
                raise
            except BaseException as error:  # noqa: BLE001
                running.outcome = record_exception(
                    task, cancellation, span, error, was_interrupted=self._was_interrupted(running)
                )
            else:
                stored = result if self._options.results else None
                running.outcome = record_return(
                    task, cancellation, span, stored, was_interrupted=self._was_interrupted(running)
                )
            await frameworks.close_stale_connections_in_orm_thread()

    def _was_interrupted(self, running: _Running) -> bool:
        return running.was_interrupted or self._loop.is_shutting_down
