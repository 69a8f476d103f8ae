"""Handlers in child processes. process_worker.py has the handler."""

import json
import os
import pathlib
import re
import signal
import subprocess
import sys
import time

import pytest
from support import PACKAGE, PATIENCE, Process, script, tasks, unique, until


class Trial:
    def __init__(self, wrs, stack, folder):
        self._wrs, self._stack, self._folder = wrs, stack, folder
        self.queue = unique("once")

    def add(self, *data):
        return [self._wrs.relay.publish(self.queue, each).cursor for each in data]

    def work(self, grace=PATIENCE, start="normal", **options):
        settings = {
            "URL": self._wrs.url,
            "TOKEN": self._wrs.api_token,
            "FOLDER": str(self._folder),
            "GRACE": str(grace),
            "START": start,
        }
        command = [
            sys.executable,
            "-B",
            PACKAGE / "tests/process_worker.py",
            self.queue,
            json.dumps({"processes": 1, "lease": 3600} | options),
        ]
        return Process(self._stack, command, settings | {"PYTHONPATH": str(PACKAGE)})

    def signal(self, name):
        (self._folder / name).touch()

    def tasks(self):
        return tasks(self._wrs, self.queue)

    def listed(self, state):
        return self._wrs.relay.request("GET", f"/channels/{self.queue}/tasks?state={state}")["data"]


@pytest.fixture
def trial(wrs, stack, tmp_path):
    return Trial(wrs, stack, tmp_path)


def starts(worker):
    """The process of each task that has started."""
    return [int(pid) for pid in re.findall(r"^start \w+ (\d+)", "".join(worker.lines), re.MULTILINE)]


def alive(*pids):
    """A zombie has ended, whenever its new parent collects it."""
    if pathlib.Path("/proc/self").exists():
        return [pid for pid in pids if state_of(pid) not in "ZX"]
    return [
        pid for pid in pids if subprocess.run(["ps", "-p", str(pid)], capture_output=True, check=False).returncode == 0
    ]


def state_of(pid):
    try:
        return pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except OSError:
        return "X"


def test_each_child_runs_one_task_and_the_parent_extends_the_lease_of_one_that_holds_the_gil(trial):
    trial.add("hold", "wait", "wait")
    worker = trial.work(processes=2)
    worker.logged("holding")
    until(lambda: len(set(starts(worker)) - {worker.process.pid}), 2)
    deadline = trial.listed("leased")[0]["deadline"]
    until(lambda: trial.listed("leased")[0]["deadline"] > deadline, True)
    assert trial.tasks() == [("ready", 0), ("leased", 1), ("leased", 1)]


def test_a_child_that_dies_fails_only_its_own_task_at_once(trial):
    trial.add("wait", "kill", "exit", "next")
    worker = trial.work(processes=2)
    descendant = worker.logged(r"descendant (\d+)")[1]
    trial.signal("kill")
    worker.logged("end next")
    errors = [task["error"] for task in trial.listed("dead")]
    assert errors == ["The handler's process was killed by SIGKILL", "The handler's process exited with status 3"]
    until(lambda: alive(descendant), [])
    trial.signal("go")
    until(trial.tasks, [("dead", 1)] * 2)


def test_a_child_that_dies_while_it_is_idle_costs_no_attempt(trial):
    trial.add("first")
    worker = trial.work()
    until(trial.tasks, [])
    until(lambda: len(starts(worker)), 1)
    os.kill(starts(worker)[0], signal.SIGKILL)
    until(lambda: alive(*starts(worker)), [])
    trial.add("second")
    worker.logged("end second")
    until(trial.tasks, [])


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_a_child_that_dies_before_its_task_arrives_costs_no_attempt(trial):
    trial.add("first")
    worker = trial.work()
    child = int(worker.logged(r"start first (\d+)")[1])
    until(trial.tasks, [])
    # Like a killed process that still frees its memory, a stopped one looks alive and reads nothing.
    os.kill(child, signal.SIGSTOP)
    until(lambda: state_of(child), "T")
    trial.add("second")
    until(trial.tasks, [("leased", 1)])
    time.sleep(0.2)
    os.kill(child, signal.SIGKILL)
    worker.logged("end second")
    until(trial.tasks, [])


def test_a_task_that_kills_its_child_on_arrival_uses_an_attempt(trial):
    trial.add("large")
    trial.work(start="no memory")
    until(trial.tasks, [("dead", 1)])


@pytest.mark.parametrize(
    ("start", "wanted"), [("exit", "exited with status 7"), ("no handler", "AttributeError.*handle_elsewhere")]
)
def test_a_child_that_cannot_start_ends_the_worker_and_uses_no_attempt(trial, start, wanted):
    trial.add("one")
    worker = trial.work(start=start)
    assert (worker.ended(), trial.tasks()) == (1, [("ready", 0)])
    worker.logged(f"(?s)cannot start.*{wanted}")


