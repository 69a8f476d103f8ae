"""Makes the rows of the outbox table, which the server reads."""

import re
from typing import Any

from ._http import present, to_json
from ._outbox_checks import check_channel, check_options, check_storable
from ._publish import encode
from ._tracing import tracer
from ._values import Duration, Id, Time, optional, to_id, to_text

# The server takes such a text for bytes that were passed by mistake, unless the row has a type.
HEX = re.compile(r"\\x(?:[0-9a-f]{2})*+")


def outbox_row(
    channel: str,
    data: Any,
    *,
    name: str | None = None,
    user: Id | None = None,
    key: Id | None = None,
    delay: Duration | None = None,
    at: Time | None = None,
    group: Id | None = None,
    replace: bool = False,
    priority: int | None = None,
    traceparent: str | None = None,
    tracestate: str | None = None,
) -> tuple[str, str, str]:
    """Returns the columns `channel`, `data` and `options` of an outbox row, the last as JSON text. Insert them in your transaction.

    The arguments are those of `publish`, for one channel. A `delay` counts from the insert. Raises `ValueError` for a row that
    every server refuses.
    """
    options = encode(data, name, user, key, delay, at, group, replace, priority, traceparent, tracestate)
    channel, text = check_channel(channel), to_text("data", options.pop("data"))
    check_storable("data", text, " Pass it as bytes.")
    if HEX.fullmatch(text):
        options["type"] = "text"
    check_options(options)
    with tracer().send(channel, name) as span:
        return channel, text, to_json(options if "traceparent" in options else options | span.trace_context())


def outbox_cancel_group(queue: str, group: Id) -> tuple[str, str, str]:
    """Returns the columns of a row that cancels the tasks of a group, including those of earlier rows."""
    return _command_row(check_channel(queue), {"type": "cancel-group", "group": to_id("group", group)})


def outbox_recheck(channel: str, *, user: Id | None = None) -> tuple[str, str, str]:
    """Returns the columns of a row that rechecks the rights on a named channel, for one user or for all."""
    options = present({"type": "recheck", "user": optional(to_id, "user", user)})
    return _command_row(check_channel(channel, may_be_id=False), options)


def _command_row(channel: str, options: dict[str, str]) -> tuple[str, str, str]:
    check_options(options)
    return channel, "", to_json(options)
