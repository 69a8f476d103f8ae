#!/usr/bin/env python3
"""Compares the outbox with Centrifugo's PostgreSQL consumer and with pg-boss, and prints Markdown tables.

A cell is KIND:ROWS. The default is one of each kind, and a second backlog that is ten times the first:
  backlog  forward rows that one transaction has inserted, from its commit until the table is empty
  stream   insert and forward rows, from 16 transactions at a time with one row each
  jobs     insert jobs in the same way, and complete them with 16 handlers
  latency  the time from sending a COMMIT until a subscriber has the message, behind ROWS other rows

Rows have 200 bytes of JSON, and go to 1,000 channels with a history in memory. Each stack has its own PostgreSQL, which syncs every commit
and shares a core with the server. CPU time counts both, and the VACUUM that the rows cause. For jobs it also counts the client.
The stacks take turns in each round, after one round for warming up. A figure is the median of the rounds, with their range. A ratio compares
with the best peer in the same round. The run fails unless each row has arrived exactly once. Data is stored in TMPDIR, which must be on a disk.
"""

import argparse
import contextlib
import itertools
import json
import os
import re
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from run import HERE, ROOT, Sample, Samples, compare
from stacks import (
    API_TOKEN,
    EXIT_SECONDS_MAX,
    HOST,
    SERVER_CORE,
    Servers,
    Stack,
    free_ports,
    spawn,
    start_wrs,
)

CELLS = "backlog:10000 backlog:100000 stream:4000 jobs:2000 latency:0 latency:5000"
PEERS = {"backlog": ["centrifugo"], "stream": ["centrifugo"], "latency": ["centrifugo"], "jobs": ["pgboss", "pgboss-batch"]}
TITLES = {
    "backlog": "Forward a backlog of {:,} rows",
    "stream": "Insert and forward {:,} rows",
    "jobs": "Insert and complete {:,} jobs",
    "latency": "From a commit to its subscriber, behind {:,} rows",
}
WARM_UP_ROWS_MAX = 2000
HISTORY_MESSAGES = 100
NOBODY = 65534

# The table and trigger of Centrifugo's own tests.
CENTRIFUGO_SCHEMA = """
CREATE TABLE centrifugo_outbox (id bigserial PRIMARY KEY, method text NOT NULL, payload bytea NOT NULL, partition integer NOT NULL);
CREATE FUNCTION notify_centrifugo() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_notify('outbox', NEW.partition::text); RETURN NEW; END $$;
CREATE TRIGGER notify AFTER INSERT ON centrifugo_outbox FOR EACH ROW EXECUTE FUNCTION notify_centrifugo();
"""

queue_numbers = itertools.count()


def postgres_program(name: str) -> str:
    """Debian keeps the server's programs out of PATH."""
    return str(max(Path("/usr/lib/postgresql").glob(f"*/bin/{name}"), default=name))