def test_a_handler_that_cannot_be_imported_is_refused(wrs):
    with pytest.raises(TypeError, match="importable"):
        wrs.relay.work("jobs:none", lambda _: None, processes=1)


def test_a_child_that_ignores_its_cancellation_is_killed_with_its_descendants_and_replaced(wrs, trial):
    [cursor, _] = trial.add("hold grouped detached", "next")
    worker = trial.work(grace=0.2)
    pids = worker.logged(r"holding (.*)")[1].split()
    assert len(alive(*pids)) == 3
    wrs.relay.cancel(trial.queue, cursor)
    worker.logged("end next")
    until(lambda: alive(*pids), [])


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_children_survive_a_signal_to_all_processes_and_the_parent_stops_them(trial, number):
    trial.add("wait", "next")
    worker = trial.work(start="slow")
    os.kill(int(worker.logged(r"starting (\d+)")[1]), number)
    child = int(worker.logged(r"(?s)while it started.*starting (\d+)")[1])
    trial.signal("start")
    worker.logged("start wait")
    for pid in (child, worker.process.pid):
        os.kill(pid, number)
    deadline = trial.listed("leased")[0]["deadline"]
    until(lambda: trial.listed("leased")[0]["deadline"] > deadline, True)
    os.kill(child, number)
    trial.signal("go")
    assert (worker.ended(), trial.tasks(), starts(worker), alive(child)) == (0, [("ready", 0)], [child], []), (
        worker.lines
    )


def test_a_stop_does_not_wait_for_a_child_that_is_still_starting(trial):
    worker = trial.work(start="slow")
    child = worker.logged(r"starting (\d+)")[1]
    worker.process.terminate()
    assert (worker.ended(), alive(child)) == (0, [])


def test_the_processes_that_a_handler_starts_can_be_terminated(trial):
    trial.add("terminate")
    trial.work().logged(f"terminated -{signal.SIGTERM:d} -{signal.SIGTERM:d}")


def test_a_program_that_is_started_at_import_can_be_terminated_and_ends_with_its_child(trial):
    trial.add("exit", "converter")
    worker = trial.work(start="converter")
    worker.logged(f"converter -{signal.SIGTERM:d}")
    until(lambda: alive(worker.logged(r"imported (\d+)")[1]), [])


def test_gevent_is_refused(wrs, stack):
    program = script(
        stack,
        wrs,
        "from gevent import monkey; monkey.patch_all(ssl=False); Relay(URL, API).work('jobs:none', print, processes=1)",
    )
    assert program.ended() == 1
    program.logged("ValueError: processes does not work with gevent")


@pytest.mark.skipif(
    sys.platform != "linux", reason="Elsewhere, the child needs the GIL to notice the end of its parent."
)
def test_no_child_outlives_a_killed_parent_even_if_it_holds_the_gil(trial):
    trial.add("hold grouped")
    worker = trial.work()
    pids = worker.logged(r"holding (.*)")[1].split()
    worker.process.kill()
    until(lambda: alive(*pids), [])


def test_a_child_is_replaced_after_its_number_of_tasks(trial):
    trial.add(*"abcde")
    worker = trial.work(max_tasks_per_process=2)
    worker.logged("end e")
    pids = starts(worker)
    assert ([pids.index(pid) for pid in pids], alive(*pids[:4])) == ([0, 0, 2, 2, 4], [])


def test_exceptions_work_as_in_a_thread(trial):
    trial.add("raise", "nack", "release", "last")
    worker = trial.work()
    worker.logged("end last")
    until(trial.tasks, [("delayed", 0), ("dead", 1), ("dead", 1)])
    raised, nacked = trial.listed("dead")
    assert (raised["error"], nacked["error"], len(set(starts(worker)))) == ("ValueError: no such user", "hopeless", 1)
    assert 'in handle\n    raise ValueError("no such user")' in raised["stack"]


@pytest.mark.parametrize(("cause", "end", "left"), [("cancel", None, []), ("time limit", "failed", [("dead", 1)])])
def test_a_cancellation_reaches_the_handler_and_its_stream(wrs, trial, cause, end, left):
    channel = unique("stream")
    [cursor] = trial.add(f"stream {channel}")
    worker = trial.work(time_limit=3 if cause == "time limit" else None)
    if cause == "cancel":
        until(lambda: len(wrs.relay.history(channel)), 2)
        wrs.relay.cancel(trial.queue, cursor)
    worker.logged("cancelled True")
    until(lambda: (trial.tasks(), wrs.relay.history(channel).is_closed), (left, True))
    assert wrs.relay.history(channel)[-1].json().get("end") == end
