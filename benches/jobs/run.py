#!/usr/bin/env python3
"""Compares the packages with BullMQ, or with Celery and Dramatiq, and prints a Markdown table.

A cell is KIND:CONCURRENCY:JOBS[:HANDLER_MS], where KIND is add, work or pickup, and HANDLER_MS can be a range such as 0-100. These are lists of cells:
  main    work 1, 16 and 100 at a time, add with 1, 16 and 64 callers, and pickup (the default)
  large   work on a backlog of 100,000 jobs
  slow    handlers that wait for 50 ms
  uneven  handlers that wait for 0 to 100 ms, so that jobs do not end together

With `--libraries bullmq-keep,wrs-keep`, both keep every finished job with its result. Otherwise no stack does.

The stacks take turns in each round, after one round for warming up. CPU time counts the servers and the client. A figure is the median of
the rounds, with their range. A ratio compares with the best peer in the same round. The run fails unless each job has run exactly once.
Data is stored in TMPDIR, which must be on a disk.
"""

import argparse
import contextlib
import itertools
import os
import re
import signal
import sys
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import median

from stacks import Stack, start_valkey, start_wrs

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
LISTS = {
    "main": "work:1:1000 work:16:4000 work:100:4000 add:1:1000 add:16:4000 add:64:4000 pickup:1:100",
    "large": "work:100:100000",
    "slow": "work:100:2000:50",
    "uneven": "work:16:1000:0-100",
}
CLIENTS = {"node": ["node", str(HERE / "client.mjs")], "python": [os.environ.get("PYTHON", sys.executable), str(HERE / "client.py")]}
LIBRARIES = {"node": "bullmq,wrs", "python": "celery,dramatiq,wrs,wrs-async"}
# These run only on request. wrs-processes starts a fresh interpreter for each slot.
OPTIONAL_LIBRARIES = {"node": ["bullmq-keep", "wrs-keep"], "python": ["wrs-processes"]}
FILL_CONCURRENCY = 64
WARM_UP_JOBS_MAX = 4000

queue_numbers = itertools.count()


@dataclass(frozen=True)
class Cell:
    kind: str
    concurrency: int
    jobs: int
    handler_ms_min: int
    handler_ms_max: int

    def __str__(self) -> str:
        start = f"{self.handler_ms_min} to " if self.handler_ms_min < self.handler_ms_max else ""
        handlers = f" of {start}{self.handler_ms_max} ms" if self.handler_ms_max else ""
        return f"{self.kind.capitalize()}, {self.concurrency} at a time, {self.jobs:,} jobs{handlers}"


@dataclass(frozen=True)
class Sample:
    """One round of one stack. CPU times are seconds per job, and `waits` is sorted."""

    rate: float
    server_cpu: float
    client_cpu: float
    waits: list[float]


Samples = dict[str, list[Sample]]


def parse_cells(text: str) -> list[Cell]:
    cells = []
    for word in LISTS.get(text, text).split():
        match = re.fullmatch(r"(add|work|pickup):([1-9]\d*):([1-9]\d*)(?::(\d+)(?:-(\d+))?)?", word)
        if not match or (match[4] and match[1] != "work") or (match[5] and int(match[5]) < int(match[4])):
            raise argparse.ArgumentTypeError(f"expected a cell such as work:16:4000, or one of {', '.join(LISTS)}, but got {word}")
        cells.append(Cell(match[1], int(match[2]), int(match[3]), int(match[4] or 0), int(match[5] or match[4] or 0)))
    return cells


def is_peer(name: str) -> bool:
    return not name.startswith("wrs")


def measure(stack: Stack, cell: Cell) -> Sample:
    queue = f"q{next(queue_numbers)}"
    # The first add also keeps the creation of the queue out of the measurement.
    filled = {"work": cell.jobs, "add": 1, "pickup": 0}[cell.kind]
    if filled:
        stack.run("add", queue, count=filled, concurrency=min(filled, FILL_CONCURRENCY))
    reply = stack.run(cell.kind, queue, count=cell.jobs, concurrency=cell.concurrency, handlerMsMin=cell.handler_ms_min, handlerMsMax=cell.handler_ms_max)
    reply = stack.run("left", queue) | reply
    wanted = {"left": filled + cell.jobs} if cell.kind == "add" else {"left": 0, "runs": cell.jobs, "distinct": cell.jobs}
    if "hasResult" in reply:
        wanted["hasResult"] = cell.kind != "add"
    if (found := {name: reply[name] for name in wanted}) != wanted:
        raise SystemExit(f"{stack.name}, {cell}: expected {wanted}, but got {found}.")
    return Sample(cell.jobs / reply["seconds"], reply["serverCpu"] / cell.jobs, reply["cpu"] / cell.jobs, sorted(reply.get("waits", [])))


def run_rounds(stacks: list[Stack], cell: Cell, rounds: int) -> Samples:
    for stack in stacks:
        measure(stack, replace(cell, jobs=min(cell.jobs, WARM_UP_JOBS_MAX)))
    samples: Samples = {stack.name: [] for stack in stacks}
    for first, offset in itertools.product(range(rounds), range(len(stacks))):
        stack = stacks[(first + offset) % len(stacks)]
        samples[stack.name].append(measure(stack, cell))
    return samples


