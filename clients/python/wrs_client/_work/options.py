"""The arguments of `work`, and their checks."""

import inspect
import os
import socket
from annotationlib import Format
from collections.abc import Callable
from dataclasses import dataclass, field

from .._events import Task
from .._segments import check_segment

Handler = Callable[[Task], object]

WORKER_NAME_BYTES_MAX = 64


def _worker_name() -> str:
    """The host and the process id. A long host name is truncated."""
    suffix = f":{os.getpid()}"
    return (
        socket.gethostname().encode(errors="replace")[: WORKER_NAME_BYTES_MAX - len(suffix)].decode(errors="ignore")
        + suffix
    )


@dataclass(frozen=True)
class Options:
    queue: str
    concurrency: int
    lease: float | None
    time_limit: float | None
    stop_timeout: float | None
    results: bool
    processes: int | None = None
    max_tasks_per_process: int | None = None
    worker: str = field(default_factory=_worker_name)

    def __post_init__(self) -> None:
        check_segment(self.queue)
        if self.concurrency < 1:
            raise ValueError("concurrency must be at least 1.")
        # These comparisons also refuse NaN.
        if self.time_limit is not None and not self.time_limit > 0:
            raise ValueError("time_limit must be more than 0 seconds.")
        if self.stop_timeout is not None and not self.stop_timeout >= 0:
            raise ValueError("stop_timeout must be at least 0 seconds.")
        for name, count in ("processes", self.processes), ("max_tasks_per_process", self.max_tasks_per_process):
            if count is not None and (not isinstance(count, int) or count < 1):
                raise ValueError(f"{name} must be a whole number of at least 1.")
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
