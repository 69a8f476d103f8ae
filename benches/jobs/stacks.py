"""The processes of the benchmark. A stack is one client library with its servers. Servers share one core, and clients another.

A client is started with its library's name and its servers' URLs. It gets one JSON command per line, and replies with one line.
Each command has `do` and `queue`. `cpu` is the client's CPU time in seconds, including its child processes.

    do      fields                                           reply
    add     count, concurrency                               seconds, cpu
    work    count, concurrency, handlerMsMin, handlerMsMax   seconds, cpu, runs (handler calls), distinct (job ids)
    pickup  as for work                                      as for work, and waits (seconds from each add to its handler)
    left                                                     left (unfinished jobs on the server), hasResult

A job's id determines how long its handler waits within that range, so that every library gets the same work.
Only the libraries that keep finished jobs reply with `hasResult`, which says whether the newest one has its handler's result.
"""

import contextlib
import http.client
import json
import os
import secrets
import select
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

HOST = "127.0.0.1"
API_TOKEN = secrets.token_hex(16)
START_SECONDS_MAX = 60
COMMAND_SECONDS_MAX = 900
EXIT_SECONDS_MAX = 10
SERVER_CORE, CLIENT_CORE = min(os.sched_getaffinity(0)), max(os.sched_getaffinity(0))


def spawn(cleanup: contextlib.ExitStack, core: int, command: list[str], **options: Any) -> subprocess.Popen[str]:
    process = subprocess.Popen(["taskset", "-c", str(core), *command], text=True, start_new_session=True, **options)

    def end() -> None:
        if process.stdin:
            with contextlib.suppress(OSError, subprocess.TimeoutExpired):
                process.stdin.close()
                process.wait(EXIT_SECONDS_MAX)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    cleanup.callback(end)
    return process


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as held:
        return [held.enter_context(socket.create_server((HOST, 0))).getsockname()[1] for _ in range(count)]


@dataclass
class Servers:
    urls: list[str]
    processes: list[subprocess.Popen[str]]
    folder: Path

    def file_bytes(self) -> int:
        """The disk space in use. A file that the server deletes meanwhile does not count."""
        total = 0
        for path in self.folder.rglob("*"):
            with contextlib.suppress(FileNotFoundError):
                total += path.stat().st_blocks * 512
        return total

    def request(self, method: str, path: str, body: str | None = None) -> str:
        """Calls the first node of wrs."""
        with contextlib.closing(http.client.HTTPConnection(self.urls[0].removeprefix("http://"), timeout=START_SECONDS_MAX)) as connection:
            connection.request(method, path, body, {"Content-Type": "application/json", "Authorization": f"Bearer {API_TOKEN}"})
            response = connection.getresponse()
            text = response.read().decode()
        if response.status not in (200, 201):
            raise SystemExit(f"{method} {path} has failed with {response.status}: {text[:500]}")
        return text

    def metrics(self) -> dict[str, float]:
        lines = self.request("GET", "/metrics").splitlines()
        return {name: float(value) for name, value in (line.rsplit(" ", 1) for line in lines if line.startswith("wrs_"))}

    def cpu(self) -> float:
        """The CPU time so far, from the clocks that clock_getcpuclockid(3) would return. /proc counts only in steps of 10 ms."""
        return sum(time.clock_gettime((~process.pid << 3) | 2) for process in self.processes)

    def wait_until(self, is_ready: Callable[[], bool], log: Path) -> None:
        deadline = time.monotonic() + START_SECONDS_MAX
        while time.monotonic() < deadline and all(process.poll() is None for process in self.processes):
            with contextlib.suppress(OSError):
                if is_ready():
                    return
            time.sleep(0.05)
        raise SystemExit(f"A server has not started:\n{log.read_text()}")


def start_wrs(cleanup: contextlib.ExitStack, binary: str, nodes: int, **more_settings: str) -> Servers:
    folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="wrs-jobs-")))
    ports = free_ports(2 * nodes)
    apis, links = ports[:nodes], ports[nodes:]
    settings = {
        "PATH": os.environ["PATH"],
        "WRS_AUTH": "true",
        "WRS_AUTH_RESOURCES": "manage",
        "WRS_AUTH_TOKEN": API_TOKEN,
        "WRS_CLUSTER_SECRET": "a-secret-of-this-benchmark",
        "WRS_MAX_STARTUP_DELAY": "0",
        "WRS_NAMESPACES": json.dumps({"jobs": {"pattern": "work-queue"}}),
        "WRS_SEEDS": " ".join(f"{HOST}:{link}" for link in links) if nodes > 1 else "",
        "WRS_SHARDS": "1",
        **more_settings,
    }
    servers = Servers([f"http://{HOST}:{api}" for api in apis], [], folder)
    with open(folder / "log", "a") as log:
        for api, link in zip(apis, links, strict=True):
            own = {"WRS_API_PORT": str(api), "WRS_NODE_PORT": str(link), "WRS_DATA_DIR": str(folder / str(api))}
            servers.processes.append(spawn(cleanup, SERVER_CORE, [binary], env=settings | own, stdout=log, stderr=log))

    def stores_a_task(api: int) -> bool:
        with contextlib.closing(http.client.HTTPConnection(HOST, api, timeout=START_SECONDS_MAX)) as connection:
            connection.request("POST", "/channels/jobs:ready/messages", "ready", {"Authorization": f"Bearer {API_TOKEN}"})
            return connection.getresponse().status == 200

    servers.wait_until(lambda: all(stores_a_task(api) for api in apis), folder / "log")
    return servers


def start_valkey(cleanup: contextlib.ExitStack, binary: str, sync: str) -> Servers:
    folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="wrs-jobs-")))
    [port] = free_ports(1)
    command = [binary, "--bind", HOST, "--port", str(port), "--dir", str(folder), "--save", ""]
    # A rewrite of the log would run in a child process, at a random moment. Leaving it out favours Valkey.
    command += ["--appendonly", "yes", "--appendfsync", sync, "--auto-aof-rewrite-percentage", "0"]
    with open(folder / "log", "a") as log:
        servers = Servers([f"redis://{HOST}:{port}"], [spawn(cleanup, SERVER_CORE, command, stdout=log, stderr=log)], folder)
    servers.wait_until(lambda: "Ready to accept connections" in (folder / "log").read_text(), folder / "log")
    return servers


class Stack:
    def __init__(self, cleanup: contextlib.ExitStack, name: str, command: list[str], servers: Servers, clients: Path) -> None:
        self.name = name
        self._servers = servers
        env = os.environ | {"WRS_API_TOKEN": API_TOKEN, "WRS_CLIENTS": str(clients.resolve())}
        self._client = spawn(cleanup, CLIENT_CORE, [*command, ",".join(servers.urls)], env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def run(self, do: str, queue: str, **fields: int) -> dict[str, Any]:
        """Returns the client's reply, with the servers' CPU time as `serverCpu`."""
        replies = self._client.stdout
        assert replies
        before = self._servers.cpu()
        print(json.dumps({"do": do, "queue": queue, **fields}), file=self._client.stdin, flush=True)
        if not select.select([replies], [], [], COMMAND_SECONDS_MAX)[0] or not (line := replies.readline()):
            raise SystemExit(f"{self.name} has not finished the command {do}.")
        return {"serverCpu": self._servers.cpu() - before, **json.loads(line)}
