"""Ends a process whose handler is stuck, so that its supervisor restarts it and the handler's task runs again.

An exception from `work` is not enough. A blocked event loop never raises it, a future hides it, and Python waits for an executor's threads at exit.
"""

import contextlib
import os
import sys
import threading
import time
from collections.abc import Callable, Sequence

from .._http import log
from .._signals import signals
from .handlers import Call

# How long the program has to exit by itself.
EXIT_SECONDS = 10
# The stuck handler may be blocked in a write to the log or the output.
OUTPUT_SECONDS = 2

postponed = threading.Lock()
"""The countdown waits for this. Hold it while other workers finish their tasks."""


def if_still_stuck(stuck: Sequence[Call]) -> None:
    """A program with its own signal handler, such as a web server, decides itself when it ends."""

    def reason() -> str | None:
        cursors = [call.task.cursor for call in stuck if not call.has_ended]
        return (
            f"the handler of task {cursors[0]} is still stuck"
            if cursors and not signals.has_program_handler()
            else None
        )

    if not signals.has_program_handler():
        schedule(reason)


def schedule(reason: Callable[[], str | None]) -> None:
    """Exits with status 1 after the countdown, if there is a `reason` then."""
    try:
        threading.Thread(target=_count_down, args=[reason], name="wrs_client-exit", daemon=True).start()
    except RuntimeError:
        _count_down(reason)


def _count_down(reason: Callable[[], str | None]) -> None:
    with postponed:
        pass
    time.sleep(EXIT_SECONDS)
    if not (text := reason()):
        return
    try:
        with contextlib.suppress(RuntimeError):
            threading.Timer(OUTPUT_SECONDS, os._exit, [1]).start()
        log.critical("The process exits, because %s %g seconds after its worker has ended.", text, EXIT_SECONDS)
        flush_output()
    finally:
        os._exit(1)


def flush_output() -> None:
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(AttributeError, ValueError, OSError):
            stream.flush()