class Database(Servers):
    def execute(self, sql: str) -> None:
        subprocess.run([postgres_program("psql"), "-Xq", "-v", "ON_ERROR_STOP=1", self.urls[0]], input=sql, text=True, check=True)

    def cpu(self) -> float:
        """Includes the processes that PostgreSQL has forked, also those that have ended."""
        [postmaster] = self.processes
        total = super().cpu()
        for path in Path("/proc").glob("[0-9]*/stat"):
            with contextlib.suppress(OSError):
                pid, fields = int(path.parent.name), path.read_text().rpartition(")")[2].split()
                if pid == postmaster.pid:
                    total += (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")
                elif int(fields[1]) == postmaster.pid:
                    total += time.clock_gettime((~pid << 3) | 2)
        return total


def start_postgres(cleanup: contextlib.ExitStack) -> Database:
    folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="wrs-jobs-")))
    [port], password, as_user = free_ports(1), secrets.token_hex(16), []
    (folder / "password").write_text(password)
    # PostgreSQL refuses to run as root.
    if os.geteuid() == 0:
        shutil.chown(folder, NOBODY)
        as_user = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
    options = ["--username=bench", "--auth=scram-sha-256", "--pwfile=password", "--encoding=UTF8", "--no-locale", "--no-sync"]
    subprocess.run([*as_user, postgres_program("initdb"), *options, "data"], cwd=folder, check=True, stdout=subprocess.DEVNULL)
    # Autovacuum would start at a random moment, so each measurement ends with its own VACUUM instead.
    settings = [f"--listen_addresses={HOST}", f"--port={port}", "--unix_socket_directories=", "--autovacuum=off"]
    with open(folder / "log", "a") as log:
        process = spawn(cleanup, SERVER_CORE, [*as_user, postgres_program("postgres"), "-D", "data", *settings], cwd=folder, stdout=log, stderr=log)
    # SIGKILL would leave the backends and their shared memory behind.
    cleanup.callback(process.wait, EXIT_SECONDS_MAX)
    cleanup.callback(process.send_signal, signal.SIGQUIT)
    database = Database([f"postgres://bench:{password}@{HOST}:{port}/postgres?sslmode=disable"], [process], folder)
    database.wait_until(lambda: "ready to accept connections" in (folder / "log").read_text(), folder / "log")
    return database


def start_centrifugo(cleanup: contextlib.ExitStack, binary: str, database: Database) -> Servers:
    database.execute(CENTRIFUGO_SCHEMA)
    folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="wrs-jobs-")))
    [port] = free_ports(1)
    # Its default is 100 rows per query, which costs more.
    consumer = {"dsn": database.urls[0], "outbox_table_name": "centrifugo_outbox", "partition_notification_channel": "outbox", "partition_select_limit": 1000}
    config = {
        "http_server": {"address": HOST, "port": port},
        "http_api": {"key": API_TOKEN},
        "usage_stats": {"disabled": True},
        "client": {"insecure": True, "ping_interval": "1h"},
        "channel": {"namespaces": [{"name": "rows", "history_size": HISTORY_MESSAGES, "history_ttl": "1h"}]},
        "consumers": [{"enabled": True, "name": "outbox", "type": "postgresql", "postgresql": consumer}],
    }
    (folder / "config.json").write_text(json.dumps(config))
    with open(folder / "log", "a") as log:
        servers = Servers([f"http://{HOST}:{port}"], [spawn(cleanup, SERVER_CORE, [binary], cwd=folder, stdout=log, stderr=log)], folder)
    servers.wait_until(lambda: "serving websocket" in (folder / "log").read_text(), folder / "log")
    return servers


def start_forwarder(cleanup: contextlib.ExitStack, binary: str, database: Database) -> Servers:
    database.execute(subprocess.check_output([binary, "outbox", "schema"], env={}, text=True))
    namespaces = {
        "rows": {"pattern": "pub-sub", "history": {"size": HISTORY_MESSAGES, "ttl": "1h"}},
        # pg-boss keeps its completed jobs too.
        "jobs": {"pattern": "work-queue", "queue": {"keep": "1d"}},
    }
    return start_wrs(cleanup, binary, 1, WRS_OUTBOX=database.urls[0], WRS_NAMESPACES=json.dumps(namespaces))


@dataclass(frozen=True)
class OutboxSample(Sample):
    """`server_cpu` includes `database_cpu`."""

    database_cpu: float


