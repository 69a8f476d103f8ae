"""Every stream writer with every reader, from this checkout and from the last release, on their servers."""

import contextlib
import json
import pathlib
import sys

import pytest
from durable_node import API_TOKEN, DurableNode
from processes import PATIENCE, Process, eventually, released
from wrs_client import Relay, sign_token

ROOT = pathlib.Path(__file__).resolve().parents[2]
STREAMS = {"stream": {"pattern": "pub-sub", "durable": True, "closable": True}}
JWT_SECRET = "the-jwt-secret-of-the-readers-of-streams"

# Both writers fail in their first run, and finish in a second one that has the same attempt, as after a `Release`.
PYTHON_WRITER = """
import contextlib, sys
from wrs_client import Relay, Task
url, token, channel = sys.argv[1:]
for fails in (True, False):
    with contextlib.suppress(ZeroDivisionError), Relay(url, token).stream(channel, task=Task(kind="message", attempt=1)) as out:
        out.write("Hello ")
        out.event({"tool": "search"})
        out.result = 1 / (not fails)
        out.write("world")
"""

NODE_WRITER = """
const [clients, url, token, channel] = process.argv.slice(1);
const { Relay } = await import(`${clients}/js/backend/index.js`);
for (const fails of [true, false]) {
  await new Relay(url, token).stream(channel, (out) => {
    out.write('Hello ');
    out.event({ tool: 'search' });
    if (fails) throw new Error('first run');
    out.write('world');
    return 1;
  }, { task: { attempt: 1, cancelled: new AbortController().signal } }).catch((error) => { if (!fails) throw error; });
}
"""

# Both workers write until their task is cancelled. They close the stream only if the server then says that the task is gone.
PYTHON_WORKER = """
import sys
from wrs_client import Relay
relay = Relay(*sys.argv[1:])
def write(task):
    with relay.stream(task.data, task=task) as out:
        out.write("Hello")
        print("writing", flush=True)
        task.cancelled.wait()
relay.work("jobs:kept", write)
"""

NODE_WORKER = """
const [clients, url, token] = process.argv.slice(1);
const { Relay } = await import(`${clients}/js/backend/index.js`);
const relay = new Relay(url, token);
await relay.work('jobs:kept', (task) => relay.stream(task.data, (out) => new Promise((resolve) => {
  out.signal.addEventListener('abort', resolve);
  out.write('Hello');
  console.log('writing');
}), { task }));
"""

READER = """
const [clients, url, token, ...channels] = process.argv.slice(1);
const { connect } = await import(`${clients}/js/src/index.js`);
const { readStream } = await import(`${clients}/js/stream/index.js`);
const relay = connect(url, { token });
const read = (channel) => new Promise((resolve) => {
  readStream(relay, channel, (view) => ['waiting', 'streaming'].includes(view.status) || resolve([channel, view]));
});
console.log(JSON.stringify(Object.fromEntries(await Promise.all(channels.map(read)))));
relay.close();
"""


def run(stack: contextlib.ExitStack, command: list[str], **settings: str) -> Process:
    process = Process(stack, command, settings)
    assert process.process.wait(PATIENCE) == 0, process.lines
    return process


@pytest.mark.parametrize("server", ["current", pytest.param("released", marks=pytest.mark.nightly)])
def test_released_and_current_packages_read_each_others_streams(stack: contextlib.ExitStack, binary: str, tmp_path: pathlib.Path, server: str) -> None:
    versions = {"current": f"{ROOT}/clients", "released": f"{released('extract-released')}/clients"}
    node = DurableNode(stack, binary if server == "current" else released("build-released"), tmp_path, STREAMS, WRS_JWT_SECRET=JWT_SECRET)
    token = sign_token(JWT_SECRET, "ada", receive=["stream:*", "stream:*:*"])
    node_js = ["node", "--input-type=module", "-e"]
    for version, clients in versions.items():
        run(stack, [sys.executable, "-Bc", PYTHON_WRITER, node.url, API_TOKEN, f"stream:{version}:python"], PYTHONPATH=f"{clients}/python")
        run(stack, [*node_js, NODE_WRITER, clients, node.url, API_TOKEN, f"stream:{version}:node"])
    node.call("POST", "/channels/stream:dead/close", json={"end": "failed", "error": "Dead."})
    written = [f"stream:{version}:{language}" for version in versions for language in ("python", "node")]

    for version, clients in versions.items():
        reader = run(stack, [*node_js, READER, clients, node.url, token, "stream:dead", *written])
        views = json.loads(reader.logged(r"\{.*\}")[0])
        assert (views["stream:dead"]["status"], views["stream:dead"]["error"]) == ("failed", "Dead.")
        for channel in written:
            view = views[channel]
            assert (view["status"], view["text"], view["result"]) == ("done", "Hello world", 1), (version, channel)
            assert view["events"] == [{"position": 6, "data": {"tool": "search"}}], (version, channel)


@pytest.mark.parametrize("language", ["python", "node"])
def test_a_released_worker_ends_the_stream_of_a_cancelled_task_that_has_a_record(
    stack: contextlib.ExitStack, binary: str, tmp_path: pathlib.Path, language: str
) -> None:
    clients = f"{released('extract-released')}/clients"
    node = DurableNode(stack, binary, tmp_path, STREAMS | {"jobs": {"pattern": "work-queue", "queue": {"keep": "1h"}}})
    cursor = node.call("POST", "/channels/jobs:kept/messages", data="stream:kept")["cursor"]
    command = [sys.executable, "-Bc", PYTHON_WORKER] if language == "python" else ["node", "--input-type=module", "-e", NODE_WORKER, clients]
    worker = Process(stack, [*command, node.url, API_TOKEN], {"PYTHONPATH": f"{clients}/python"})
    worker.logged("writing")
    node.call("POST", f"/channels/jobs:kept/tasks/{cursor}/cancel")
    relay = stack.enter_context(Relay(node.url, API_TOKEN))
    eventually(lambda: relay.history("stream:kept").is_closed, lambda: worker.lines)
    # Readers show a stream that is closed without an end as stopped.
    assert not any("end" in event.json() for event in relay.history("stream:kept"))
    assert node.call("GET", f"/channels/jobs:kept/tasks/{cursor}?finished=true")["state"] == "cancelled"
