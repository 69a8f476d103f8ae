"""Follows docs/scaling.md from the file of `wrs init` to a cluster, and deploy/move-to-relays.md from there, while the README's application runs.

Only addresses and placeholders are replaced. With WRS_TEST_NIGHTLY, the test also waits up to a minute for the next run of its schedule.
"""

import os
import pathlib
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import pytest
from processes import PATIENCE, ROOT, Broker, Process, eventually, reserve_port
from test_docs import DOCS, HERE, examples
from wrs_client import Relay, RelayError

PROGRAMS = HERE / "scaling"
WORKERS = {"python": [sys.executable, str(PROGRAMS / "worker.py")], "node": ["node", str(PROGRAMS / "worker.mjs")]}
PYTHON_PACKAGE = {"PYTHONPATH": str(ROOT / "clients/python")}
README = ("../README.md", "Add users and jobs")
README_URL = "http://127.0.0.1:8080"
TO_RELAYS = ("../deploy/move-to-relays.md", "From a cluster to relays")
SHARED = ("room", "user", "stream")
QUEUES = ("jobs:export", "jobs:reports", "jobs:python", "jobs:node")
# What a page finally shows for each kind of job.
ENDS = {"done": "attempt 1, 42", "failed": "attempt 2, no luck", "stopped": "attempt 1, null"}
MINUTE_MS = 60_000


class Step:
    """One numbered step of the manual. The test takes its commands and keys from here, so it fails if they change."""

    def __init__(self, text: str) -> None:
        self.unused = set(re.findall(r"`([^`]+)`", text))
        self._all = frozenset(self.unused)

    def __call__(self, code: str) -> str:
        assert code in self._all, f"The step no longer has `{code}`."
        self.unused.discard(code)
        return code


class Steps:
    def __init__(self, page: str, heading: str) -> None:
        [section] = [part for part in (DOCS / page).read_text().split("\n## ") if part.startswith(f"{heading}\n")]
        self.remaining: list[str] = re.findall(r"^\d+\. .*(?:\n .*)*", section, re.MULTILINE)

    @contextmanager
    def next(self) -> Iterator[Step]:
        step = Step(self.remaining.pop(0))
        yield step
        assert not [code for code in step.unused if code.startswith("wrs ")], "The test does not run these commands."


class Machine:
    """A folder with a wrs.toml and its secrets, and the server that runs there."""

    def __init__(self, stack: ExitStack, binary: str, folder: pathlib.Path) -> None:
        folder.mkdir()
        self._stack, self._binary, self.folder = stack, os.path.abspath(binary), folder
        port, node_port = reserve_port(stack), reserve_port(stack)
        self.url, self.node_address = f"http://127.0.0.1:{port}", f"127.0.0.1:{node_port}"
        self._ports = {"WRS_API_PORT": port, "WRS_NODE_PORT": node_port, "WRS_SHARDS": "1"}
        self.flags: list[str] = []

    @property
    def config(self) -> str:
        return (self.folder / "wrs.toml").read_text()

    @config.setter
    def config(self, text: str) -> None:
        (self.folder / "wrs.toml").write_text(text)

    def copy_from(self, other: Machine) -> None:
        self.config = other.config
        shutil.copytree(other.folder / "secrets", self.folder / "secrets")

    def spawn(self, *command: str, **settings: str) -> Process:
        return Process(self._stack, ["env", "-C", str(self.folder), *command], settings)

    def start(self) -> None:
        self.server = self.spawn(self._binary, "--config", "wrs.toml", *self.flags, **self._ports)

    def restart(self) -> None:
        self.server.stop(signal.SIGTERM)
        self.start()

    def attempt(self, command: str) -> subprocess.CompletedProcess[str]:
        settings = self._ports | ({} if command == "wrs init" else {"WRS_CONFIG": "wrs.toml"})
        arguments = [self._binary, *shlex.split(command)[1:]]
        return subprocess.run(arguments, cwd=self.folder, env=settings, capture_output=True, text=True, timeout=PATIENCE, check=False)

    def run(self, command: str) -> str:
        done = self.attempt(command)
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout.strip()

    def wait_for(self, command: str) -> None:
        eventually(lambda: self.attempt(command).returncode == 0, lambda: (self.attempt(command), self.server.lines), 2 * PATIENCE)


