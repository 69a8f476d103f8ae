"""Runs the manual's samples for work queues on the configuration of `wrs init`. Only the port and cursors are replaced."""

import json
import os
import pathlib
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest
from processes import PATIENCE, ROOT, Process, reserve_port
from test_docs import examples
from wrs_client import Relay


class Project:
    """A reader's folder and server, with the manual's limits and schedule."""

    def __init__(self, stack: ExitStack, binary: str, folder: pathlib.Path) -> None:
        self.folder, self.port = folder, reserve_port(stack)
        (folder / "wrs").symlink_to(pathlib.Path(binary).resolve())
        subprocess.run([binary, "init", folder], check=True, timeout=PATIENCE)
        self.token = (folder / "secrets/api-token").read_text().strip()
        config = folder / "wrs.toml"
        [limits], [schedule] = examples("queue-operations.md", "toml"), examples("schedules.md", "toml")
        config.write_text(config.read_text().partition("[namespaces.jobs]")[0] + limits + schedule)
        Process(stack, [binary, "--config", str(config), "--port-api", self.port, "--port-node", "0", "--shards", "1"]).logged("listening on")
        self.relay = stack.enter_context(Relay(f"http://127.0.0.1:{self.port}", self.token))
        self.relay.request("GET", "/readyz")

    def shell(self, *scripts: str) -> str:
        script = "\n".join(scripts).replace("8080", self.port)
        environment = {"PATH": f"{self.folder}:{os.environ['PATH']}", "WRS_CONFIG": "wrs.toml", "WRS_API_PORT": self.port}
        return subprocess.check_output(["bash", "-ec", script], cwd=self.folder, env=environment, text=True, timeout=PATIENCE)

    def python(self, page: str, heading: str) -> None:
        [code] = examples(page, "python", heading)
        exec(code, {"relay": self.relay})  # noqa: S102

    def inspect(self) -> Any:
        return json.loads(self.shell(*examples("queue-operations.md", "sh", "Inspect a queue")))["data"]

    def tasks(self, queue: str, *states: str) -> list[Any]:
        return [task for state in states for task in self.relay.request("GET", f"/channels/{queue}/tasks?state={state}")["data"]]


@pytest.fixture(scope="module")
def project(binary: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Project]:
    with ExitStack() as stack:
        yield Project(stack, binary, tmp_path_factory.mktemp("queues"))


def test_a_task_is_added_once_run_early_and_acknowledged(project: Project) -> None:
    assert project.shell(*examples("queues.md", "sh", "Try it")).count("working on") == 3
    project.python("queues.md", "Add tasks")
    project.shell(*examples("queues.md", "sh", "Add tasks"))
    [task] = project.tasks("jobs:mail", "delayed", "blocked")
    project.shell(examples("queue-operations.md", "sh", "Manage tasks")[0].replace("q8Zt1LmC-7", task["cursor"]))
    [single] = examples("workers.md", "sh", "Process tasks over HTTP")
    [combined] = examples("spec/workers.md", "sh", "Acknowledge and lease in one request")
    response = json.loads(project.shell(f"{{ {single} }} >/dev/null", combined))
    assert response | {"message": "…"} == json.loads(*examples("spec/workers.md", "json", "Acknowledge and lease in one request"))
    assert project.inspect()["totals"] == {"added": 4, "succeeded": 4, "failed": 0, "dead": 0}


def test_init_writes_the_settings_that_the_manual_names(binary: str, tmp_path: pathlib.Path) -> None:
    subprocess.run([binary, "init", tmp_path], check=True, timeout=PATIENCE)
    assert tomllib.loads((tmp_path / "wrs.toml").read_text())["namespaces"]["jobs"]["queue"] == {"attempts": 25, "keep": "1d"}


def test_a_queue_is_paused_and_limited(project: Project) -> None:
    pause, resume = examples("queue-operations.md", "sh", "Pause a queue")[0].splitlines()
    change, remove = examples("queue-operations.md", "sh", "Limit concurrency and rate")[0].splitlines()
    steps = {pause: (True, 20, "600/1m"), change: (True, 5, "10/1s"), remove: (True, None, None), resume: (False, None, None)}
    for command, expected in steps.items():
        project.shell(command)
        channel = project.inspect()
        assert (channel["paused"], channel["queue"].get("concurrency"), channel["queue"].get("rate")) == expected, command


