"""The spans of `instrument`, on the real SDK. tests/interop/test_tracing.py crosses languages and processes."""

import asyncio
import json
import threading

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind
from support import PATIENCE, Gateway, both_clients, script, tasks, unique, work
from wrs_client import Relay, RelayError, Release, _tracing, outbox_row
from wrs_client.opentelemetry import instrument


@pytest.fixture
def provider():
    instrument(tracer_provider=(provider := TracerProvider()))
    yield provider
    _tracing.set_tracer(_tracing.Tracer())


@pytest.fixture
def spans(provider):
    """Returns the finished spans of a name."""
    provider.add_span_processor(SimpleSpanProcessor(exporter := InMemorySpanExporter()))
    return lambda name: [span for span in exporter.get_finished_spans() if span.name == name]


def failure(span):
    return None if span.status.is_ok else span.attributes["error.type"]


def test_an_outbox_row_has_the_context_of_its_span_unless_it_has_its_own(provider, spans):
    own = f"00-{'1' * 32}-{'2' * 16}-01"
    with provider.get_tracer("shop").start_as_current_span("pay") as caller:
        rows = [outbox_row("jobs:mail", "", traceparent=each) for each in (None, own)]
    send, _ = spans("send jobs:mail")
    assert send.parent == caller.context
    assert [json.loads(row[2])["traceparent"].split("-")[2] for row in rows] == [
        f"{send.context.span_id:016x}",
        "2" * 16,
    ]


@both_clients
def test_each_attempt_is_a_child_of_the_publish(wrs, kind, provider, spans):
    tracer, jobs, stop, errors = (
        provider.get_tracer("shop"),
        unique("jobs"),
        threading.Event(),
        [Release(), ValueError("no")],
    )
    with tracer.start_as_current_span("sign up") as caller:
        receipt = kind(wrs.url, wrs.api_token).publish(jobs, "data", name="welcome")
        cursor = (receipt if kind is Relay else asyncio.run(receipt)).cursor

    def handle(_):
        if errors:
            raise errors.pop(0)
        tracer.start_span("query").end()
        stop.set()

    work(kind, wrs, jobs, handle, stop=stop)
    [send], attempts, [query] = spans(f"send {jobs}"), spans(f"process {jobs}"), spans("query")
    assert (send.kind, send.parent, query.parent) == (SpanKind.PRODUCER, caller.context, attempts[2].context)
    assert dict(send.attributes) == {
        "messaging.system": "wrs",
        "messaging.operation.name": "send",
        "messaging.operation.type": "send",
        "messaging.destination.name": jobs,
        "messaging.message.id": cursor,
        "messaging.wrs.name": "welcome",
    }
    assert attempts[0].attributes["messaging.wrs.name"] == "welcome"
    assert {(span.kind, span.parent.span_id, span.links[0].context.span_id) for span in attempts} == {
        (SpanKind.CONSUMER, *[send.context.span_id] * 2)
    }
    assert [(span.attributes["messaging.wrs.attempt"], failure(span), len(span.events)) for span in attempts] == [
        (1, None, 0),
        (1, "ValueError", 1),
        (2, None, 0),
    ]


@pytest.mark.parametrize("flags", ["00", "01"])
def test_a_given_context_reaches_the_next_task_with_its_sampling_decision(wrs, spans, flags):
    first, second, stop = unique("jobs"), unique("jobs"), threading.Event()
    wrs.relay.publish(first, "data", traceparent=f"00-{'1' * 32}-{'2' * 16}-{flags}", tracestate="shop=1")
    wrs.relay.work(first, lambda _: stop.set() or wrs.relay.publish([second], "data"), stop=stop)
    [task] = wrs.relay.request("POST", f"/channels/{second}/leases")["data"]
    assert (task["traceparent"].split("-")[1::2], task["tracestate"], len(spans("send"))) == (
        ["1" * 32, flags],
        "shop=1",
        int(flags),
    )


def test_a_task_without_a_valid_context_starts_a_trace_and_a_cancellation_fails_it(wrs, provider, spans):
    jobs, stop = unique("jobs"), threading.Event()
    wrs.relay.publish(jobs, "data", traceparent="invalid")
    with provider.get_tracer("shop").start_as_current_span("main"):
        wrs.relay.work(jobs, lambda task: stop.set() or task.cancelled.wait(PATIENCE), stop=stop, stop_timeout=0)
    assert [(span.parent, span.links, failure(span)) for span in spans(f"process {jobs}")] == [(None, (), "cancelled")]


def test_the_messages_of_a_list_carry_its_span_unless_they_have_their_own_context(wrs, stack, spans):
    gateway, queue, own = Gateway(stack, wrs), unique("jobs"), f"00-{1:032x}-{1:016x}-01"
    messages = [{"channel": queue, "data": "a"}, {"channel": queue, "data": "b", "traceparent": own}]
    Relay(gateway.url, wrs.api_token).publish_many(messages)
    [span], [[first, second]] = spans("send"), gateway.requests
    assert f"{span.context.span_id:016x}" in first["traceparent"]
    assert (second["traceparent"], span.attributes["messaging.batch.message_count"]) == (own, 2)


def test_a_refused_publish_fails_its_span(wrs, spans):
    with pytest.raises(RelayError):
        wrs.relay.publish("unknown:1", "data")
    assert [failure(span) for span in spans("send unknown:1")] == ["RelayError"]


@pytest.mark.parametrize("method", ["Tracer.start_span", "Span.end"])
def test_an_error_in_the_sdk_fails_no_task(wrs, provider, method, caplog, monkeypatch):
    jobs, stop = unique("jobs"), threading.Event()
    monkeypatch.setattr(f"opentelemetry.sdk.trace.{method}", lambda *_, **__: 1 / 0)
    wrs.relay.publish(jobs, "data")
    wrs.relay.work(jobs, lambda _: stop.set(), stop=stop)
    assert (tasks(wrs, jobs), caplog.messages) == ([], ["Cannot record a span."] * 2)


def test_the_package_does_not_load_opentelemetry_by_itself(wrs, stack):
    program = script(stack, wrs, "Relay(URL, API).publish('live:1', 'data')\nassert 'opentelemetry' not in sys.modules")
    assert program.ended() == 0, program.lines