class Application:
    """The README's chat and job, a schedule, a feed, and jobs in both languages. Its backend and workers only ever know the first node."""

    def __init__(self, stack: ExitStack, first: Machine) -> None:
        self._first = first
        self.api_token = (first.folder / "secrets/api-token").read_text()
        self.backend = stack.enter_context(Relay(first.url, self.api_token, retry_for=PATIENCE))
        self._jwt = first.run("wrs jwt ada --ttl 1h")
        [job] = examples(README[0], "python", README[1])
        self.readme_worker = first.spawn(sys.executable, "-uBc", job.replace(README_URL, first.url), **PYTHON_PACKAGE)
        self.first_run: int = self.schedule()["next"]
        self.create_feed()
        for language in WORKERS:
            first.run(f"wrs create work-queue --name jobs:{language} --queue attempts=2,backoff=10ms")

    def create_feed(self) -> None:
        self.backend.create_feed("feed:app", ["room:*"])

    def get(self, path: str) -> Any:
        return self.backend.request("GET", path)["data"]

    def schedule(self) -> Any:
        [schedule] = self.get("/schedules")
        return schedule

    def open_readme_page(self, url: str, stream: str) -> Process:
        script = "".join(examples(README[0], "js", README[1])).replace(f"{README_URL}/wrs.js", (ROOT / "clients/js/src/index.js").as_uri())
        script = script.replace(README_URL, url).replace("JWT", self._jwt).replace("STREAM", stream)
        return self._first.spawn("node", "--input-type=module", "-e", script)

    def chat_and_stop_job(self, url: str, stream: str) -> Process:
        """Does what the README says, with the page on `url`."""
        stopped = self.readme_worker.lines.count("Stopped\n")
        page = self.open_readme_page(url, stream)
        page.logged("ada: hello from the browser")
        page.logged(r"\d+%")
        self._first.run(examples(README[0], "sh", README[1])[-1].replace("STREAM", stream))
        page.logged("The job has ended")
        eventually(lambda: self.readme_worker.lines.count("Stopped\n") > stopped, lambda: self.readme_worker.lines)
        return page

    def add_jobs(self, phase: str) -> dict[str, str]:
        """Returns the end of each stream. As when a page waits for them, the streams exist before their jobs start."""
        streams = {}
        for language in WORKERS:
            for end in ENDS:
                stream = f"stream:ada:{phase}-{language}-{end}"
                self.backend.request("PUT", f"/channels/{stream}", {})
                self.backend.publish(f"jobs:{language}", {"stream": stream, "end": end})
                streams[stream] = end
        return streams

    def start_workers(self) -> None:
        for language, command in WORKERS.items():
            self._first.spawn(*command, self._first.url, self.api_token, f"jobs:{language}", **PYTHON_PACKAGE)

    def follow_jobs(self, url: str, streams: dict[str, str]) -> None:
        page = self._first.spawn("node", str(PROGRAMS / "page.mjs"), url, self._jwt, *streams)
        for stream, end in streams.items():
            if end == "stopped":
                page.logged(f"{stream} streaming: attempt 1")
                self.backend.close_stream(stream)
            page.logged(f"{stream} {end}: {ENDS[end]}\n")


def without_keys(config: str, *keys: str) -> str:
    return re.sub(rf"^({'|'.join(key.replace('*', '[a-z-]+') for key in keys)}) = .*\n", "", config, flags=re.MULTILINE)