class OutboxStack:
    def __init__(self, cleanup: contextlib.ExitStack, name: str, options: argparse.Namespace) -> None:
        self.name = name
        self._database = database = start_postgres(cleanup)
        if name == "wrs":
            servers = start_forwarder(cleanup, options.server, database)
        elif name == "centrifugo":
            servers = start_centrifugo(cleanup, options.centrifugo, database)
        else:
            servers = Servers([], [], database.folder)
        self._stack = Stack(cleanup, name, ["node", str(HERE / "outbox_client.mjs"), name, database.urls[0]], servers, options.clients)

    def measure(self, kind: str, rows: int) -> OutboxSample:
        queue = f"q{next(queue_numbers)}"
        self._stack.run("prepare", queue, count=rows, isBacklog=kind == "backlog", isQueue=kind == "jobs")
        before = self._database.cpu()
        reply = self._stack.run(kind, queue, count=rows)
        database_cpu, count = self._database.cpu() - before, reply["count"]
        if (arrived := self._stack.run("arrived", queue)["count"]) != count:
            raise SystemExit(f"{self.name}, {kind}: {count} rows were inserted, but {arrived} have arrived.")
        client_cpu = reply["cpu"] if kind == "jobs" else 0
        waits = sorted(reply.get("waits", []))
        return OutboxSample(count / reply["seconds"], (reply["serverCpu"] + database_cpu) / count, client_cpu / count, waits, database_cpu / count)


def run_rounds(stacks: list[OutboxStack], kind: str, rows: int, rounds: int) -> Samples:
    for stack in stacks:
        stack.measure(kind, min(rows, WARM_UP_ROWS_MAX))
    samples: Samples = {stack.name: [] for stack in stacks}
    for first, offset in itertools.product(range(rounds), range(len(stacks))):
        stack = stacks[(first + offset) % len(stacks)]
        samples[stack.name].append(stack.measure(kind, rows))
    return samples


def throughput_columns(samples: Samples, name: str) -> list[str]:
    costs = [(each.database_cpu, each.server_cpu - each.database_cpu, each.client_cpu) for each in samples[name] if isinstance(each, OutboxSample)]
    return [
        *compare(samples, name, lambda sample: 1 / (sample.server_cpu + sample.client_cpu)),
        *compare(samples, name, lambda sample: sample.rate),
        *(f"{median(column) * 1e6:,.1f}" if any(column) else "" for column in zip(*costs, strict=True)),
    ]


def latency_columns(samples: Samples, name: str) -> list[str]:
    load = median(sample.server_cpu * sample.rate for sample in samples[name])
    return [*compare(samples, name, lambda sample: median(sample.waits) * 1000, is_latency=True), f"{load * 100:.1f}"]


def parse_cell(text: str) -> tuple[str, int]:
    match = re.fullmatch(r"(\w+):(\d+)", text)
    if not match or match[1] not in PEERS or not (int(match[2]) or match[1] == "latency"):
        raise argparse.ArgumentTypeError(f"expected a cell such as {CELLS.replace(' ', ' or ')}, but got {text}")
    return match[1], int(match[2])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("cells", nargs="*", type=parse_cell, metavar="CELL", default=[parse_cell(word) for word in CELLS.split()])
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    parser.add_argument("--server", default=str(ROOT / "target/release/wrs"), help="default: target/release/wrs")
    parser.add_argument("--clients", type=Path, default=ROOT / "clients", help="the folder with the packages (default: clients)")
    parser.add_argument("--centrifugo", default="centrifugo", help="its absolute path (default: centrifugo in PATH)")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    throughput = ["Rows per CPU-second", "÷ peer", "Rows per second", "÷ peer", "PostgreSQL, µs", "Server, µs", "Client, µs"]
    tables = [(False, throughput, throughput_columns), (True, ["Median, ms", "÷ peer", "Load, % of a core"], latency_columns)]
    for is_latency, titles, columns in tables:
        if cells := [(kind, rows) for kind, rows in options.cells if (kind == "latency") == is_latency]:
            print(f"\n| Workload | Stack | {' | '.join(titles)} |\n|---|---|{'--:|' * len(titles)}")
        for kind, rows in cells:
            # Each cell has fresh stacks, so that none inherits the tables and histories of another.
            with contextlib.ExitStack() as cleanup:
                samples = run_rounds([OutboxStack(cleanup, name, options) for name in [*PEERS[kind], "wrs"]], kind, rows, options.rounds)
            for name in samples:
                print(f"| {TITLES[kind].format(rows)} | {name} | {' | '.join(columns(samples, name))} |", flush=True)


if __name__ == "__main__":
    main()
