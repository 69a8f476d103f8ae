"""Describes a handler's exception within the server's limits for a nack."""

import traceback

from .._errors import Nack
from .._events import Task

ERROR_BYTES_MAX = 1024
STACK_BYTES_MAX = 4096
# A long message or line of code must leave room for the frames.
ENTRY_BYTES_MAX = 512
CHAIN_MAX = 4
OMISSION = b"[...]\n"
SEPARATOR = b"\nThe exception above has led to this one:\n\n"


def task_label(task: Task) -> str | None:
    """Identifies a task in the log."""
    return f"{task.cursor} ({task.name})" if task.name else task.cursor


def error_text(error: BaseException) -> str | None:
    try:
        text = str(error) if isinstance(error, Nack) else f"{type(error).__name__}: {error}"
    except Exception:  # noqa: BLE001
        text = type(error).__name__
    return text.encode(errors="replace")[:ERROR_BYTES_MAX].decode(errors="ignore") or None


def stack_text(error: BaseException) -> str:
    """The tracebacks of an exception and its causes, in Python's order. If they are too long, each keeps its innermost frames."""
    sections = [_traceback(each) for each in reversed(_chain(error))]
    if len(sections) > CHAIN_MAX:
        sections = [sections[0], OMISSION, *sections[1 - CHAIN_MAX :]]
    room = STACK_BYTES_MAX - len(SEPARATOR) * (len(sections) - 1)
    # The shortest come first, so that the others get the room that they leave.
    for done, (index, section) in enumerate(sorted(enumerate(sections), key=lambda each: len(each[1]))):
        if len(section) > (share := room // (len(sections) - done)):
            sections[index] = OMISSION + section[len(OMISSION) - share :].partition(b"\n")[2]
        room -= len(sections[index])
    return SEPARATOR.join(sections).decode(errors="ignore").rstrip()


def _chain(error: BaseException | None) -> list[BaseException]:
    chain: dict[int, BaseException] = {}
    while error is not None and id(error) not in chain:
        chain[id(error)] = error
        error = error.__cause__ if error.__suppress_context__ else error.__context__
    return list(chain.values())


def _traceback(error: BaseException) -> bytes:
    try:
        entries = [entry.encode(errors="replace") for entry in traceback.format_exception(error, chain=False)]
    except Exception:  # noqa: BLE001
        # Formatting reads attributes that the application's class can override.
        entries = [f"{type(error).__name__}\n".encode()]
    return b"".join(entry if len(entry) <= ENTRY_BYTES_MAX else entry[:ENTRY_BYTES_MAX] + OMISSION for entry in entries)