def without_table(config: str, name: str) -> str:
    edited, count = re.subn(rf"^\[{re.escape(name)}\]\n(.+\n)*", "", config, flags=re.MULTILINE)
    assert count == 1, name
    return edited


def with_shared_namespaces(config: str) -> str:
    [stream] = examples(TO_RELAYS[0], "toml", TO_RELAYS[1])
    config = re.sub(r"^\[namespaces\.(room|user)\]\n", r"\g<0>shared = true\n", config, flags=re.MULTILINE)
    return f"{without_table(config, 'namespaces.stream')}\n{stream}"


def grow_to_a_cluster(nodes: list[Machine]) -> None:
    steps, first = Steps("scaling.md", "From one node to a cluster"), nodes[0]
    with steps.next() as step:
        [lines] = examples("cluster.md", "toml", "Run on several machines")
        for name, node in zip(("one", "two", "three"), nodes, strict=True):
            lines = lines.replace(f"{name}.example:4000", node.node_address)
            node.flags = [step("--node-address"), node.node_address]
        (first.folder / "secrets/cluster").write_text(os.urandom(32).hex())
        first.config = lines.replace("0.0.0.0", "127.0.0.1") + first.config
        first.restart()
        first.wait_for(step("wrs health"))
    with steps.next() as step:
        for node in nodes[1:]:
            node.copy_from(first)
            node.start()
        first.wait_for(step("wrs cluster can-stop --config wrs.toml"))
    with steps.next():
        pass  # The clients of this test choose their nodes themselves.
    assert not steps.remaining


def add_engine(stack: ExitStack, steps: Steps, nodes: list[Machine]) -> None:
    with steps.next() as step:
        engine = Broker(stack, "redis", "--maxmemory", "256mb", "--maxmemory-policy", step("noeviction"))
    with steps.next():
        pass  # All nodes have this version.
    with steps.next() as step:
        for node in nodes:
            node.config = step('engine = "redis://redis.example:6379"').replace("redis://redis.example:6379", engine.url) + f"\n{node.config}"
        nodes[0].run(step("wrs check"))
        for node in nodes:
            node.wait_for(step("wrs cluster can-stop"))
            node.restart()
            node.wait_for(step("wrs health"))


def share_namespaces(steps: Steps, nodes: list[Machine], application: Application) -> None:
    first = nodes[0]
    with steps.next() as step:
        for queue in QUEUES:
            first.run(step("wrs tasks pause QUEUE").replace("QUEUE", queue))
        assert [application.get(f"/channels/{queue}")[step("leased")] for queue in QUEUES] == [0] * len(QUEUES)
        first.run(step("wrs backup wrs.backup"))
    with steps.next() as step:
        for node in nodes:
            node.config = with_shared_namespaces(node.config)
            node.server.process.send_signal(signal.Signals[step("SIGHUP")])
        for node in nodes:
            node.server.logged("config-reloaded")
    with steps.next() as step:
        for namespace in SHARED:
            first.run(step("wrs update --namespace NAME --recreate").replace("NAME", namespace))
    with steps.next() as step:
        first.run(step("wrs delete FEED").replace("FEED", "feed:app"))
        application.create_feed()
    with steps.next() as step:
        for queue in QUEUES:
            first.run(step("wrs tasks resume QUEUE").replace("QUEUE", queue))


def start_relays(steps: Steps, first: Machine, relays: list[Machine]) -> None:
    with steps.next() as step:
        for relay in relays:
            relay.copy_from(first)
            keys = map(step, ("data-dir", "seeds", "cluster-secret-file", "node-*", "pusher-*"))
            relay.config = without_table(without_table(without_keys(relay.config, *keys), "schedules.nightly"), "namespaces.jobs")
        relays[0].run(step("wrs check"))
    with steps.next():
        for relay in relays:
            relay.start()
        for relay in relays:
            relay.wait_for("wrs health")
    with steps.next():
        pass  # The caller opens the pages.
    assert not steps.remaining


