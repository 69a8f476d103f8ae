"""Rows from concurrent transactions, through kills and freezes of the forwarding node and a crash of the database.

Each transaction also writes to a table of witnesses, so the database itself says which have committed. The histories and queues must have
exactly their rows, once and in order. With WRS_TEST_NIGHTLY, each ledger has 100,000 rows, and further faults at random moments.
"""

import contextlib
import itertools
import math
import pathlib
import random
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass

import psycopg
import pytest
from outbox_setup import (
    INSERT,
    IS_NIGHTLY,
    PASSWORD,
    Database,
    Deployment,
    Node,
    glommio,
)
from postgres import Postgres, start_pgbouncer
from processes import PATIENCE

ROWS = 100_000 if IS_NIGHTLY else 3600
WRITERS = 16
ROWS_PER_TRANSACTION = 5
# The writers continue for about this long after a fault begins, which covers a takeover.
FAULT_SECONDS = 8
TAKEOVER_SECONDS_MAX = 10
HISTORIES = ["log:1", "log:2", "log:3"]
QUEUES = ["jobs:plain", "jobs:grouped"]
SETUPS = ["node-tls", "cluster-direct", "relays-pgbouncer", *(["cluster-pgbouncer", "glommio-direct"] if IS_NIGHTLY else [])]


@dataclass
class Transaction:
    """`began` and `ended` are ticks of one counter. A transaction that has lost its connection may have ended at any later time."""

    channels: list[str]
    began: float
    ended: float = math.inf


def find_disorder(rows: list[tuple[int, int]], transactions: dict[int, Transaction]) -> str | None:
    """Each row is the number of its transaction, and its position there."""
    last_positions: dict[int, int] = {}
    newest = None
    for number, position in rows:
        if position < last_positions.get(number, -1):
            return f"row {position} of transaction {number} is after its row {last_positions[number]}"
        if newest is not None and transactions[number].ended < transactions[newest].began:
            return f"transaction {number} is after {newest}, which began after its end"
        last_positions[number] = position
        if newest is None or transactions[number].began > transactions[newest].began:
            newest = number
    return None


