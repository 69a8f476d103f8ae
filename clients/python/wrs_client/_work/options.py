"""The arguments of `work`, and their checks."""

import inspect
import os
import socket
from annotationlib import Format
from collections.abc import Callable

from .._events import Task
from .._segments import check_segment
from .._values import optional, to_count, to_finite_seconds, to_flag, to_seconds

Handler = Callable[[Task], object]

WORKER_NAME_BYTES_MAX = 64


def _worker_name() -> str:
    """The host and the process id. A long host name is truncated."""
    suffix = f":{os.getpid()}"
    return (
        socket.gethostname().encode(errors="replace")[: WORKER_NAME_BYTES_MAX - len(suffix)].decode(errors="ignore")
        + suffix
    )


class Options:
    """Durations are in seconds."""

    def __init__(
        self,
        queue: str,
        concurrency: object,
        lease: object,
        time_limit: object,
        stop_timeout: object,
        results: object,
        processes: object = None,
        max_tasks_per_process: object = None,
    ) -> None:
        self.queue = check_segment(queue)
        self.concurrency = to_count("concurrency", concurrency)
        self.lease = optional(to_finite_seconds, "lease", lease)
        self.time_limit = optional(to_seconds, "time_limit", time_limit)
        self.stop_timeout = optional(to_seconds, "stop_timeout", stop_timeout)
        self.results = bool(optional(to_flag, "results", results))
        self.processes = optional(to_count, "processes", processes)
        self.max_tasks_per_process = optional(to_count, "max_tasks_per_process", max_tasks_per_process)
        self.worker = _worker_name()
        if self.time_limit is not None and self.time_limit <= 0:
            raise ValueError("time_limit must be more than 0 seconds.")
        if self.stop_timeout is not None and self.stop_timeout < 0:
            raise ValueError("stop_timeout must be at least 0 seconds.")
        if self.processes is None and self.max_tasks_per_process is not None:
            raise ValueError("max_tasks_per_process needs processes.")
        if self.processes is not None and self.concurrency not in (1, self.processes):
            raise ValueError("Each process runs one task at a time. Pass either processes or concurrency.")

    @property
    def has_limit(self) -> bool:
        """Whether the worker may end while a handler still runs."""
        return self.time_limit is not None or self.stop_timeout is not None


def signature_of(function: Callable[..., object]) -> inspect.Signature:
    """Does not raise if an annotation has a name that is imported only for a type checker."""
    return inspect.signature(function, follow_wrapped=False, annotation_format=Format.FORWARDREF)


def check_handler(handler: Handler) -> None:
    """Refuses a handler that would fail every task."""
    if not callable(handler):
        raise TypeError(f"The handler must be a function, not {type(handler).__name__}.")
    try:
        signature = signature_of(handler)
    except ValueError:
        # Some built-in functions have no signature.
        return
    try:
        signature.bind(None)
    except TypeError as error:
        raise TypeError(f"The handler must take the task as its only argument: {error}") from None
