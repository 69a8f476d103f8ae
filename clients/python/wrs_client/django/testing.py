"""Runs Django's tasks in a test, against a private wrs."""

import contextlib
import os
from collections.abc import Iterator
from typing import Any

from django.conf import settings
from django.tasks import task_backends
from django.test import override_settings
from django.test.utils import TestContextDecorator

from .._http import channel_path
from .._work.drain import ATTEMPTS_MAX, delayed_tasks, run_next
from ..testing import Server
from ._backend import Backend, get_backend
from ._handler import Handler
from ._invocation import CHANNEL_PREFIX
from ._transactions import start_held_tasks

__all__ = ["run_tasks", "task_server"]

WORKER = "run_tasks"

_server_urls: list[str] = []


class task_server(TestContextDecorator):
    """Starts a `Server`, and makes every wrs backend in TASKS use it. As a decorator of a test or a `TestCase`, it gives each test its own."""

    def __init__(self, config: str | os.PathLike[str] | None = None) -> None:
        if callable(config):
            raise TypeError("Write @task_server() with parentheses.")
        super().__init__()
        self._config = config
        self._entered: list[contextlib.AbstractContextManager[Server]] = []

    def __enter__(self) -> Server:  # type: ignore[override]
        return self.enable()

    def enable(self) -> Server:
        context = _redirect_tasks(self._config)
        server = context.__enter__()
        self._entered.append(context)
        return server

    def disable(self) -> None:
        self._entered.pop().__exit__(None, None, None)

    def decorate_class(self, cls: Any) -> Any:
        set_up_class = super().decorate_class(cls).setUpClass.__func__

        # Django's decorator covers only the tests, so `setUpTestData` would enqueue to the real server.
        def set_up_with_server(test_class: Any) -> None:
            self.enable()
            test_class.addClassCleanup(self.disable)
            set_up_class(test_class)

        cls.setUpClass = classmethod(set_up_with_server)
        return cls


@contextlib.contextmanager
def _redirect_tasks(config: str | os.PathLike[str] | None) -> Iterator[Server]:
    with Server(config) as server:
        address = {"URL": server.url, "TOKEN": server.api_token}
        redirected = {
            alias: {**params, "OPTIONS": {**params.get("OPTIONS", {}), **address}}
            if isinstance(task_backends[alias], Backend)
            else params
            for alias, params in settings.TASKS.items()
        }
        _server_urls.append(server.url)
        try:
            with override_settings(TASKS=redirected):
                yield server
        finally:
            _server_urls.remove(server.url)


def run_tasks(*, deferred: bool = False, backend: str = "default") -> int:
    """Runs all ready tasks and those that they enqueue, and returns their number. They run in this thread, so they see the test's transaction.

    If a task raises, its attempt fails as in a worker, and this raises the same exception. With `deferred`, the tasks that wait for their
    `run_after` or for a retry become ready first.
    """
    chosen = get_backend(backend)
    if chosen.options.get("URL") not in _server_urls:
        raise RuntimeError("Call run_tasks inside task_server(). Otherwise it would take the tasks of a real server.")
    if deferred:
        for channel in _channels_with(chosen, "delayed"):
            _end_delays(chosen, channel)
    count = 0
    while channels := _channels_with(chosen, "ready"):
        if count == ATTEMPTS_MAX:
            raise RuntimeError(f"Tasks are still ready after {ATTEMPTS_MAX} have run. Does one enqueue itself?")
        handler = Handler(chosen.alias, channels[0].removeprefix(CHANNEL_PREFIX))
        run_next(chosen.relay, channels[0], handler, WORKER, keeps_time=False)
        count += 1
    return count


def _channels_with(backend: Backend, state: str) -> list[str]:
    """The backend's queues that are not paused, and have tasks in this state."""
    # The tasks will run in this thread, so they need not wait for its commit.
    start_held_tasks()
    queues = backend.relay.request("GET", "/channels?queues=true")["data"]
    # A count of `None` is unknown, not 0.
    names = (queue.get("name") or "" for queue in queues if queue[state] != 0 and not queue["paused"])
    own = {CHANNEL_PREFIX + queue for queue in backend.queues}
    return sorted(name for name in names if (name in own if own else name.startswith(CHANNEL_PREFIX)))


def _end_delays(backend: Backend, channel: str) -> None:
    for task in list(delayed_tasks(backend.relay, channel)):
        backend.relay.request("POST", channel_path(channel, "tasks", task["cursor"], "run"))
