#!/usr/bin/env python3
"""Compares what a task costs several servers, without a group and in one, and prints a Markdown table.

The servers take turns. Each adds a backlog in batches over HTTP, and then leases and acknowledges it in batches. A result is the median of
the server's CPU time for one task. The tasks go to their groups round-robin. With --schedules, it also measures how long it takes to add
the runs of schedules that are due together. The run fails unless each task is leased once. Data is stored in TMPDIR, which must be on a disk.
"""

import argparse
import contextlib
import json
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import batched, product
from statistics import median

from run import ROOT
from stacks import Servers, start_wrs

TASKS = 20_000
BATCH = 100
NOTE = "x" * 160
# Each kind of task has a queue in the namespace of its name.
NAMESPACES = {
    "plain": {"pattern": "work-queue"},
    "ordered": {"pattern": "work-queue"},
    "unordered": {"pattern": "work-queue", "queue": {"ordered": False, "groupSize": 100_000}},
    "jobs": {"pattern": "work-queue"},
}
PUTS_PER_SECOND_MIN = 300
RUNS_SECONDS_MAX = 50


def task(queue: str, number: int, groups: int) -> dict[str, object]:
    message: dict[str, object] = {"channels": [queue], "data": f"{number} {NOTE}"}
    return message | {"group": f"tenant-{number % groups}"} if groups else message


def work_off(servers: Servers, queue: str) -> list[str]:
    """Returns the data of the tasks."""
    leased: list[str] = []
    acks: list[str] = []
    while got := json.loads(servers.request("POST", f"/channels/{queue}/leases", json.dumps({"limit": BATCH, "acks": acks})))["data"]:
        acks = [each["lease"] for each in got]
        leased += [each["data"] for each in got]
    return leased


def cpu_per_task(servers: Servers, kind: str, groups: int, backlog: int) -> float:
    before, queue = servers.cpu(), f"{kind}:tasks"
    leased: list[str] = []
    for numbers in batched(range(TASKS), backlog, strict=False):
        for batch in batched(numbers, BATCH, strict=False):
            servers.request("POST", "/messages", json.dumps({"messages": [task(queue, number, groups) for number in batch]}))
        leased += work_off(servers, queue)
    if not len(leased) == len(set(leased)) == TASKS:
        raise SystemExit(f"{TASKS} {kind} tasks were added, but {len(leased)} were leased, of which {len(set(leased))} differ.")
    return (servers.cpu() - before) / TASKS


def seconds_for_runs(servers: Servers, count: int) -> tuple[float, float]:
    """Returns the time from the due time to the last run, and the CPU time."""
    due = (time.time() + count / PUTS_PER_SECOND_MIN) // 60 * 60 + 60
    schedule = json.dumps({"queue": "jobs:scheduled", "cron": time.strftime("%M %H * * *", time.gmtime(due)), "timezone": "UTC"})
    servers.request("POST", "/channels/jobs:scheduled/leases", "{}")
    with ThreadPoolExecutor(16) as pool:
        list(pool.map(lambda number: servers.request("PUT", f"/schedules/tenant-{number}", schedule), range(count)))
    if time.time() > due - 1:
        raise SystemExit("The schedules were not stored before their due time. Is the machine idle?")
    time.sleep(due - 0.5 - time.time())
    before = servers.cpu()
    time.sleep(0.5)
    while time.time() < due + RUNS_SECONDS_MAX:
        time.sleep(0.05)
        if json.loads(servers.request("GET", "/channels/jobs:scheduled"))["data"]["ready"] == count:
            return time.time() - due, servers.cpu() - before
    raise SystemExit(f"Not all of {count} runs were added in {RUNS_SECONDS_MAX} seconds.")


def print_row(label: str, results: list[float]) -> None:
    print(f"| {label} | {' | '.join(f'{result:,.1f} ({result / results[0]:.2f})' for result in results)} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("servers", nargs="*", default=[str(ROOT / "target/release/wrs")], help="the ratios are to the first (default: target/release/wrs)")
    parser.add_argument("--groups", type=int, nargs="+", default=[100, TASKS], help=f"default: 100 {TASKS}")
    parser.add_argument("--backlogs", type=int, nargs="+", default=[500, TASKS], help=f"default: 500 {TASKS}")
    parser.add_argument("--rounds", type=int, default=7, help="default: 7")
    parser.add_argument("--schedules", type=int, default=0, help="how many are due together, such as 40000")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with contextlib.ExitStack() as cleanup:
        everyone = [start_wrs(cleanup, binary, 1, WRS_NAMESPACES=json.dumps(NAMESPACES)) for binary in options.servers]
        print(f"| Workload | {' | '.join(options.servers)} |\n|---|{'--:|' * len(everyone)}")
        kinds = [("plain", 0), *((kind, groups) for groups in options.groups for kind in ("ordered", "unordered"))]
        for backlog, (kind, groups) in product(options.backlogs, kinds):
            rounds = [[cpu_per_task(servers, kind, groups, backlog) * 1e6 for servers in everyone] for _ in range(options.rounds)]
            label = f"{groups:,} {kind} groups" if groups else "No groups"
            print_row(f"{label}, backlog of {backlog:,}, µs", [median(costs) for costs in zip(*rounds, strict=True)])
        if options.schedules:
            seconds, cpu = zip(*(seconds_for_runs(servers, options.schedules) for servers in everyone), strict=True)
            print_row(f"{options.schedules:,} schedules, seconds", list(seconds))
            print_row(f"{options.schedules:,} schedules, CPU-seconds", list(cpu))


if __name__ == "__main__":
    main()
