"""Turns the arguments of `publish` into a row of the outbox table, which the server reads."""

import re
from typing import Any

from ._http import to_json
from ._publish import encode
from ._segments import check_segment
from ._tracing import tracer
from ._values import Duration, Id, Time, to_text

# PostgreSQL's `text` cannot hold these, and some drivers would cut or replace them without an error.
UNSTORABLE = re.compile(r"[\x00\ud800-\udfff]")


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

    The arguments are those of `publish`, for one channel. A `delay` counts from the insert.
    """
    options = encode(data, name, user, key, delay, at, group, replace, priority, traceparent, tracestate)
    channel, text = to_text("channel", check_segment(channel)), to_text("data", options.pop("data"))
    if UNSTORABLE.search(text):
        raise ValueError("data has a NUL or half of a surrogate pair, which PostgreSQL cannot store. Pass it as bytes.")
    with tracer().send(channel, name) as span:
        return channel, text, to_json(options if "traceparent" in options else options | span.trace_context())
