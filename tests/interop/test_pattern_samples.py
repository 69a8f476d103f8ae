"""The RPC service and the pipeline of examples/patterns, as printed, on both servers. Only the port is replaced."""

import json
import os
import pathlib
import signal
import subprocess
import sys

import pytest
import requests
from conftest import Server
from processes import PATIENCE, Process, eventually
from test_docs import DOCS, PATTERNS, examples


class Reader:
    """A reader's folder, and a server without a configuration."""

    def __init__(self, stack, binary, folder):
        self.stack, self.folder = stack, folder
        self.server = Server(binary)
        stack.callback(self.server.stop)
        (folder / "wrs").symlink_to(pathlib.Path(binary).resolve())
        self.settings = {"PATH": f"{folder}:{os.environ['PATH']}", "WRS_API_PORT": str(self.server.port)}

    def samples(self, language, heading):
        return [text.replace("8080", str(self.server.port)) for text in examples(PATTERNS, language, heading)]

    def program(self, name):
        return (DOCS / PATTERNS).with_name(name).read_text().replace("8080", str(self.server.port))

    def shell(self, commands):
        return subprocess.check_output(["bash", "--norc", "-ec", commands], cwd=self.folder, env=self.settings, text=True, timeout=PATIENCE)

    def terminal(self, commands):
        return Process(self.stack, ["bash", "--norc", "-ec", f'cd "{self.folder}"\n{commands}'], self.settings)

    def python(self, program):
        return self.terminal(f"exec {sys.executable} - <<'END'\n{program}END")

    def wait_for_clients(self, file, count):
        channel, token = (self.folder / file).read_text().split()

        def clients():
            return requests.get(f"{self.server.http}/channels/{channel}?token={token}", timeout=PATIENCE).json()["data"]["clients"]

        eventually(lambda: clients() == count, clients)


@pytest.fixture
def reader(stack, each_binary, tmp_path):
    return Reader(stack, each_binary, tmp_path)


def test_the_rpc_service_replies_and_survives_a_bad_request(reader):
    create, call = reader.samples("sh", "An RPC service")
    service = reader.program("service.py")
    reader.shell(create)
    assert json.loads(reader.shell(call))["status"] == 503
    for _ in range(2):
        reader.python(service)
    reader.wait_for_clients("rpc", 2)
    for bad in ('{"numbers":["one"]}', "text"):
        assert "error" in json.loads(reader.shell(call.replace('{"numbers":[1,2,3]}', bad)))
    assert [json.loads(reader.shell(call))["sum"] for _ in range(4)] == [6] * 4


def test_a_worker_of_the_pipeline_finishes_its_backlog_before_it_stops(reader):
    collect, produce = reader.samples("sh", "A pipeline")
    program = reader.program("worker.py")
    collector = reader.terminal(collect.replace("curl -N", "exec curl -sN"))
    collector.logged('"open"')
    old, _ = reader.python(program), reader.python(program)
    reader.wait_for_clients("jobs", 2)

    # The stopped process cannot read its half of the jobs before it gets SIGTERM.
    old.process.send_signal(signal.SIGSTOP)
    reader.shell(produce)
    old.process.terminate()
    old.process.send_signal(signal.SIGCONT)
    assert old.process.wait(PATIENCE) == 0, old.lines
    reader.shell(produce)

    def results():
        return sorted(int(frame["data"]) for frame in map(json.loads, list(collector.lines)) if "data" in frame)

    eventually(lambda: results() == sorted(2 * [number**2 for number in range(1, 101)]), results)
