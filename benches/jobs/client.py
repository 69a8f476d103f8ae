"""Runs the commands of run.py with a Python library. Usage: client.py wrs|wrs-async|wrs-processes|celery|dramatiq URLS

Every worker is a program of its own. Its CPU time covers all of its processes, from when each slot has its first job until the last ack.
"""

import asyncio
import contextlib
import importlib
import json
import os
import pathlib
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from python_handler import POLL_SECONDS, RUN, Job

HERE = pathlib.Path(__file__).resolve().parent
WAIT_SECONDS_MAX = 600
PICKUP_INTERVAL_SECONDS = 0.01

Fields = dict[str, Any]


def job(number: int, sent: float = 0) -> Job:
    return {"id": number, "sent": sent, "note": "x" * 160}


def process_tree(root: int) -> list[int]:
    parents = {}
    for stat in pathlib.Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            parents[int(stat.parent.name)] = int(stat.read_text().rpartition(")")[2].split()[1])

    def descend(pid: int) -> list[int]:
        return [pid, *(each for child, parent in parents.items() if parent == pid for each in descend(child))]

    return descend(root)


def cpu_seconds(root: int) -> float:
    """Reads the clocks of clock_getcpuclockid(3), which are finer than /proc and include threads that have ended."""
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in process_tree(root))


class Worker:
    def __init__(self, arguments: list[str], command: Fields, folder: pathlib.Path) -> None:
        self._folder = folder
        (folder / "runs").touch()
        settings = {"BENCH_FOLDER": str(folder), "BENCH_QUEUE": command["queue"], "BENCH_HANDLER_MS": "{handlerMsMin} {handlerMsMax}".format(**command)}
        with (folder / "log").open("w") as log:
            self._process = subprocess.Popen([sys.executable, *arguments], cwd=HERE, env=os.environ | settings, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def wait_until(self, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while not condition():
            if self._process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"The worker has not finished its jobs: {(self._folder / 'log').read_text()}")
            time.sleep(POLL_SECONDS)

    def wait_for_slots(self, count: int) -> None:
        self.wait_until(lambda: len(list(self._folder.glob("waiting*"))) >= count)

    def wait_for_runs(self, count: int) -> None:
        self.wait_until(lambda: (self._folder / "runs").stat().st_size >= count * RUN.size)

    def go(self) -> None:
        (self._folder / "go").touch()

    def cpu(self) -> float:
        return cpu_seconds(self._process.pid)

    def runs(self) -> list[tuple[Any, ...]]:
        return list(RUN.iter_unpack((self._folder / "runs").read_bytes()))

    def close(self) -> None:
        """A graceful stop would take seconds, and all jobs are acknowledged by now."""
        if self._process.poll() is None:
            for pid in process_tree(self._process.pid):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
        self._process.wait()


class Commands:
    def __init__(self, name: str) -> None:
        self._is_async = name == "wrs-async"
        self._library = importlib.import_module(f"python_{name.partition('-')[0]}")

    def left(self, command: Fields) -> Fields:
        return {"left": self._library.left(command["queue"])}

    def add(self, command: Fields) -> Fields:
        queue, callers = command["queue"], command["concurrency"]
        numbers = iter(range(command["count"]))

        def call(_caller: int) -> None:
            for number in numbers:
                self._library.add(queue, job(number))

        async def call_async() -> None:
            for number in numbers:
                await self._library.add_async(queue, job(number))

        async def gather() -> None:
            await asyncio.gather(*(call_async() for _ in range(callers)))

        # This declares the queue before the measurement.
        self._library.left(queue)
        start, cpu = time.monotonic(), time.process_time()
        if self._is_async:
            asyncio.run(gather())
        else:
            with ThreadPoolExecutor(callers) as threads:
                list(threads.map(call, range(callers)))
        return {"seconds": time.monotonic() - start, "cpu": time.process_time() - cpu}

    def work(self, command: Fields) -> Fields:
        with self._worker(command) as worker:
            worker.wait_for_slots(min(command["concurrency"], command["count"]))
            result = self._measure(worker, command, worker.go)
        del result["waits"]
        return result

    def pickup(self, command: Fields) -> Fields:
        def add_slowly() -> None:
            for number in range(command["count"]):
                time.sleep(PICKUP_INTERVAL_SECONDS)
                self._library.add(command["queue"], job(number, time.monotonic()))

        with self._worker(command) as worker:
            for number in range(command["concurrency"]):
                self._library.add(command["queue"], job(number))
            worker.wait_for_slots(command["concurrency"])
            worker.go()
            worker.wait_for_runs(command["concurrency"])
            return self._measure(worker, command, add_slowly)

    @contextlib.contextmanager
    def _worker(self, command: Fields) -> Iterator[Worker]:
        arguments = self._library.worker_arguments(command["queue"], command["concurrency"])
        with tempfile.TemporaryDirectory() as folder, contextlib.closing(Worker(arguments, command, pathlib.Path(folder))) as worker:
            yield worker

    def _measure(self, worker: Worker, command: Fields, supply: Callable[[], None]) -> Fields:
        earlier = len(worker.runs())
        cpu, start = worker.cpu() + time.process_time(), time.monotonic()
        supply()
        own_cpu = time.process_time()
        worker.wait_for_runs(earlier + command["count"])
        worker.wait_until(lambda: self._library.left(command["queue"]) == 0)
        cpu = worker.cpu() + own_cpu - cpu
        ids, waits, ends = zip(*worker.runs()[earlier:], strict=True)
        return {"seconds": max(ends) - start, "cpu": cpu, "runs": len(ids), "distinct": len(set(ids)), "waits": waits}


def main() -> None:
    name, urls = sys.argv[1:]
    package = str(pathlib.Path(os.environ["WRS_CLIENTS"]).resolve() / "python")
    sys.path.insert(0, package)
    os.environ.update(BENCH_LIBRARY=name, BENCH_URLS=urls, PYTHONPATH=package)
    commands = Commands(name)
    for line in sys.stdin:
        command = json.loads(line)
        print(json.dumps(getattr(commands, command["do"])(command)), flush=True)


if __name__ == "__main__":
    main()
