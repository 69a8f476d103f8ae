"""The samples of tracing.md on the real OpenTelemetry SDKs: a Node.js producer, and a Python worker."""

import json
import pathlib
import re
import subprocess
import sys
from contextlib import ExitStack

import pytest
from durable_node import API_TOKEN, DurableNode
from processes import PATIENCE, ROOT, Process
from test_docs import examples


@pytest.mark.parametrize("options", ["", ", processes=1"], ids=["threads", "processes"])
def test_a_python_worker_continues_the_trace_of_a_node_js_producer(stack: ExitStack, binary: str, tmp_path: pathlib.Path, options: str) -> None:
    node = DurableNode(stack, binary, tmp_path, {"jobs": {"pattern": "work-queue"}})
    [producer], [program] = ([sample.replace("8080", str(node.port)) for sample in examples("tracing.md", language)] for language in ("js", "python"))
    # In its own folder, the package can be imported by its name.
    command = ["env", f"WRS_AUTH_TOKEN={API_TOKEN}", "NO_COLOR=1", "node", "--input-type=module", "-e", producer]
    printed = subprocess.check_output(command, cwd=ROOT / "clients/js", text=True, timeout=PATIENCE)
    send = dict(re.findall(r"^  (traceId|id|name): '(.*)'", printed, re.MULTILINE))
    [task] = node.call("GET", "/channels/jobs:welcome/tasks?state=ready")

    assert program.endswith(", welcome)\n")
    (tmp_path / "worker.py").write_text(program.replace(", welcome)", f", welcome{options})"))
    worker = Process(stack, [sys.executable, str(tmp_path / "worker.py")], {"WRS_AUTH_TOKEN": API_TOKEN, "PYTHONPATH": str(ROOT / "clients/python")})
    worker.logged("Welcome, ada\n")
    # A stop must export the spans that still wait for their batch.
    worker.process.terminate()
    process = json.loads(worker.logged(r"(?ms)^\{.*^\}")[0])

    sent = (f"0x{send['traceId']}", f"0x{send['id']}")
    assert (send["name"], process["name"]) == ("send jobs:welcome", "process jobs:welcome")
    assert (process["context"]["trace_id"], process["parent_id"]) == sent
    assert [(link["context"]["trace_id"], link["context"]["span_id"]) for link in process["links"]] == [sent]
    assert process["attributes"]["messaging.message.id"] == task["cursor"] and f"'messaging.message.id': '{task['cursor']}'" in printed
    assert worker.process.wait(PATIENCE) == 0, worker.lines
