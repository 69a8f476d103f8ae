"""Runs a blocking handler in child processes. Each child has a thread in the parent, which alone communicates with it and replaces it."""

import contextlib
import math
import multiprocessing
import multiprocessing.connection
import os
import pathlib
import pickle
import queue
import signal
import sys
import threading
import time
from typing import Any

from .._http import log
from .._signals import NUMBERS
from . import child
from .failure import task_label
from .handlers import GRACE_SECONDS, Call
from .options import Handler
from .outcome import INTERRUPTED, Outcome

# How often a thread checks for a cancellation, and for the end of a child whose descendants keep its pipes open.
CHECK_SECONDS = 0.1


# In its own session, a child gets no Ctrl-C, and the programs that it starts can be killed with it.
_NEW_SESSION = "import os\nif hasattr(os, 'setsid') and os.getsid(0) != os.getpid(): os.setsid()"


class _SessionLeaderName(str):
    """A process name whose unpickling starts a session.

    That must precede the import of the main module, which may start programs. `multiprocessing` has no hook there, but it has unpickled the
    name by then. This package cannot be imported yet, because `sys.path` is not set.
    """

    def __reduce__(self) -> tuple[Any, ...]:
        return eval, (f"exec({_NEW_SESSION!r}) or {str(self)!r}", {})


class _Child:
    def __init__(self, pickled_handler: bytes, stores_results: bool) -> None:
        # A fork would copy the locks of the other threads, and the application's connections.
        context = multiprocessing.get_context("spawn")
        self._connection, other_end = context.Pipe()
        self._process = context.Process(
            target=child.main,
            args=[other_end, pickled_handler, stores_results],
            name=_SessionLeaderName("wrs_client-task"),
        )
        self._has_ended = False
        with other_end:
            self._process.start()

    @property
    def is_alive(self) -> bool:
        return not self._has_ended and self._process.is_alive()

    def wait_until_ready(self, closing: threading.Event) -> bool:
        """Returns false if `closing` is set first, or if a signal to stop has ended the child."""
        try:
            while not self._has_message():
                if closing.is_set():
                    self.kill()
                    return False
            reason = self._connection.recv()
        except EOFError, OSError:
            reason = f"It {self.stop()}. The program must call `work` under `if __name__ == '__main__':`."
            # Blocking these signals until the child is ready would also block them in the programs that its imports start.
            if -(self._process.exitcode or 0) in NUMBERS:
                log.warning("A process of the handler %s while it started, and is replaced.", self.kill())
                return False
        if reason:
            raise RuntimeError(f"A process for the handler cannot start. {reason}")
        return True

    def run(self, call: Call) -> Outcome:
        kill_at = math.inf
        has_responded = False
        try:
            # If the child dies meanwhile, its response must still be read.
            with contextlib.suppress(OSError):
                self._connection.send(child.Announce())
                self._connection.send(child.task_message(call.task, call.cancellation))
            while True:
                if self._has_message():
                    outcome: Outcome | None = self._connection.recv()
                    if outcome:
                        return outcome
                    has_responded = True
                elif kill_at == math.inf and call.cancellation.peek():
                    kill_at = time.monotonic() + GRACE_SECONDS
                    self._connection.send(child.Cancel(call.cancellation.is_time_limit))
                elif time.monotonic() >= kill_at:
                    log.error(
                        "The handler of task %s still runs %g seconds after its cancellation. Its process is killed.",
                        task_label(call.task),
                        GRACE_SECONDS,
                    )
                    self.kill()
                    return INTERRUPTED
        except EOFError, OSError:
            ending = self.stop()
            # A killed process looks alive until it has freed its memory, so it can get a task that it never sees.
            if not has_responded:
                log.warning(
                    "Task %s is released, because its process %s before it arrived.", task_label(call.task), ending
                )
                return INTERRUPTED
            error = f"The handler's process {ending}"
            log.error("Task %s failed in attempt %d. %s.", task_label(call.task), call.task.attempt, error)
            return Outcome("nack", error) if kill_at == math.inf else INTERRUPTED

    def stop(self) -> str:
        """Gives the child time to exit, and returns how it has ended."""
        with contextlib.suppress(OSError):
            self._connection.send(None)
        deadline = time.monotonic() + GRACE_SECONDS
        while self.is_alive and time.monotonic() < deadline:
            self._process.join(CHECK_SECONDS)
        if self.is_alive:
            log.warning("A process of the handler has not exited within %g seconds, and is killed.", GRACE_SECONDS)
        return self.kill()

    def kill(self) -> str:
        """Ends the child and its descendants, which would otherwise run beside the task's next attempt."""
        if not self._has_ended:
            if sys.platform != "win32" and (pid := self._process.pid):
                for descendant in _descendants(pid) if self.is_alive else ():
                    with contextlib.suppress(OSError):
                        os.kill(descendant, signal.SIGKILL)
                with contextlib.suppress(OSError):
                    os.killpg(pid, signal.SIGKILL)
            self._has_ended = True
            self._process.kill()
            # Another thread that starts a process may collect the exit status, and needs a moment to store it.
            deadline = time.monotonic() + GRACE_SECONDS
            while self._process.exitcode is None and time.monotonic() < deadline:
                self._process.join(CHECK_SECONDS)
            self._connection.close()
        return _describe_exit(self._process.exitcode)

    def _has_message(self) -> bool:
        """Waits for a moment. Raises `EOFError` if the child has ended without a message."""
        if self._connection.poll(CHECK_SECONDS):
            return True
        if not (self.is_alive or self._connection.poll()):
            raise EOFError
        return False