def test_a_worker_runs_a_task_in_a_process_and_stops(project: Project, stack: ExitStack) -> None:
    [program] = examples("workers.md", "python", "Choose threads, asyncio or processes")
    (project.folder / "worker.py").write_text(program.replace("8080", project.port))
    settings = {"WRS_AUTH_TOKEN": project.token, "PYTHONPATH": str(ROOT / "clients/python")}
    worker = Process(stack, [sys.executable, str(project.folder / "worker.py")], settings)
    project.relay.publish("jobs:keys", {"rounds": 1})
    worker.logged("^[0-9a-f]{64}\n")
    worker.process.terminate()
    assert (worker.process.wait(PATIENCE), project.tasks("jobs:keys", "ready", "leased", "delayed")) == (0, [])


def test_a_result_is_kept_and_found(project: Project, stack: ExitStack, capsys: pytest.CaptureFixture[str]) -> None:
    worker, producer = examples("task-results.md", "python", "Return a result")
    setup = f"from wrs_client import Relay\nrelay = Relay('http://127.0.0.1:{project.port}', {project.token!r})\n"
    Process(stack, [sys.executable, "-c", setup + worker], {"PYTHONPATH": str(ROOT / "clients/python")})
    exec(producer, {"relay": project.relay})  # noqa: S102
    assert capsys.readouterr().out == "{'words': 3}\n"
    [record] = project.tasks("jobs:count", "finished")
    for command in examples("queue-operations.md", "sh", "Find a task")[0].splitlines():
        assert record["worker"] in project.shell(command.replace("jobs:mail", "jobs:count").replace("q8Zt1LmC-7", record["cursor"]))


def test_a_debounced_task_is_replaced(project: Project) -> None:
    project.shell(*examples("groups.md", "sh", "Debouncing"))
    [first] = project.tasks("jobs:reindex", "delayed", "ready")
    project.python("groups.md", "Debouncing")
    [second] = project.tasks("jobs:reindex", "delayed", "ready", "blocked")
    assert second["cursor"] != first["cursor"]


def test_a_deadline_is_moved(project: Project) -> None:
    project.python("groups.md", "Deadlines")
    [first] = project.tasks("jobs:expire", "delayed")
    project.python("groups.md", "Deadlines")
    [second] = project.tasks("jobs:expire", "delayed", "ready", "blocked")
    assert second["due"] > first["due"]


def test_a_task_has_a_priority(project: Project) -> None:
    project.python("queues.md", "Order and priorities")
    assert [task["priority"] for task in project.tasks("jobs:alerts", "ready")] == [10]


def test_a_group_is_listed_and_cancelled(project: Project, capsys: pytest.CaptureFixture[str]) -> None:
    project.relay.publish("jobs:mail", "invoice", group="customer-42")
    project.python("groups.md", "See, pause or cancel a group")
    assert (capsys.readouterr().out, project.relay.groups("jobs:mail")) == ("customer-42 1 False False\n", [])


def test_a_schedule_is_checked_listed_and_tried(project: Project) -> None:
    check, _, listing = examples("schedules.md", "sh")
    run, response = map(json.loads, examples("schedules.md", "json"))
    assert project.shell(check).count("03:00") == 3
    [schedule] = json.loads(project.shell(listing))["data"]
    assert [schedule | {"next": run["due"], "last": None, "lastState": None}] == response["data"]
    project.python("schedules.md", "Handle a run")
    assert run in [json.loads(task["data"]) for task in project.tasks("jobs:reports", "ready", "blocked")]


def test_a_schedule_is_set_shown_and_deleted(project: Project) -> None:
    *set_and_show, delete = examples("schedules.md", "sh", "Create a schedule at run time")[0].splitlines()
    assert "Europe/Berlin" in project.shell(*set_and_show)
    assert project.relay.request("GET", "/schedules/digest:acme")["data"]["data"] == {"tenant": "acme"}
    project.shell(delete)
    assert "digest:acme" not in project.shell("wrs schedules list")
