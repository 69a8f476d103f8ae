"""OpenTelemetry's `send` and `process` spans. This module needs `opentelemetry-api`, and nothing else in the package imports it."""

import contextlib
from collections.abc import Iterator, Sequence
from typing import Any

from opentelemetry import trace
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from . import _tracing
from ._events import Task
from ._http import log, present

__all__ = ["instrument"]

# wrs carries only W3C's fields, whichever propagators the application has configured.
_propagator = TraceContextTextMapPropagator()


def instrument(*, tracer_provider: trace.TracerProvider | None = None) -> None:
    """Makes a span for each `publish` and each attempt at a task, in all clients of this process. The default provider is the global one."""
    _tracing.set_tracer(_Tracer(trace.get_tracer("wrs-client", tracer_provider=tracer_provider)))


@contextlib.contextmanager
def _logging_errors() -> Iterator[None]:
    """Samplers and span processors are the application's code. Their errors must not change the outcome of a publish or a task."""
    try:
        yield
    except Exception:  # noqa: BLE001
        log.warning("Cannot record a span.", exc_info=True)


class _Span(_tracing.Span):
    def __init__(self, span: trace.Span) -> None:
        self._span = span

    def trace_context(self) -> dict[str, str]:
        fields: dict[str, str] = {}
        _propagator.inject(fields, trace.set_span_in_context(self._span))
        return fields

    def set_cursor(self, cursor: str | None) -> None:
        if cursor:
            self._span.set_attribute("messaging.message.id", cursor)

    def fail(self, error: BaseException | None) -> None:
        with _logging_errors():
            self._span.set_status(trace.StatusCode.ERROR)
            self._span.set_attribute("error.type", "cancelled" if error is None else type(error).__name__)
            if error is not None:
                self._span.record_exception(error)


class _Tracer(_tracing.Tracer):
    def __init__(self, tracer: trace.Tracer) -> None:
        self._tracer = tracer

    def send(self, channel: str | Sequence[str], name: str | None) -> contextlib.AbstractContextManager[_tracing.Span]:
        if isinstance(channel, str):
            return self._span("send", channel, {"messaging.wrs.name": name}, kind=trace.SpanKind.PRODUCER)
        return self._span(
            "send",
            None,
            {"messaging.wrs.name": name, "messaging.batch.message_count": len(channel)},
            kind=trace.SpanKind.PRODUCER,
        )

    def process(self, task: Task) -> contextlib.AbstractContextManager[_tracing.Span]:
        carrier = present({"traceparent": task.traceparent, "tracestate": task.tracestate})
        # Without a trace context this span is invalid, so the task starts a trace instead of joining that of `work`'s caller.
        producer = trace.get_current_span(_propagator.extract(carrier))
        links = [trace.Link(producer.get_span_context())] if producer.get_span_context().is_valid else []
        attributes = {
            "messaging.message.id": task.cursor,
            "messaging.wrs.name": task.name,
            "messaging.wrs.attempt": task.attempt,
        }
        return self._span(
            "process",
            task.queue,
            attributes,
            kind=trace.SpanKind.CONSUMER,
            context=trace.set_span_in_context(producer),
            links=links,
        )

    @contextlib.contextmanager
    def _span(self, operation: str, channel: str | None, attributes: dict[str, Any], **options: Any) -> Iterator[_Span]:
        common = {
            "messaging.system": "wrs",
            "messaging.operation.name": operation,
            "messaging.operation.type": operation,
            "messaging.destination.name": channel,
        }
        started: trace.Span = trace.INVALID_SPAN
        with _logging_errors():
            started = self._tracer.start_span(
                f"{operation} {channel}" if channel else operation, attributes=present(common | attributes), **options
            )
        span = _Span(started)
        try:
            with trace.use_span(started, record_exception=False, set_status_on_exception=False):
                yield span
        except BaseException as error:
            span.fail(error)
            raise
        finally:
            with _logging_errors():
                started.end()
