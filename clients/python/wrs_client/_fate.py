"""Predicts what becomes of a task whose attempt has not succeeded, before its worker reports that."""

from typing import Literal

from ._cancellation import Cancellation
from ._connections import Connections
from ._errors import Nack, RelayError
from ._events import Task
from ._http import Http, channel_path, log
from ._retry_delay import is_release

Fate = Literal["retried", "failed", "cancelled"]

FORBIDDEN_STATUSES = (401, 403)
NO_QUEUE_WARNING = (
    "The worker's token may not read its queue, and the stream's server does not have it. Write the stream through the worker's server, "
    'as in "Relays beside a cluster" in the manual.'
)


def has_timed_out(task: Task) -> bool:
    return isinstance(task.cancelled, Cancellation) and task.cancelled.is_time_limit


async def fate_of_task(
    http: Http, task: Task, exception: BaseException | None, last_attempt: bool | None = None
) -> Fate:
    """The handler has raised `exception`, or has lost its task. `last_attempt` replaces the queue's `attempts`.

    This asks the server that has leased the task, and uses `http` only if the worker's token may not read the queue.
    """
    endpoint = task.cancelled.leased_from if isinstance(task.cancelled, Cancellation) else None
    if endpoint and not endpoint.is_like(http.endpoint):
        # The worker's own client may be in another process, or use another kind of I/O.
        async with http.io.separate(Connections()) as io:
            leasing = Http(io, list(endpoint.urls), endpoint.token, http.retry_for)
            try:
                fate = await _ask(leasing, task, exception, last_attempt)
                if fate == "cancelled" and task.queue:
                    # With `ownTasks`, a task that the token may not read looks like a cancelled one.
                    await leasing.send("GET", channel_path(task.queue), needs="data", in_loop=True)
                return fate
            except RelayError as error:
                if error.status not in FORBIDDEN_STATUSES:
                    raise
        try:
            return await _ask(http, task, exception, last_attempt)
        except RelayError as error:
            if error.status == 404 and not error.is_temporary:
                log.warning(NO_QUEUE_WARNING)
            raise
    return await _ask(http, task, exception, last_attempt)


async def _ask(http: Http, task: Task, exception: BaseException | None, last_attempt: bool | None) -> Fate:
    if task.cancelled.is_set():
        fate = await _fate_of_lost_task(http, task)
        # After its time limit, the worker still has the task, and fails the attempt whatever the handler raises.
        if fate != "retried" or not has_timed_out(task):
            return fate
    elif isinstance(exception, Nack) and exception.dead:
        return "failed"
    elif is_release(exception):
        return "retried"
    if last_attempt is not None:
        return "failed" if last_attempt else "retried"
    if task.queue is None:
        # The request of a webhook does not name its queue.
        return "retried"
    response = await http.request("GET", channel_path(task.queue), needs="data", in_loop=True)
    attempts = response["data"]["queue"]["attempts"]
    return "failed" if 0 < attempts <= task.attempt else "retried"


async def _fate_of_lost_task(http: Http, task: Task) -> Fate:
    if task.queue is None or task.cursor is None:
        return "retried"
    try:
        response = await http.send("GET", channel_path(task.queue, "tasks", task.cursor), needs="data", in_loop=True)
    except RelayError as error:
        if error.code != "no-task":
            raise
        return "cancelled"
    return "failed" if response["data"]["state"] == "dead" else "retried"