def check_schedule(application: Application) -> None:
    """The latest due time has its task, and no due time has two. The queue has no worker, so a run replaces the previous one."""
    due = (int(time.time() * 1000) // MINUTE_MS + bool(os.environ.get("WRS_TEST_NIGHTLY"))) * MINUTE_MS
    if due >= application.first_run:
        eventually(lambda: (application.schedule()["last"] or 0) >= due, application.schedule, 2 * PATIENCE)
    added = application.get("/channels/jobs:reports")["totals"]["added"]
    assert (due >= application.first_run) <= added <= (application.schedule()["next"] - application.first_run) // MINUTE_MS


def test_a_node_becomes_three_on_one_machine(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    machine = Machine(stack, binary, tmp_path / "node")
    machine.run("wrs init")
    machine.start()
    machine.wait_for("wrs health")
    machine.run("wrs pub jobs:export kept")
    machine.server.stop(signal.SIGTERM)

    ports = {str(port): reserve_port(stack) for port in (8080, 8081, 8082, 4000, 4001, 4002)}
    [sample] = examples("scaling.md", "sh", "From one node to a cluster")
    script = f"{sample}wrs tasks list jobs:export --url http://127.0.0.1:8082\nwait\n"
    script = re.sub("|".join(ports), lambda port: str(ports[port[0]]), script)
    shell = machine.spawn("bash", "-c", f'wrs() {{ "$PROGRAM" "$@"; }}\n{script}', PROGRAM=os.path.abspath(binary), WRS_SHARDS="1")
    shell.logged(r"\bready\b.*\bkept\n", 2 * PATIENCE)


def test_the_application_of_the_readme_grows_to_a_cluster_and_then_to_relays(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    nodes = [Machine(stack, binary, tmp_path / f"node-{number}") for number in range(3)]
    relays = [Machine(stack, binary, tmp_path / f"relay-{number}") for number in range(2)]
    first = nodes[0]
    first.run("wrs init")
    [schedule] = examples("schedules.md", "toml", "Define a schedule")
    first.config += "\n" + schedule.replace("0 3 * * *", "* * * * *")
    first.start()
    first.wait_for("wrs health")
    application = Application(stack, first)
    application.chat_and_stop_job(first.url, application.readme_worker.logged(r"stream:ada:\S+")[0]).stop()
    # These tasks wait through all steps, because their workers start last.
    streams = application.add_jobs("node")

    grow_to_a_cluster(nodes)
    streams |= application.add_jobs("cluster")
    steps = Steps(*TO_RELAYS)
    add_engine(stack, steps, nodes)
    share_namespaces(steps, nodes, application)
    start_relays(steps, first, relays)

    streams |= application.add_jobs("relays")
    application.start_workers()
    application.follow_jobs(relays[0].url, streams)
    for language in WORKERS:
        path = f"/channels/jobs:{language}"
        totals = {"added": 9, "succeeded": 6, "failed": 6, "dead": 3}
        eventually(lambda: application.get(path)["totals"] == totals, lambda: application.get(path))  # noqa: B023

    # The README's worker has run since the first node was alone.
    application.backend.publish("jobs:export", {"stream": "stream:ada:export"})
    page = application.chat_and_stop_job(relays[1].url, "stream:ada:export")
    application.backend.publish("room:lobby", "hello from the cluster", user="bob")
    page.logged("bob: hello from the cluster")
    records = ["hello from the browser", "hello from the cluster"]
    eventually(lambda: [event.data for event in application.backend.history("feed:app")] == records, lambda: application.backend.history("feed:app"))
    check_schedule(application)

    with Relay(relays[0].url, application.api_token) as second_client:
        second_client.publish(["user:ada", "user:bob"], "to everyone")
        assert [event.data for event in application.backend.history("user:bob")] == ["to everyone"]
        with pytest.raises(RelayError) as refusal:
            second_client.publish("jobs:export", "a task")
        assert refusal.value.status == 404
