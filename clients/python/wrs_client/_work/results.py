"""Turns a handler's return value into the result of its ack. A value that cannot be stored never prevents the ack."""

from .._events import Task
from .._http import log, to_json
from .failure import error_text

RESULT_BYTES_MAX = 16 * 1024


def encode_result(task: Task, value: object) -> bytes | None:
    """Returns JSON, or logs why the result must be omitted."""
    try:
        encoded = to_json(value).encode()
    except Exception as error:  # noqa: BLE001
        log.warning("The result of task %s is omitted, because it is not JSON: %s", task.cursor, error_text(error))
        return None
    if len(encoded) > RESULT_BYTES_MAX:
        log.warning(
            "The result of task %s is omitted, because it has %d bytes. The limit is %d.",
            task.cursor,
            len(encoded),
            RESULT_BYTES_MAX,
        )
        return None
    return encoded
