"""Results and names of each kind of worker in the packages, across each limit. worker_trials.py describes the handler."""

import json
import pathlib
import socket
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest
from durable_node import API_TOKEN, DurableNode
from processes import PATIENCE, ROOT, Process, released
from test_docs import examples
from worker_trials import NAMESPACES, WORKERS, Trial
from wrs_client import Relay
from wrs_client.testing import Server

KEPT = NAMESPACES | {"kept": {"pattern": "work-queue", "queue": {"keep": "1h", "attempts": 1}}}
# With its quotes, this is 16 KiB of JSON.
LARGEST = "é" * 8191
OMITTED = {"resultOmitted": True}
TRACE = {"traceparent": f"00-{'1' * 32}-{'2' * 16}-01", "tracestate": "shop=1"}

each_kind = pytest.mark.parametrize("kind", [kind for kind in WORKERS if kind != "command"])


@pytest.fixture(scope="module", name="node")
def node_fixture(request: pytest.FixtureRequest, binary: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[DurableNode]:
    """Its parameter is `current`, `small bodies`, or `released`."""
    folder = tmp_path_factory.mktemp("node")
    with ExitStack() as stack:
        match getattr(request, "param", "current"):
            case "current":
                yield DurableNode(stack, binary, folder, KEPT)
            case "small bodies":
                yield DurableNode(stack, binary, folder, KEPT, WRS_MAX_BODY_SIZE="1KiB")
            case "released":
                yield DurableNode(stack, released("build-released"), folder, NAMESPACES)


@pytest.fixture
def trial(stack: ExitStack, kind: str, binary: str, node: DurableNode, tmp_path: pathlib.Path) -> Trial:
    return Trial(stack, kind, binary, node, tmp_path)


def returning(*values: object) -> list[str]:
    return [f"return {json.dumps(value)}" for value in values]


def results(trial: Trial, cursors: list[str]) -> list[dict[str, Any]]:
    records = [trial.call("GET", f"/tasks/{cursor}?finished=true") for cursor in cursors]
    assert {(record["state"], record["attempts"]) for record in records} == {("succeeded", 1)}
    return [{name: value for name, value in record.items() if name.startswith("result")} for record in records]


def finish(trial: Trial, worker: Process) -> list[str]:
    """Waits until the queue is empty, ends the worker, and returns its log."""
    trial.reaches()
    worker.stop()
    return [line for line in worker.lines if not line.startswith(("start ", "end "))]


@each_kind
def test_a_result_is_stored_unless_it_is_too_large_or_not_json(trial: Trial) -> None:
    trial.use("kept")
    values = [{"a": [1.5, None, '"<b>\n']}, 0, False, "", LARGEST]
    stored = trial.add(*returning(*values), "nothing")
    omitted = trial.add(*returning(LARGEST + "x"), "return set", "return cycle", "return bytes")
    log = finish(trial, trial.work(RESULTS="1"))
    assert results(trial, stored + omitted) == [*({"result": value} for value in values), {}, *[OMITTED] * 4]
    for line, cursor, reason in zip(log, omitted, ["has 16385 bytes", *["is not JSON"] * 3], strict=True):
        assert f"The result of task {cursor} is omitted, because it {reason}" in line


@each_kind
def test_a_worker_sends_its_name_and_by_default_no_result(trial: Trial) -> None:
    trial.use("kept")
    cursors = trial.add("return 1", "return set")
    worker = trial.work()
    assert (finish(trial, worker), results(trial, cursors)) == ([], [{}, {}])
    suffix = f":{worker.process.pid}"
    assert [record["worker"] for record in trial.call("GET", "/tasks?state=finished")] == [socket.gethostname()[: 64 - len(suffix)] + suffix] * 2


@each_kind
@pytest.mark.parametrize("node", ["small bodies"], indirect=True)
def test_a_refused_result_is_omitted_and_the_others_are_stored(trial: Trial) -> None:
    trial.use("kept")
    # The server refuses the request with the long result. It accepts the ack with half of a surrogate pair, but omits that result.
    cursors = trial.add(*returning("before", "x" * 2000, "\ud83d", "after"))
    worker = trial.work(concurrency=1 if trial.kind == "processes" else 4, RESULTS="1")
    worker.logged(f"The result of task {cursors[1]} is omitted, because its ack has failed: .*WRS_MAX_BODY_SIZE")
    worker.logged("A result was not stored, because it is not valid JSON")
    assert len(finish(trial, worker)) == 2
    assert results(trial, cursors) == [{"result": "before"}, OMITTED, OMITTED, {"result": "after"}]


@pytest.mark.parametrize("kind", ["threads", "node"])
@pytest.mark.parametrize("node", ["current", pytest.param("released", marks=pytest.mark.nightly)], indirect=True)
def test_a_released_server_or_a_queue_without_keep_causes_one_warning(trial: Trial, caplog: pytest.LogCaptureFixture) -> None:
    relay = trial.stack.enter_context(Relay(trial.node.url, API_TOKEN))
    cursor = str(relay.publish(trial.queue, "return set", traceparent=TRACE["traceparent"], tracestate=TRACE["tracestate"]).cursor)
    assert (task := relay.task(trial.queue, cursor)) and task.state == "ready"
    trial.add(*returning({"a": [1]}, 2, 3))
    unstored, omitted = finish(trial, trial.work(RESULTS="1"))
    assert "stores no results" in unstored and "is not JSON" in omitted
    assert (relay.task(trial.queue, cursor), caplog.messages) == (None, [])


@pytest.mark.parametrize("node", ["current", pytest.param("released", marks=pytest.mark.nightly)], indirect=True)
def test_node_js_publishes_a_trace_to_current_and_released_servers_without_warnings(stack: ExitStack, node: DurableNode) -> None:
    script = f"""
        import {{ Relay }} from '{ROOT}/clients/js/backend/index.js';
        const relay = new Relay('{node.url}', '{API_TOKEN}');
        const [{{ cursor }}] = await relay.publish(['jobs:traced', 'room:traced'], 'data', {json.dumps(TRACE)});
        console.log((await relay.task('jobs:traced', cursor)).state);"""
    producer = Process(stack, ["node", "--input-type=module", "-e", script])
    producer.reader.join(PATIENCE)
    assert producer.lines == ["ready\n"]


def test_the_samples_of_the_manual_return_a_result(stack: ExitStack, binary: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WRS_BIN", binary)
    server = stack.enter_context(Server())
    head = f"from wrs_client import Relay\nrelay = Relay({server.url!r}, {server.api_token!r})\n"
    samples = examples("task-results.md", "python", "Return a result")
    _, producer = (Process(stack, [sys.executable, "-c", head + sample], {"PYTHONPATH": str(ROOT / "clients/python")}) for sample in samples)
    producer.logged("{'words': 3}\n")
