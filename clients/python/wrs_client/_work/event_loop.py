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
from collections.abc import Awaitable, Callable, Generator, Iterator
from typing import Any

from .._connections import Connections
from .._http import Http
from .._signals import Stop, signals
from . import frameworks
from .handlers import Call
from .options import Handler, Options, check_handler
from .outcome import INTERRUPTED, Outcome, check_not_generator, record
from .worker import Worker


async def work(http: Http, connections: Connections, handler: Handler, options: Options, stop: Stop | None) -> None:
    check_handler(handler)
    with signals.unless(stop) as stopping, _task_handlers(handler, options) as (loop, handlers):
        worker = Worker(http, connections, handlers, options, stopping)
        ended = asyncio.get_running_loop().create_future()
        worker.start(lambda: loop.call(ended.set_result, None))
        try:
            await asyncio.wait([ended, loop.canary], return_when=asyncio.FIRST_COMPLETED)
            if not ended.done():
                raise asyncio.CancelledError
        except BaseException as interruption:
            handlers.refuse_calls()
            worker.abort()
            if not isinstance(interruption, GeneratorExit):
                await _wait_shielded(ended)
            raise
        worker.raise_error()


@contextlib.contextmanager
def _task_handlers(handler: Handler, options: Options) -> Iterator[tuple["_Loop", "TaskHandlers"]]:
    loop = _Loop()
    handlers = TaskHandlers(handler, options, loop)
    try:
        yield loop, handlers
    finally:
        handlers.on_work_end()


async def _wait_shielded(ended: "asyncio.Future[None]") -> None:
    """Raises a further cancellation only when `ended` is done."""
    cancellation = None
    # anyio repeats its cancellation in every iteration of the loop, unless its own shield stops it.
    anyio = sys.modules.get("anyio")
    with anyio.CancelScope(shield=True) if anyio else contextlib.nullcontext():
        while not ended.done():
            try:
                await asyncio.wait([ended])
            except asyncio.CancelledError as repeated:
                cancellation = repeated
    if cancellation:
        raise cancellation


class _Loop:
    """The caller's event loop."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._never = self._loop.create_future()
        self.canary = self._loop.create_task(self._wait_forever())
        """A task that nobody else knows. It is cancelled only when a shutdown, such as that of `asyncio.run`, cancels all tasks."""
        self.is_running = self._loop.is_running
        self.is_closed = self._loop.is_closed

    @property
    def is_shutting_down(self) -> bool:
        """This is true before any task receives the shutdown's cancellation."""
        return self._never.cancelled()

    def call(self, function: Callable[..., object], *arguments: object) -> None:
        """Any thread can call this. A closed loop runs nothing."""
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(function, *arguments)

    def close(self) -> None:
        if not (self._never.done() or self.is_closed()):
            self._never.set_result(None)

    async def _wait_forever(self) -> None:
        await self._never


class _Running:
    """A call and its asyncio task. Only the event loop uses it."""

    def __init__(self, call: Call) -> None:
        self.call = call
        self.task: asyncio.Task[None] | None = None
        self.was_interrupted = False
        self.outcome: Outcome | None = None


@types.coroutine
def _until_abandoned(awaitable: Awaitable[None], is_abandoned: Callable[[], bool]) -> Generator[Any, None, None]:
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
        self._is_refusing = False
        self._has_work_ended = False

    def capacity(self) -> int:
        if self._loop.is_closed():
            while self._running:
                self._end(next(iter(self._running.values())))
            raise RuntimeError("The event loop is closed.")
        # A stopped loop may never run again.
        return self._options.concurrency if self._loop.is_running() else 0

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

    def on_work_end(self) -> None:
        """Only stuck handlers can remain. They continue until the loop shuts down."""
        self._has_work_ended = True
        if not self._running:
            self._loop.close()
        elif self._loop.is_shutting_down and not self._loop.is_closed():
            for running in self._running.values():
                if running.task:
                    running.task.cancel()

    def refuse_calls(self) -> None:
        """Starts no further handler. The worker withdraws those calls when it learns of the stop."""
        self._is_refusing = True

    def _create_tasks(self) -> None:
        self._is_waking = False
        while self._waiting:
            running = _Running(self._waiting.popleft())
            running.task = self._context.copy().run(asyncio.create_task, self._run(running))
            # This also keeps the task alive, because the loop has only a weak reference to it.
            running.task.add_done_callback(functools.partial(self._on_done, running))
            self._running[running.call] = running

    def _interrupt(self, call: Call) -> None:
        call.cancellation.set()
        running = self._running.get(call)
        # A shutdown has already cancelled the task, and a second cancellation would interrupt the handler's cleanup.
        if running and running.task and not self._loop.is_shutting_down:
            running.was_interrupted = running.task.cancel()

    def _is_abandoned(self) -> bool:
        return self._has_work_ended and self._loop.is_shutting_down

    def _on_done(self, running: _Running, task: "asyncio.Task[None]") -> None:
        # The task may have been cancelled before its first step, or have raised `KeyboardInterrupt`.
        if not task.cancelled():
            task.exception()
        self._end(running)

    def _end(self, running: _Running) -> None:
        if self._running.pop(running.call, None) and running.call.began_at is not None and not self._is_abandoned():
            running.call.end(running.outcome or INTERRUPTED)
        if self._has_work_ended and not self._running:
            self._loop.close()

    async def _run(self, running: _Running) -> None:
        if self._is_refusing or self._loop.is_shutting_down or not running.call.begin():
            return
        await (_until_abandoned(self._call(running), self._is_abandoned) if self._options.has_limit else self._call(running))
        # The callback would wait for the other tasks of this iteration, which may block the loop.
        self._end(running)

    async def _call(self, running: _Running) -> None:
        task = running.call.task
        with frameworks.error_scope(task), frameworks.sharing_orm_thread():
            try:
                await frameworks.close_stale_connections_in_orm_thread()
                result = self._handler(task)
                # A decorator may return the handler's coroutine without awaiting it.
                while result is not None and (inspect.isawaitable(result) or isinstance(result, concurrent.futures.Future)):
                    result = await (result if inspect.isawaitable(result) else asyncio.wrap_future(result))
                check_not_generator(result)
            except (KeyboardInterrupt, GeneratorExit):
                raise
            except BaseException as error:  # noqa: BLE001
                self._record(running, error)
            else:
                self._record(running, None)
            await frameworks.close_stale_connections_in_orm_thread()

    def _record(self, running: _Running, error: BaseException | None) -> None:
        was_interrupted = running.was_interrupted or self._loop.is_shutting_down
        running.outcome = record(running.call.task, running.call.cancellation, error, was_interrupted=was_interrupted)
