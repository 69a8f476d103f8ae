"""The stream of the asyncio client, whose block is cancelled when it is interrupted."""

import asyncio
import contextlib
from typing import Self

from ._observed_event import ObservedEvent
from ._stream import Writer


class _Canceller:
    """Cancels the current task once `event` is set, in the way of `asyncio.timeout`."""

    def __init__(self, event: ObservedEvent) -> None:
        task = asyncio.current_task()
        if task is None:
            raise RuntimeError("Use the stream inside an asyncio task.")
        self._task = task
        self._earlier_requests = task.cancelling()
        self._is_active = True
        self._has_cancelled = False
        self._observation = contextlib.ExitStack()
        self._observation.enter_context(event.observed_by(self._schedule))

    def close(self) -> bool:
        """Returns whether this alone has cancelled the task."""
        self._is_active = False
        self._observation.close()
        return self._has_cancelled and self._task.uncancel() <= self._earlier_requests

    def _schedule(self) -> None:
        # A callback of the loop runs while the task waits, so the cancellation arrives inside the block or not at all.
        with contextlib.suppress(RuntimeError):
            self._task.get_loop().call_soon_threadsafe(self._cancel)

    def _cancel(self) -> None:
        if self._is_active and not self._has_cancelled:
            self._has_cancelled = self._task.cancel()


class AsyncStream(Writer):
    """Writes a stream inside an `async with` block, and ends it with the block. The block is cancelled when `cancelled` is set."""

    _canceller: _Canceller

    async def __aenter__(self) -> Self:
        await self._enter()
        self._canceller = _Canceller(self._cancelled)
        return self

    async def __aexit__(self, _type: object, exception: BaseException | None, _traceback: object) -> bool:
        has_cancelled = self._canceller.close()
        interruption = self._current_block().interruption
        if not (has_cancelled and interruption and isinstance(exception, asyncio.CancelledError)):
            return await self._exit(exception)
        # Nobody has cancelled the caller, so it sees the cause instead.
        if await self._exit(interruption):
            return True
        raise interruption
