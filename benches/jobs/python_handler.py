"""The handler of every Python worker. It reports to client.py through files in $BENCH_FOLDER, at the cost of one write per job."""

import asyncio
import functools
import os
import pathlib
import struct
import time
from typing import Any

Job = dict[str, Any]

RUN = struct.Struct("qdd")
"""A job's id, the time from its add to the start of its handler, and the end of that handler."""
POLL_SECONDS = 0.01
# The fractions of its multiples are spread evenly, and never repeat.
GOLDEN_RATIO = (1 + 5**0.5) / 2


class Handler:
    """The first calls wait for the file `go`, so that the measurement starts when all processes and threads have started."""

    def __init__(self) -> None:
        self._folder = pathlib.Path(os.environ["BENCH_FOLDER"])
        self._ms_min, self._ms_max = map(int, os.environ["BENCH_HANDLER_MS"].split())
        self._runs = os.open(self._folder / "runs", os.O_WRONLY | os.O_APPEND)
        self._may_run = False

    def run(self, job: Job) -> None:
        while self._must_wait(job):
            time.sleep(POLL_SECONDS)
        started_at = time.monotonic()
        if self._ms_max:
            time.sleep(self._seconds(job))
        self._record(job, started_at)

    async def run_async(self, job: Job) -> None:
        while self._must_wait(job):
            await asyncio.sleep(POLL_SECONDS)
        started_at = time.monotonic()
        if self._ms_max:
            await asyncio.sleep(self._seconds(job))
        self._record(job, started_at)

    def _seconds(self, job: Job) -> float:
        return float(self._ms_min + (self._ms_max - self._ms_min) * (job["id"] * GOLDEN_RATIO % 1)) / 1000

    def _must_wait(self, job: Job) -> bool:
        if self._may_run or (self._folder / "go").exists():
            self._may_run = True
            return False
        (self._folder / f"waiting{job['id']}").touch()
        return True

    def _record(self, job: Job, started_at: float) -> None:
        os.write(self._runs, RUN.pack(job["id"], started_at - job["sent"], time.monotonic()))


handler = functools.cache(Handler)