def _describe_exit(code: int | None) -> str:
    if code is None:
        return "has ended"
    if code >= 0:
        return f"exited with status {code}"
    names = {number.value: number.name for number in signal.Signals}
    return f"was killed by {names.get(-code, f'signal {-code}')}"


def _descendants(root: int) -> list[int]:
    """Finds those that have left the child's process group too, on systems that have /proc."""
    children: dict[int, list[int]] = {}
    for folder in pathlib.Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError, IndexError):
            children.setdefault(int((folder / "stat").read_bytes().rpartition(b")")[2].split()[1]), []).append(
                int(folder.name)
            )
    found = [root]
    for pid in found:
        found += children.pop(pid, [])
    return found[1:]


class ProcessHandlers:
    can_kill = True

    def __init__(self, handler: Handler, count: int, tasks_max: int | None, stores_results: bool) -> None:
        try:
            self._pickled_handler = pickle.dumps(handler)
        except Exception as error:
            raise TypeError(
                f"With processes, the handler must be importable, such as a function at the top level of a module: {error}"
            ) from error
        self._tasks_max = tasks_max or math.inf
        self._stores_results = stores_results
        self._unstarted = count
        self._threads: list[threading.Thread] = []
        # The worker's slots limit this queue.
        self._waiting: queue.SimpleQueue[Call | None] = queue.SimpleQueue()
        # The children that have loaded the handler. The worker leases no task for the others, which may never start.
        self._ready: set[_Child] = set()
        self._closing = threading.Event()
        self._error: Exception | None = None

    def capacity(self) -> int:
        while self._unstarted:
            self._unstarted -= 1
            thread = threading.Thread(target=self._serve, name="wrs_client-process", daemon=True)
            thread.start()
            self._threads.append(thread)
        if self._error:
            raise self._error
        return len(self._ready)

    def silent_seconds(self, now: float) -> float:
        return 0

    def start(self, call: Call) -> None:
        self._waiting.put(call)

    def cancel(self, call: Call) -> None:
        call.cancellation.set()

    def close(self) -> None:
        """Returns when all children have ended."""
        self._closing.set()
        for _ in self._threads:
            self._waiting.put(None)
        for thread in self._threads:
            thread.join()

    def _serve(self) -> None:
        try:
            while not self._closing.is_set():
                process = _Child(self._pickled_handler, self._stores_results)
                try:
                    if process.wait_until_ready(self._closing):
                        self._use(process)
                finally:
                    self._ready.discard(process)
                    process.stop()
        except Exception as error:  # noqa: BLE001
            self._error = self._error or error

    def _use(self, process: _Child) -> None:
        """Returns when the child must be replaced, or at the end."""
        self._ready.add(process)
        tasks = 0
        while process in self._ready and (call := self._waiting.get()):
            if not process.is_alive:
                log.warning("An idle process of the handler %s, and is replaced.", process.kill())
                self._waiting.put(call)
                return
            if call.begin():
                outcome = INTERRUPTED
                try:
                    outcome = process.run(call)
                    tasks += 1
                    # The worker must know this before it fills the slot again.
                    if tasks >= self._tasks_max or not process.is_alive:
                        self._ready.discard(process)
                finally:
                    call.end(outcome)