class Ledger:
    def __init__(self, stack: ExitStack, binary: str, folder: pathlib.Path, setup: str) -> None:
        kind, route = setup.split("-")
        self._db = db = Database(Postgres(stack, tcp=True)).create_tables(binary)
        db.query("CREATE TABLE witnesses (number int PRIMARY KEY)")
        db.prepare_holding()
        url = db.url()
        if route == "tls":
            url = db.url(f"sslmode=verify-full&sslrootcert={db.postgres.ca}")
        elif route == "pgbouncer":
            url = db.url(port=start_pgbouncer(stack, db.postgres, db.role, PASSWORD))
        self._wrs = Deployment(stack, binary, folder, kind.replace("glommio", "node"), WRS_OUTBOX=url)
        self._wrs.forwarder()
        assert set(db.query("SELECT ssl FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE usename = %s", db.role)) == {route == "tls"}
        self._channels = HISTORIES + QUEUES * self._wrs.has_queues
        self._ticks = itertools.count()
        self._transactions: dict[int, Transaction] = {}

    def run(self) -> None:
        faults: list[Callable[[], None]] = [lambda: self._kill(self._after_publish), lambda: self._freeze(self._after_publish)]
        if IS_NIGHTLY:
            faults += [lambda: self._kill(self._at_random), lambda: self._freeze(self._at_random)] * 2
        count = math.ceil(ROWS / (len(faults) + 1) / WRITERS / ROWS_PER_TRANSACTION)
        # This transaction stays open through all faults of the nodes, so its row appears below thousands that were deleted long ago.
        with contextlib.closing(self._db.connect()) as straggler:
            straggler.execute(self._next_row())
            self._write_through(faults, count)
            straggler.commit()
        self._write_through([self._crash_database], count)
        self._db.wait_until_empty(5 * PATIENCE)
        self._compare()

    def _write_through(self, faults: list[Callable[[], None]], count: int) -> None:
        for fault in faults:
            with ThreadPoolExecutor(WRITERS) as pool:
                writers = [pool.submit(self._write, count) for _ in range(WRITERS)]
                fault()
            for writer in writers:
                writer.result()

    def _write(self, count: int) -> None:
        pause = FAULT_SECONDS / count
        while count:
            with contextlib.suppress(psycopg.OperationalError), self._connect() as connection:
                while count:
                    count -= 1
                    self._transact(connection, pause)

    def _connect(self) -> psycopg.Connection[tuple[object, ...]]:
        deadline = time.monotonic() + PATIENCE
        while time.monotonic() < deadline:
            with contextlib.suppress(psycopg.OperationalError):
                return self._db.connect()
            time.sleep(0.1)
        raise AssertionError("the database has not returned")

    def _transact(self, connection: psycopg.Connection[tuple[object, ...]], pause: float) -> None:
        number = next(self._ticks)
        self._transactions[number] = transaction = Transaction(random.choices(self._channels, k=ROWS_PER_TRANSACTION), began=number)
        connection.execute("INSERT INTO witnesses VALUES (%s)", [number])
        for position, channel in enumerate(transaction.channels):
            options = f'{{"group":"{random.randrange(4)}"}}' if channel == "jobs:grouped" else "{}"
            connection.execute(INSERT, (channel, f"{number} {position}", options))
        # Transactions therefore commit in another order than that of their rows' numbers.
        time.sleep(random.uniform(0, pause))
        if random.random() < 0.1:
            connection.rollback()
        else:
            connection.commit()
        transaction.ended = next(self._ticks)
        time.sleep(random.uniform(0, pause))

    @contextlib.contextmanager
    def _after_publish(self) -> Iterator[Node]:
        """The moment at which the forwarder has published rows, and has not deleted them."""
        with self._db.hold_deletes():
            node = self._wrs.forwarder()
            # On a busy machine, the writers may have finished.
            self._db.query(self._next_row())
            self._db.wait_for_held_delete()
            yield node

    @contextlib.contextmanager
    def _at_random(self) -> Iterator[Node]:
        node = self._wrs.forwarder()
        time.sleep(random.uniform(0.5, 1.5))
        yield node

    def _next_row(self) -> str:
        """The statement for a transaction of one row, which returns its `id`."""
        number = next(self._ticks)
        self._transactions[number] = Transaction(HISTORIES[:1], began=number)
        witness = f"INSERT INTO witnesses VALUES ({number})"
        return f"WITH witness AS ({witness}) INSERT INTO wrs_outbox (channel, data) VALUES ('{HISTORIES[0]}', '{number} 0') RETURNING id"

    def _wait_for_progress(self) -> None:
        [row] = self._db.query(self._next_row())
        self._db.wait_for(f"SELECT id FROM wrs_outbox WHERE id = {row}", [], 5 * PATIENCE)

    def _wait_for_takeover(self) -> None:
        # The time of a takeover depends on the machine, but the length of the lease does not.
        assert self._db.query(f"SELECT expires < clock_timestamp() + interval '{TAKEOVER_SECONDS_MAX - 2} s' FROM wrs_outbox_lease") == [True]
        if len(self._wrs.nodes) > 1:
            self._wait_for_progress()
        else:
            self._db.wait_for("SELECT expires < clock_timestamp() FROM wrs_outbox_lease", [True])

    def _kill(self, moment: Callable[[], contextlib.AbstractContextManager[Node]]) -> None:
        with moment() as node:
            node.server.stop()
        self._wait_for_takeover()
        node.start()
        node.wait_until_ready()
        self._wait_for_progress()

    def _freeze(self, moment: Callable[[], contextlib.AbstractContextManager[Node]]) -> None:
        with moment() as node:
            node.server.process.send_signal(signal.SIGSTOP)
        self._wait_for_takeover()
        node.server.process.send_signal(signal.SIGCONT)
        node.wait_until_ready()
        self._wait_for_progress()

    def _crash_database(self) -> None:
        with self._after_publish():
            self._db.postgres.crash()
        self._db.postgres.start()
        self._wait_for_progress()

    def _compare(self) -> None:
        committed = self._db.query("SELECT number FROM witnesses")
        assert 0.75 * ROWS / ROWS_PER_TRANSACTION < len(committed) < 0.97 * len(self._transactions)
        for channel in self._channels:
            rows = [(int(number), int(position)) for number, position in map(str.split, self._wrs.nodes[0].stored(channel))]
            expected = {(number, at) for number in committed for at, each in enumerate(self._transactions[number].channels) if each == channel}
            assert not (lost := expected - set(rows)), f"{channel} has lost {sorted(lost)[:10]}"
            assert not (invented := set(rows) - expected), f"{channel} has invented {sorted(invented)[:10]}"
            assert len(rows) == len(expected), f"{channel} has repeated {Counter(rows).most_common(10)}"
            assert not (disorder := find_disorder(rows, self._transactions)), f"in {channel}, {disorder}"
        for node in self._wrs.nodes:
            assert not node.events("panicked") and not node.events(PASSWORD)
            node.wait_for_metrics(connected=1, backlog_rows=0)


@pytest.fixture(scope="module")
def ledgers(request: pytest.FixtureRequest, binary: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Future[None]]]:
    """Runs the selected setups. Short ledgers run at the same time, because they mostly wait for leases to expire."""

    def run(setup: str, folder: pathlib.Path) -> None:
        with ExitStack() as stack:
            Ledger(stack, glommio() if "glommio" in setup else binary, folder, setup).run()

    selected = [setup for setup in SETUPS if any(item.name.endswith(f"[{setup}]") for item in request.session.items)]
    with ThreadPoolExecutor(1 if IS_NIGHTLY else len(SETUPS)) as pool:
        yield {setup: pool.submit(run, setup, tmp_path_factory.mktemp(setup)) for setup in selected}


@pytest.mark.parametrize("setup", SETUPS)
def test_no_row_is_lost_invented_repeated_or_out_of_order(ledgers: dict[str, Future[None]], setup: str) -> None:
    ledgers[setup].result()


def test_the_ledger_finds_a_wrong_order() -> None:
    transactions = {0: Transaction([], 0, 2), 1: Transaction([], 1, 4), 3: Transaction([], 3, 5)}
    assert not find_disorder([(1, 0), (0, 0), (3, 0), (1, 1)], transactions)
    assert find_disorder([(0, 1), (1, 0), (0, 0)], transactions)
    assert find_disorder([(3, 0), (1, 0), (0, 0)], transactions)