def with_range(values: list[float], digits: int) -> str:
    return f"{median(values):,.{digits}f} ({min(values):,.{digits}f} to {max(values):,.{digits}f})"


def compare(samples: Samples, name: str, figure: Callable[[Sample], float], *, is_latency: bool = False) -> list[str]:
    """Two columns: a figure of the stack `name`, and its ratio to that of the best peer."""
    values = {each: [figure(sample) for sample in rounds] for each, rounds in samples.items()}
    peers = sorted((values[each] for each in values if is_peer(each)), key=median, reverse=not is_latency)
    ratios = [own / best for own, best in zip(values[name], peers[0], strict=True)] if peers and not is_peer(name) else []
    return [with_range(values[name], 2 if is_latency else 0), with_range(ratios, 2) if ratios else ""]


def throughput_columns(samples: Samples, name: str) -> list[str]:
    return [
        *compare(samples, name, lambda sample: 1 / (sample.server_cpu + sample.client_cpu)),
        *compare(samples, name, lambda sample: sample.rate),
        f"{median(sample.server_cpu for sample in samples[name]) * 1e6:,.0f}",
        f"{median(sample.client_cpu for sample in samples[name]) * 1e6:,.0f}",
    ]


def latency_columns(samples: Samples, name: str) -> list[str]:
    return [
        *compare(samples, name, lambda sample: median(sample.waits) * 1000, is_latency=True),
        *compare(samples, name, lambda sample: sample.waits[(len(sample.waits) - 1) * 99 // 100] * 1000, is_latency=True),
    ]


def print_table(stacks: list[Stack], cells: list[Cell], rounds: int, titles: list[str], columns: Callable[[Samples, str], list[str]]) -> None:
    if cells:
        print(f"\n| Workload | Stack | {' | '.join(titles)} |\n|---|---|{'--:|' * len(titles)}")
    for cell in cells:
        samples = run_rounds(stacks, cell, rounds)
        for name in samples:
            print(f"| {cell} | {name} | {' | '.join(columns(samples, name))} |", flush=True)


def start_stacks(cleanup: contextlib.ExitStack, options: argparse.Namespace) -> list[Stack]:
    stacks = []
    for library in (options.libraries or LIBRARIES[options.language]).split(","):
        command = [*CLIENTS[options.language], library]
        if is_peer(library):
            stacks.append(Stack(cleanup, library, command, start_valkey(cleanup, options.valkey, options.sync), options.clients))
            continue
        name = f"{library}, {options.nodes} nodes" if options.nodes > 1 else library
        if options.before:
            server, clients = options.before
            stacks.append(Stack(cleanup, f"{name}, before", command, start_wrs(cleanup, server, options.nodes), Path(clients)))
        stacks.append(Stack(cleanup, name, command, start_wrs(cleanup, options.server, options.nodes), options.clients))
    return stacks


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cells", nargs="*", type=parse_cells, metavar="CELL", default=[parse_cells("main")])
    parser.add_argument("--language", choices=list(CLIENTS), default="node", help="default: node. PYTHON names the interpreter for python.")
    parser.add_argument("--libraries", help=f"a part of {' or of '.join(LIBRARIES.values())}. Python also has wrs-processes.")
    parser.add_argument("--rounds", type=int, default=5, help="default: 5")
    parser.add_argument("--nodes", type=int, default=1, help="the nodes of wrs, which share one core. Valkey never has replicas.")
    parser.add_argument("--server", default=str(ROOT / "target/release/wrs"), help="default: target/release/wrs")
    parser.add_argument("--clients", type=Path, default=ROOT / "clients", help="the folder with both packages (default: clients)")
    parser.add_argument("--before", nargs=2, metavar=("SERVER", "CLIENTS"), help="also measure this server with these packages")
    parser.add_argument("--valkey", default="valkey-server", help="default: valkey-server")
    parser.add_argument("--sync", choices=["always", "everysec"], default="always", help="when Valkey syncs (default: always, like wrs)")
    options = parser.parse_args()
    if min(options.rounds, options.nodes) < 1:
        parser.error("--rounds and --nodes must be at least 1")
    known = [*LIBRARIES[options.language].split(","), *OPTIONAL_LIBRARIES[options.language]]
    if options.libraries and not set(options.libraries.split(",")) <= set(known):
        parser.error(f"--libraries must be a part of {','.join(known)}")
    cells = list(itertools.chain(*options.cells))
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with contextlib.ExitStack() as cleanup:
        stacks = start_stacks(cleanup, options)
        titles = ["Jobs per CPU-second", "÷ peer", "Jobs per second", "÷ peer", "Server, µs", "Client, µs"]
        print_table(stacks, [cell for cell in cells if cell.kind != "pickup"], options.rounds, titles, throughput_columns)
        titles = ["Median, ms", "÷ peer", "99th percentile, ms", "÷ peer"]
        print_table(stacks, [cell for cell in cells if cell.kind == "pickup"], options.rounds, titles, latency_columns)


if __name__ == "__main__":
    main()
