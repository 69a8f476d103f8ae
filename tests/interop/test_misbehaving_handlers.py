"""What a handler cannot do to its worker: one table of misbehaviours and interruptions, for every kind of worker.

worker_trials.py describes the workers and their handler. Select cells with `-k`, as in `-k 'hangs and node'`.
"""

import enum
import re
import signal
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import pytest
from processes import PATIENCE, Process, eventually
from test_docs import Line
from worker_trials import (
    WORKERS,
    Scenario,
    Trial,
    Trials,
    prints,
    run_trials,
    steps,
    takes_steps,
)

# These workers can kill a handler.
ISOLATED = ["processes", "command"]
IN_PROCESS = [kind for kind in WORKERS if kind not in ISOLATED]
# These deliver a cancellation whether or not the handler looks for it.
INTERRUPTING = ["asyncio", "command"]

TIME_LIMIT = 3
STOP_TIMEOUT = 1
SHORT_LEASE = 4
STUCK_WARNING = "still runs 10 seconds after"


class Event(enum.Enum):
    CANCEL = "cancel"
    LOST_LEASE = "lost_lease"
    STOP = "stop"
    TIME_LIMIT = "time_limit"


class Outcome(enum.Enum):
    FINISHED = "The task is acknowledged in spite of the event."
    INTERRUPTED = "The event decides what happens to the task."
    STUCK = "The task keeps its slot, and is not given back."


@dataclass(frozen=True)
class Row:
    data: str
    # The outcome with threads, asyncio, processes, Node.js and a command.
    outcomes: tuple[Outcome, Outcome, Outcome, Outcome, Outcome]
    # Whether the test lets the handler return after the event.
    returns: bool = False


FINISHED, INTERRUPTED, STUCK = Outcome
TABLE = {
    "hangs":         Row("hang",  (STUCK,       STUCK,       INTERRUPTED, STUCK,       INTERRUPTED)),
    "blocks":        Row("block", (FINISHED,    FINISHED,    FINISHED,    FINISHED,    INTERRUPTED), returns=True),
    "returns_late":  Row("hang",  (FINISHED,    INTERRUPTED, FINISHED,    FINISHED,    INTERRUPTED), returns=True),
    "crashes":       Row("crash", (INTERRUPTED, INTERRUPTED, INTERRUPTED, INTERRUPTED, INTERRUPTED)),
    "leaks_context": Row("leak",  (INTERRUPTED, INTERRUPTED, INTERRUPTED, INTERRUPTED, INTERRUPTED)),
}  # fmt: skip


