"""A program that was written against 0.5, under mocks and tracers. It uses only that version's API."""

import asyncio
import json
import threading

import httpx
import pytest
import respx
import vcr
from mock_network import mock_network
from opentelemetry.instrumentation.aiohttp_client import AioHttpClientInstrumentor
from opentelemetry.instrumentation.urllib3 import URLLib3Instrumentor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from support import both_clients, tasks, unique, work
from wrs_client import Relay


def sign_up(kind, wrs, queue):
    receipt = kind(wrs.url, wrs.api_token, retry_for=0).publish(queue, {"welcome": "ada"})
    return (receipt if kind is Relay else asyncio.run(receipt)).cursor


@both_clients
def test_a_mocked_publish_does_not_reach_the_server(wrs, kind):
    jobs = unique("jobs")
    wrs.relay.request("PUT", f"/channels/{jobs}", {})
    with mock_network():
        route = respx.post(f"{wrs.url}/messages").respond(json={"data": [{"status": 200, "cursor": "mock-1"}]})
        assert sign_up(kind, wrs, jobs) == "mock-1"
        assert json.loads(route.calls.last.request.content)["messages"][0]["channels"] == [jobs]
    assert tasks(wrs, jobs) == []


@both_clients
def test_vcrpy_replays_a_publish(wrs, kind, tmp_path):
    jobs, cursors = unique("jobs"), set()
    for _ in range(2):
        with vcr.use_cassette(tmp_path / "cassette.yaml"):
            cursors.add(sign_up(kind, wrs, jobs))
    assert (len(cursors), tasks(wrs, jobs)) == (1, [("ready", 0)])


@both_clients
def test_a_worker_runs_on_mocks_of_only_the_routes_of_0_5(wrs, kind):
    jobs, stop, ran = unique("jobs"), threading.Event(), []
    with mock_network():
        task = {"lease": "l-1", "attempt": 1, "cursor": "mock-1", "type": "text", "data": "hello"}
        respx.post(f"{wrs.url}/channels/{jobs}/leases").respond(json={"data": [task]})
        ack = respx.post(f"{wrs.url}/channels/{jobs}/leases/l-1/ack").respond(json={"message": "Success: done."})
        work(kind, wrs, jobs, lambda task: ran.append(task.data) or stop.set(), stop=stop)
        assert (ran, ack.call_count) == (["hello"], 1)


@both_clients
def test_a_mock_of_httpx_does_not_affect_the_package(wrs, kind):
    jobs, stop, replies = unique("jobs"), threading.Event(), []
    with respx.mock:
        respx.post("https://mail.invalid/send").respond(202)
        sign_up(kind, wrs, jobs)
        work(
            kind,
            wrs,
            jobs,
            lambda _: stop.set() or replies.append(httpx.post("https://mail.invalid/send").status_code),
            stop=stop,
        )
    assert (replies, tasks(wrs, jobs)) == ([202], [])


@both_clients
def test_a_request_is_not_logged_above_debug(wrs, kind, caplog):
    with caplog.at_level("INFO"):
        sign_up(kind, wrs, unique("jobs"))
    assert caplog.messages == []


@pytest.fixture
def tracing():
    provider, spans = TracerProvider(), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(spans))
    instrumentors = [URLLib3Instrumentor(), AioHttpClientInstrumentor()]
    for each in instrumentors:
        each.instrument(tracer_provider=provider)
    yield provider.get_tracer("shop"), spans
    for each in instrumentors:
        each.uninstrument()


@both_clients
def test_a_publish_is_a_span_of_the_trace_of_its_caller(wrs, kind, tracing):
    (tracer, spans), jobs = tracing, unique("jobs")
    with tracer.start_as_current_span("sign up"):
        sign_up(kind, wrs, jobs)
    request, caller = spans.get_finished_spans()
    assert (request.name, request.parent.span_id) == ("POST", caller.context.span_id)
    assert any(str(value).startswith(f"{wrs.url}/messages") for value in request.attributes.values())
    assert tasks(wrs, jobs) == [("ready", 0)]
