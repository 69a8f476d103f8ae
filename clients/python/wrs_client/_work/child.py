"""What runs in a child process. It gets tasks and cancellations from its parent, and sends back outcomes."""

import contextlib
import contextvars
import dataclasses
import multiprocessing
import os
import pickle
import queue
import signal
import sys
import threading
from typing import Any, NamedTuple

from .._cancellation import Cancellation
from .._endpoint import Endpoint
from .._events import Task
from .._signals import signals
from .failure import stack_text
from .forced_exit import flush_output
from .threads import call_handler


class Announce:
    """Precedes `Run`. The child responds before it reads the task, because even that can exhaust its memory."""


class Run(NamedTuple):
    """Starts a task."""

    fields: dict[str, Any]
    leased_from: Endpoint | None


class Cancel(NamedTuple):
    """Cancels the task that was sent last."""

    is_time_limit: bool


def main(connection: Any, pickled_handler: bytes, stores_results: bool) -> None:
    """The first message is `None` if the handler has loaded, or else the traceback.

    Each task gets `None` in response to its `Announce`, and then its outcome.
    """
    _end_with_parent()
    try:
        handler = pickle.loads(pickled_handler)
    except BaseException as error:  # noqa: BLE001
        connection.send(stack_text(error))
        return
    tasks: queue.SimpleQueue[tuple[Task, Cancellation] | None] = queue.SimpleQueue()
    # systemd sends its signal to all processes of a service. The parent decides when a task must end.
    with signals.ignored(), contextlib.suppress(ConnectionError):
        threading.Thread(target=_receive, args=[connection, tasks], name="wrs_client-parent", daemon=True).start()
        connection.send(None)
        process = os.getpid()
        for task, cancellation in iter(tasks.get, None):
            outcome = contextvars.copy_context().run(call_handler, handler, task, cancellation, stores_results)
            if os.getpid() != process:
                # The handler has forked, and the copy has returned or raised `SystemExit`.
                os._exit(0)
            # The output of a finished task must not be lost if a later one kills the process.
            flush_output()
            connection.send(outcome)


def _receive(connection: Any, tasks: queue.SimpleQueue[tuple[Task, Cancellation] | None]) -> None:
    cancellation = Cancellation()
    with contextlib.suppress(EOFError, OSError):
        while (message := connection.recv()) is not None:
            if isinstance(message, Announce):
                connection.send(None)
            elif isinstance(message, Cancel):
                cancellation.is_time_limit = message.is_time_limit
                cancellation.set()
            else:
                cancellation = Cancellation(message.leased_from)
                tasks.put((Task(**message.fields, cancelled=cancellation), cancellation))
    tasks.put(None)


def task_message(task: Task, cancellation: Cancellation) -> Run:
    return Run({name: getattr(task, name) for name in _TASK_FIELDS}, cancellation.leased_from)


_TASK_FIELDS = [field.name for field in dataclasses.fields(Task) if field.name != "cancelled"]


def _end_with_parent() -> None:
    """This process leads a group, which is killed when the parent has ended for any reason."""
    parent = multiprocessing.parent_process()
    assert parent
    if sys.platform == "linux":
        import fcntl

        # The sentinel is a pipe that closes with the parent. The kernel then sends the signal, even if a handler holds the GIL.
        fcntl.fcntl(parent.sentinel, fcntl.F_SETOWN, -os.getpid())
        fcntl.fcntl(parent.sentinel, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(parent.sentinel, fcntl.F_SETFL, fcntl.fcntl(parent.sentinel, fcntl.F_GETFL) | os.O_ASYNC)

    def watch() -> None:
        parent.join()
        if sys.platform != "win32":
            os.killpg(os.getpid(), signal.SIGKILL)
        os._exit(1)

    threading.Thread(target=watch, name="wrs_client-watch", daemon=True).start()