@dataclass(frozen=True)
class Cell:
    """A worker with one slot runs the row's task while the event happens. A healthy task waits behind it."""

    row: Row
    event: Event

    def __call__(self, trial: Trial) -> None:
        trial.use("once")
        [cursor, _] = trial.add(self.row.data, "check")
        worker = self._interrupt(trial, cursor)
        outcome = self.row.outcomes[WORKERS.index(trial.kind)]
        if self.row.returns:
            self._let_return(trial, worker)
        if outcome is STUCK:
            self._is_stuck(trial, worker, cursor)
        elif self.event is Event.STOP:
            self._stops(trial, worker, cursor, outcome)
        else:
            self._continues(trial, worker, cursor, outcome)

    def _interrupt(self, trial: Trial, cursor: str) -> Process:
        match self.event:
            case Event.CANCEL:
                worker = trial.busy_worker(self.row.data)
                trial.call("POST", f"/tasks/{cursor}/cancel")
            case Event.LOST_LEASE:
                line = Line(trial.node.port)
                worker = trial.busy_worker(self.row.data, lease=SHORT_LEASE, port=line.port)
                line.cut()
                trial.reaches(ready=1, dead=1)
                line.is_up.set()
            case Event.STOP:
                worker = trial.busy_worker(self.row.data, stop_timeout=STOP_TIMEOUT)
                worker.process.terminate()
            case Event.TIME_LIMIT:
                worker = trial.busy_worker(self.row.data, time_limit=TIME_LIMIT)
        return worker

    def _let_return(self, trial: Trial, worker: Process) -> None:
        if self.row.data == "hang" and trial.kind in INTERRUPTING:
            prints(worker, "ignored")
        else:
            # Nothing shows that the worker has noticed the event. If it is slower than this, the outcome is the same.
            time.sleep({Event.CANCEL: 2, Event.LOST_LEASE: 0, Event.STOP: STOP_TIMEOUT, Event.TIME_LIMIT: TIME_LIMIT}[self.event] + 1)
        trial.go()

    def _stops(self, trial: Trial, worker: Process, cursor: str, outcome: Outcome) -> None:
        assert worker.process.wait(PATIENCE) == 0, worker.lines
        assert trial.counts() == {"ready": 1 if outcome is FINISHED else 2}, worker.lines
        assert "start check 1" not in steps(worker)
        if outcome is INTERRUPTED:
            assert trial.call("GET", f"/tasks/{cursor}")["attempts"] == 0

    def _continues(self, trial: Trial, worker: Process, cursor: str, outcome: Outcome) -> None:
        prints(worker, "end check")
        assert "clean\n" in worker.lines
        if outcome is FINISHED or self.event is Event.CANCEL:
            trial.reaches()
        else:
            trial.reaches(dead=1)
            [letter] = trial.call("GET", "/dead")
            assert letter["cursor"] == cursor
            if self.event is Event.TIME_LIMIT:
                assert f"exceeded its time limit of {TIME_LIMIT} seconds" in letter["error"]
            else:
                assert letter["reason"] == "expired"
        assert worker.process.poll() is None, worker.lines

    def _is_stuck(self, trial: Trial, worker: Process, cursor: str) -> None:
        if self.event in (Event.STOP, Event.TIME_LIMIT):
            ends_because_it_is_stuck(worker)
            assert trial.counts() == {"ready": 1, "leased": 1}, worker.lines
            return
        # Without limits, the worker only warns, and continues once the handler has returned.
        worker.logged(STUCK_WARNING)
        time.sleep(1)
        assert (worker.process.poll(), steps(worker)) == (None, ["start hang 1"]), worker.lines
        trial.go()
        self._continues(trial, worker, cursor, INTERRUPTED if trial.kind in INTERRUPTING else FINISHED)


def ends_because_it_is_stuck(worker: Process) -> None:
    assert worker.process.wait(PATIENCE) == 1, worker.lines
    prints(worker, "work has raised")
    assert re.search(STUCK_WARNING, "".join(worker.lines)), worker.lines
    assert steps(worker) == ["start hang 1"]


def stays_leased(trial: Trial, worker: Process) -> None:
    """Watches the only task for longer than its lease."""
    time.sleep(SHORT_LEASE + 1)
    assert trial.counts() == {"leased": 1}, worker.lines


CASES = []


def case(*kinds: str) -> Callable[[Scenario], Scenario]:
    """Adds a scenario that does not fit into the table, by default for all kinds of worker."""

    def add(play: Scenario) -> Scenario:
        CASES.extend(pytest.param(play, kind, id=f"{play.__name__}-{kind}") for kind in kinds or WORKERS)
        return play

    return add


@case()
def a_task_that_kills_the_worker_is_the_only_dead_letter(trial: Trial) -> None:
    trial.use("thrice")
    [_, poison, _] = trial.add("wait", "poison", "wait")
    for attempt in (1, 2):
        worker = trial.work(concurrency=3, lease=None)
        # One crash does not serialize the work, so all three run together again.
        eventually(lambda: len(steps(worker)) == 3, lambda: worker.lines)  # noqa: B023
        assert sorted(steps(worker)) == [f"start poison {attempt}", f"start wait {attempt}", f"start wait {attempt}"]
        (trial.folder / "go.poison").touch()
        assert worker.process.wait(PATIENCE) == -signal.SIGKILL
        (trial.folder / "go.poison").unlink()
        trial.reaches(ready=3)
    # A healthy task that runs beside the poison now loses its last attempt.
    worker = trial.work(concurrency=3, lease=None)
    eventually(lambda: steps(worker), lambda: worker.lines)
    time.sleep(1)
    assert len(steps(worker)) == 1, worker.lines
    (trial.folder / "go.poison").touch()
    trial.go()
    assert worker.process.wait(PATIENCE) == -signal.SIGKILL
    trial.work(concurrency=3, lease=None)
    trial.reaches(dead=1)
    assert trial.call("GET", "/dead")[0]["cursor"] == poison


