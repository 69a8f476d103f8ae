"""The points at which the package makes spans. These classes do nothing, and `wrs_client.opentelemetry` replaces them."""

import contextlib
from collections.abc import Sequence

from ._events import Task


class Span:
    def trace_context(self) -> dict[str, str]:
        """The fields `traceparent` and `tracestate` that refer to this span."""
        return {}

    def set_cursor(self, cursor: str | None) -> None:
        """Names the message that was published."""

    def fail(self, error: BaseException | None) -> None:
        """Marks the span as failed. `None` stands for a handler that has returned after its cancellation."""


NO_SPAN = contextlib.nullcontext(Span())


class Tracer:
    """A span is current inside its block, and fails if the block raises."""

    def send(self, channel: str | Sequence[str], name: str | None) -> contextlib.AbstractContextManager[Span]:
        return NO_SPAN

    def process(self, task: Task) -> contextlib.AbstractContextManager[Span]:
        return NO_SPAN


_tracer = Tracer()


def tracer() -> Tracer:
    return _tracer


def set_tracer(replacement: Tracer) -> None:
    global _tracer
    _tracer = replacement
