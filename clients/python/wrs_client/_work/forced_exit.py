"""Ends a process whose handler is stuck, so that its supervisor restarts it and the handler's task runs again.

An exception from `work` is not enough. A blocked event loop never raises it, a future hides it, and Python waits for an executor's threads at exit.
"""

import contextlib
import os
import sys
import threading
import time
from collections.abc import Sequence

from .._http import log
from .._signals import signals
from .handlers import Call

# How long the program has to exit by itself.
EXIT_SECONDS = 10
# The stuck handler may be blocked in a write to the log or the output.
OUTPUT_SECONDS = 2

postponed = threading.Lock()
"""The countdown waits for this. Hold it while other workers finish their tasks."""


def schedule(stuck: Sequence[Call]) -> None:
    """A program with its own signal handler, such as a web server, decides itself when it ends."""
    if signals.has_program_handler():
        return
    try:
        threading.Thread(target=_count_down, args=[stuck], name="wrs_client-exit", daemon=True).start()
    except RuntimeError:
        _count_down(stuck)


def _count_down(stuck: Sequence[Call]) -> None:
    with postponed:
        pass
    time.sleep(EXIT_SECONDS)
    cursors = [call.task.cursor for call in stuck if not call.has_ended]
    if not cursors or signals.has_program_handler():
        return
    try:
        with contextlib.suppress(RuntimeError):
            threading.Timer(OUTPUT_SECONDS, os._exit, [1]).start()
        log.critical("The process exits, because the handler of task %s is still stuck %g seconds after its worker has ended.", cursors[0], EXIT_SECONDS)
        flush_output()
    finally:
        os._exit(1)


def flush_output() -> None:
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(AttributeError, ValueError, OSError):
            stream.flush()