@case(*IN_PROCESS)
def the_time_limit_keeps_counting_after_a_cancel(trial: Trial) -> None:
    [cursor, _] = trial.add("hang", "next")
    worker = trial.busy_worker("hang", time_limit=TIME_LIMIT + 1)
    trial.call("POST", f"/tasks/{cursor}/cancel")
    ends_because_it_is_stuck(worker)
    assert trial.counts() == {"ready": 1}


@case(*IN_PROCESS, "processes")
def the_lease_is_kept_after_the_time_limit_until_the_handler_ends(trial: Trial) -> None:
    trial.use("once")
    trial.add("hang")
    stays_leased(trial, trial.busy_worker("hang", lease=SHORT_LEASE, time_limit=1))


@case(*IN_PROCESS, "processes")
def the_lease_is_kept_after_the_stop_timeout_until_the_handler_ends(trial: Trial) -> None:
    trial.use("once")
    trial.add("hang")
    worker = trial.busy_worker("hang", lease=SHORT_LEASE, stop_timeout=STOP_TIMEOUT)
    worker.process.terminate()
    stays_leased(trial, worker)


@case("threads", "processes")
def a_slow_signal_handler_does_not_delay_extensions(trial: Trial) -> None:
    trial.use("once")
    trial.add("wait")
    worker = trial.busy_worker(lease=SHORT_LEASE, SLOW_SIGNAL_HANDLER="1")
    worker.process.terminate()
    prints(worker, "signal")
    stays_leased(trial, worker)
    trial.go()
    assert (worker.process.wait(PATIENCE), trial.counts()) == (0, {}), worker.lines
    takes_steps(worker, "start wait 1", "end wait")


@case("asyncio", "node")
def a_batch_of_short_blocking_handlers_does_not_delay_extensions(trial: Trial) -> None:
    trial.use("once")
    batch = ["spin"] * 2 * (SHORT_LEASE + 2)
    trial.add("wait", *batch)
    worker = trial.busy_worker(lease=SHORT_LEASE, concurrency=len(batch) + 1)
    trial.reaches(leased=1)
    trial.go()
    trial.reaches()
    # The last line of output may be read after the server has the ack.
    eventually(lambda: len(steps(worker)) >= 2 * (len(batch) + 1), lambda: worker.lines)
    assert sorted(steps(worker)) == sorted(["start wait 1", "end wait", *["start spin 1", "end spin"] * len(batch)])


@case("asyncio")
def anyio_cancels_at_every_await_and_the_task_is_still_given_back(trial: Trial) -> None:
    trial.use("once")
    [cursor, _] = trial.add("wait", "next")
    worker = trial.busy_worker(ANYIO="1")
    worker.process.send_signal(signal.SIGUSR1)
    assert worker.process.wait(PATIENCE) == 0, worker.lines
    takes_steps(worker, "start wait 1", "interrupted wait")
    assert (trial.counts(), trial.call("GET", f"/tasks/{cursor}")["attempts"]) == ({"ready": 2}, 0)


@case(*ISOLATED)
def a_process_that_dies_fails_only_its_own_task(trial: Trial) -> None:
    trial.use("once")
    trial.add("crash", "next")
    trial.go()
    takes_steps(trial.work(), "start crash 1", "start next 1", "end next")
    trial.reaches(dead=1)
    assert "SIGKILL" in trial.call("GET", "/dead")[0]["error"]


@case()
def the_lease_of_the_queue_applies(trial: Trial) -> None:
    trial.use("thrice")
    trial.add("wait")
    trial.busy_worker(lease=None).stop()
    # The queue's lease is 4 seconds. A package's fallback of 30 seconds would have at least 20 left.
    deadline = time.monotonic() + 19
    trial.reaches(ready=1)
    assert time.monotonic() < deadline


# Each cell starts a worker. Without WRS_TEST_NIGHTLY, only the handlers that hang meet every event, and the others a cancel.
CASES += [
    pytest.param(Cell(row, event), kind, id=f"{name}-{event.value}-{kind}", marks=[] if row.data == "hang" or event is Event.CANCEL else [pytest.mark.nightly])
    for name, row in TABLE.items()
    for event in Event
    for kind in WORKERS
]


@pytest.fixture(scope="module")
def trials(request: pytest.FixtureRequest, binary: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Trials]:
    yield from run_trials(request, binary, tmp_path_factory, at_once=20)


@pytest.mark.parametrize(("play", "kind"), CASES)
def test_handler(trials: Trials, play: Scenario, kind: str) -> None:
    trials[play, kind].result(0)
