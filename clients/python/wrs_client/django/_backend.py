"""Enqueues Django's tasks, and looks up their results."""

import contextvars
import functools
import math
import time
from collections.abc import Mapping
from typing import Any

from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.tasks import signals, task_backends
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.utils.crypto import constant_time_compare
from django.utils.json import normalize_json

from .._blocking import Relay
from .._errors import RelayError
from .._events import TaskInfo
from .._http import node_urls
from .._responses import ForeignResponse
from .._retry_delay import SECONDS_MAX
from . import _markers, _transactions
from ._checks import check_backend, connection_problems, queue_name_problem
from ._invocation import (
    CHANNEL_PREFIX,
    AnyTask,
    Invocation,
    UntrustedMessage,
    import_task,
    read_invocation,
)
from ._result import (
    RESULT_ID,
    Result,
    new_result,
    result_id_of,
    set_stored_state,
    to_datetime,
)

RELAYS_MAX = 16
RETRY_SECONDS = 30
# Even without retries, a request needs time for its response.
TIMEOUT_SECONDS_MIN = 1

is_in_worker = contextvars.ContextVar("wrs_client.django.is_in_worker", default=False)


@functools.lru_cache(RELAYS_MAX)
def _shared_relay(urls: tuple[str, ...], token: str, retry_for: float) -> Relay:
    """Django creates a backend for each thread or asynchronous request, and they share their connections."""
    relay = Relay(urls, token, retry_for=retry_for)
    if retry_for < RETRY_SECONDS:
        # A server that hangs must not block the caller for longer than one that is down.
        relay._http.timeout_max = max(retry_for, TIMEOUT_SECONDS_MIN)
    return relay


class Backend(BaseTaskBackend):
    """Stores the tasks of Django's queue `NAME` in the work queue `jobs:NAME`."""

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        # Wrong options must not raise here, or `manage.py check` could not list them.
        super().__init__(alias, params)
        self._params = params

    @functools.cached_property
    def relay(self) -> Relay:
        """A client with the backend's URL and token. It is shared, so do not close it."""
        return self._connect(RETRY_SECONDS)

    @functools.cached_property
    def _site_relay(self) -> Relay:
        return self._connect(self.options.get("RETRY_FOR", RETRY_SECONDS))

    @property
    def _caller_relay(self) -> Relay:
        """No visitor waits for a worker, where a failed `enqueue` would repeat the whole task."""
        return self.relay if is_in_worker.get() else self._site_relay

    def _connect(self, retry_for: float) -> Relay:
        if problems := " ".join(connection_problems(self.options)):
            raise ImproperlyConfigured(f"TASKS[{self.alias!r}]: {problems}")
        return _shared_relay(tuple(node_urls(self.options["URL"])), self.options["TOKEN"], retry_for)

    @property
    def schedules(self) -> Mapping[str, str]:
        """The path of each schedule's task."""
        return dict(self.options.get("SCHEDULES", {}))

    def check(self, **kwargs: Any) -> list[checks.CheckMessage]:
        return list(check_backend(self.alias, self._params))

    def enqueue(self, task: AnyTask, args: Any, kwargs: Any) -> Result:  # type: ignore[override]
        """Returns once the task is on disk, or raises `RelayError`. Inside a transaction, the task runs only after the commit."""
        self.validate_task(task)
        _check_runnable(task)
        now = math.floor(time.time() * 1000)
        run_after = None if task.run_after is None else math.ceil(task.run_after.timestamp() * 1000)
        args, kwargs = normalize_json(args), normalize_json(kwargs)
        relay, channel, delay = self._caller_relay, CHANNEL_PREFIX + task.queue_name, _delay(task)
        if transactions := _transactions.open_transactions():
            _transactions.check_token(relay, channel)
        committing = list(filter(_transactions.will_commit, transactions))
        # A commit can only make a task ready, so a deferred task keeps its own delay.
        if committing and delay is None:
            delay = _transactions.HOLD_SECONDS
        markers = _markers.prepare(committing, self.alias, task.queue_name, now)
        invocation = Invocation(
            path=task.module_path,
            args=args,
            kwargs=kwargs,
            queue=task.queue_name,
            enqueued_at=now,
            run_after=run_after,
            nonce=markers.nonce,
        )
        # Django accepts a whole number as a float.
        priority = int(task.priority)
        cursor = relay.publish(channel, invocation.sign(), name=invocation.name, delay=delay, priority=priority).cursor
        result = new_result(task, self.alias, invocation, cursor)
        if transactions and cursor:
            pending = _transactions.PendingTask(relay, channel, cursor, markers, run_after, bool(committing))
            _transactions.settle_with(transactions, result.id, pending)
        # The task is stored, so a receiver's exception must not tell the caller otherwise. Django logs it.
        signals.task_enqueued.send_robust(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> Result:
        """A task that has succeeded or was cancelled can be found for as long as its queue's `keep`."""
        missing = TaskResultDoesNotExist(
            f"There is no task {result_id!r}. wrs remembers a finished task only for its queue's `keep`."
        )
        parts = RESULT_ID.fullmatch(str(result_id))
        if not parts or not (stored := self._find(parts["queue"], parts["cursor"])):
            raise missing
        try:
            invocation = read_invocation(stored, parts["queue"], self.schedules)
        except UntrustedMessage as error:
            raise missing from error
        if not constant_time_compare(result_id, result_id_of(invocation, parts["cursor"])):
            raise missing
        result = load_result(self.alias, invocation, parts["cursor"], stored.priority)
        set_stored_state(result, stored)
        if not result.is_finished:
            _transactions.count_poll(result.id)
        return result

    def _find(self, queue: str, cursor: str) -> TaskInfo | None:
        if self.queues and queue not in self.queues:
            return None
        try:
            return self._caller_relay.task(CHANNEL_PREFIX + queue, cursor)
        except RelayError as error:
            # The cursor is malformed.
            if error.status != 400 or isinstance(error, ForeignResponse):
                raise
            return None


def get_backend(alias: str) -> Backend:
    backend = task_backends[alias]
    if not isinstance(backend, Backend):
        raise ImproperlyConfigured(f"The BACKEND of TASKS[{alias!r}] is not wrs_client.django.Backend.")
    return backend


def load_result(alias: str, invocation: Invocation, cursor: str | None, priority: int) -> Result:
    """Imports the task, and gives it the options with which it was enqueued. Only wrs stores the priority."""
    task = import_task(invocation.path).using(
        backend=alias, priority=priority, queue_name=invocation.queue, run_after=to_datetime(invocation.run_after)
    )
    return new_result(task, alias, invocation, cursor)


def _check_runnable(task: AnyTask) -> None:
    """Refuses a task that no worker could run. `validate_task` cannot do that, because it runs before the module has the task."""
    if problem := queue_name_problem(task.queue_name):
        raise InvalidTask(problem)
    if task.func.__module__ == "__main__":
        raise InvalidTask("A worker cannot import a task of the main script. Move it to a module.")
    try:
        import_task(task.module_path)
    except ImportError as error:
        raise InvalidTask(f"A worker cannot import the task: {error}") from error


def _delay(task: AnyTask) -> float | None:
    """The seconds until `run_after`, or `None` if the task is due."""
    if task.run_after is None:
        return None
    seconds = math.ceil((task.run_after.timestamp() - time.time()) * 1000) / 1000
    if seconds > SECONDS_MAX:
        raise InvalidTask(f"run_after can be at most {SECONDS_MAX // 86400} days in the future.")
    return seconds if seconds > 0 else None
