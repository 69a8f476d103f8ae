#!/usr/bin/env python3
"""Shows how the server's cost of a task changes while its records accumulate, and prints a Markdown table.

Each row adds a tenth of the tasks to one queue with `keep`, and a Node.js worker then stores a result for each. The row has the server's CPU
time for adding, leasing and acknowledging these tasks. The run fails unless each task has run exactly once, each record is
stored or counted as evicted or skipped, and the records stay within their budget. Data is stored in TMPDIR, which must be on a disk.
"""

import argparse
import contextlib
import json
import signal
import sys
import time

from run import CLIENTS, ROOT
from stacks import Servers, Stack, start_wrs

ROWS = 10
BACKLOG_MAX = 100_000
# Large batches keep the run short, and make the storage a larger part of the cost.
ADD_BATCH = 1000
CONCURRENCY = 250
NOTE = "x" * 160
METRICS_SECONDS_MAX = 30
MIB = 1024 * 1024


def add_tasks(servers: Servers, count: int) -> None:
    for start in range(0, count, ADD_BATCH):
        jobs = ({"id": number, "sent": 0, "note": NOTE} for number in range(start, min(start + ADD_BATCH, count)))
        servers.request("POST", "/messages", json.dumps({"messages": [{"channels": ["jobs:records"], "data": job} for job in jobs]}))


def run_tasks(stack: Stack, servers: Servers, count: int) -> None:
    for start in range(0, count, BACKLOG_MAX):
        backlog = min(count - start, BACKLOG_MAX)
        add_tasks(servers, backlog)
        reply = stack.run("work", "records", count=backlog, concurrency=CONCURRENCY, handlerMsMin=0, handlerMsMax=0) | stack.run("left", "records")
        if (reply["runs"], reply["distinct"], reply["left"], reply["hasResult"]) != (backlog, backlog, 0, True):
            raise SystemExit(f"Expected {backlog} tasks with results, but got {reply}.")


def record_metrics(servers: Servers, tasks: int) -> list[float]:
    """Waits until the metrics account for all finished tasks. Returns the records stored, evicted and skipped, their bytes, and their budget."""
    deadline = time.monotonic() + METRICS_SECONDS_MAX
    while True:
        metrics = servers.metrics()
        values = [metrics[f"wrs_task_records{suffix}"] for suffix in ("", "_evicted_total", "_skipped_total", "_bytes", "_limit_bytes")]
        if sum(values[:3]) == tasks:
            return values
        if time.monotonic() > deadline:
            raise SystemExit(f"{tasks} tasks have finished, but the stored, evicted and skipped records are {values[:3]}.")
        time.sleep(0.1)


def print_table(stack: Stack, servers: Servers, tasks_per_row: int) -> None:
    print(f"| Tasks | Server, µs per task | ÷ first row | Records | Evicted | Skipped | Records, MiB | Budget, MiB | Files, MiB |\n|{'--:|' * 9}")
    costs: list[float] = []
    for row in range(1, ROWS + 1):
        before = servers.cpu()
        run_tasks(stack, servers, tasks_per_row)
        costs.append((servers.cpu() - before) / tasks_per_row)
        *counts, used, budget = record_metrics(servers, row * tasks_per_row)
        columns = [f"{row * tasks_per_row:,}", f"{costs[-1] * 1e6:,.1f}", f"{costs[-1] / costs[0]:.2f}"]
        columns += [f"{count:,.0f}" for count in counts] + [f"{size / MIB:,.1f}" for size in (used, budget, servers.file_bytes())]
        print(f"| {' | '.join(columns)} |", flush=True)
        if used > budget:
            raise SystemExit(f"The records exceed their budget by {used - budget:,.0f} bytes.")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tasks", type=int, default=1_000_000, help="default: 1000000")
    parser.add_argument("--max-storage", default="1GiB", help="a quarter of it is the records' budget (default: 1GiB, which a million records exceed)")
    parser.add_argument("--server", default=str(ROOT / "target/release/wrs"), help="default: target/release/wrs")
    options = parser.parse_args()
    if options.tasks < ROWS or options.tasks % ROWS:
        parser.error(f"--tasks must be a positive multiple of {ROWS}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with contextlib.ExitStack() as cleanup:
        servers = start_wrs(cleanup, options.server, 1, WRS_MAX_STORAGE=options.max_storage)
        stack = Stack(cleanup, "wrs-keep", [*CLIENTS["node"], "wrs-keep"], servers, ROOT / "clients")
        # The client creates the queue with `keep` at its first command.
        stack.run("left", "records")
        print_table(stack, servers, options.tasks // ROWS)


if __name__ == "__main__":
    main()
