"""Looks up a task or its record, and waits for its result."""

import math
import time
from typing import Any

from ._errors import NoResult, RelayError
from ._events import TaskInfo, parse_task_info
from ._http import RESPONSE_SECONDS, Http, channel_path

POLL_SECONDS_MIN = 0.05
POLL_SECONDS_MAX = 1.0
POLL_GROWTH = 1.5
# The last poll is sent at the deadline, and still needs time for its response.
RESPONSE_SECONDS_MIN = 5


async def load_task(
    http: Http, queue: str, cursor: str, deadline: float = math.inf, *, in_loop: bool = False
) -> TaskInfo | None:
    """Retries end at `deadline`, if that comes before `retry_for` has passed."""
    path = f"{channel_path(queue, 'tasks', cursor)}?finished=true"

    async def attempt() -> Any:
        return await http.send(
            "GET",
            path,
            timeout=min(max(deadline - time.monotonic(), RESPONSE_SECONDS_MIN), RESPONSE_SECONDS),
            needs="data",
            in_loop=in_loop,
        )

    try:
        response = await http.retry(attempt, until=deadline)
    except RelayError as error:
        # A proxy's 404 has no code, and says nothing about the task.
        if error.code not in ("no-task", "no-channel"):
            raise
        return None
    return parse_task_info(response["data"])


async def wait_for_result(http: Http, queue: str, cursor: str, timeout: float | None) -> Any:
    if timeout is not None and timeout < 0:
        raise ValueError("timeout must be at least 0 seconds.")
    deadline = math.inf if timeout is None else time.monotonic() + timeout
    pause = POLL_SECONDS_MIN
    # The first lookup fails at once, like any single call.
    task = await load_task(http, queue, cursor, deadline)
    while task:
        match task.state:
            case "succeeded" if task.is_result_omitted:
                raise NoResult(
                    f"Task {cursor} has succeeded, but its result was omitted. See the log of its worker.",
                    reason="omitted",
                    task=task,
                )
            case "succeeded":
                return task.result
            case "dead":
                raise NoResult(f"Task {cursor} is a dead letter: {task.error or task.reason}", reason="dead", task=task)
            case "cancelled" | "replaced" as state:
                raise NoResult(f"Task {cursor} was {state}.", reason=state, task=task)
        if (remaining := deadline - time.monotonic()) <= 0:
            raise TimeoutError(f"Task {cursor} is still {task.state} after {timeout:g} seconds.")
        await http.io.sleep(min(pause, remaining))
        pause = min(pause * POLL_GROWTH, POLL_SECONDS_MAX)
        task = await load_task(http, queue, cursor, deadline, in_loop=True)
    raise NoResult(
        f'{queue} has no task {cursor}. A finished task is known only for as long as the queue\'s setting "keep" says.'
    )
