"""The fixed seeds of the model test in model/. tests/SIMULATORS.md describes it."""

import json
import re
import sys
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest
from processes import Process, installed, released

DRIVER = str(Path(__file__).parent / "model/main.mjs")
# A seed that does not settle takes two minutes to fail, and one more to shrink.
DRIVER_SECONDS_MAX = 900
# The remainder by 3 selects the store. A seed mostly waits, so each list runs in a driver of its own.
# The last seed of each list exhausts the records, on Redis, on disk and in memory.
SEEDS = [["0..7", "259", "170"], ["7..14", "276", "43"], ["14..21", "156"]]
# These have a backlog and a drain, for a worker in Node.js, with threads and with asyncio. They are among the above too.
BACKLOG_SEEDS = ["259", "18", "276"]
RELEASED_SEEDS = ["30..33"]
# The seeds that each mutant fails. There are several, because on a busy machine a fault can miss its moment.
MUTANTS = {
    "record-lookup": ["475", "251", "544", "598"],
    "index-check": ["422", "183", "103"],
    "view-cursor": ["579", "339", "316", "324"],
    "user-check": ["525", "15", "35"],
    "ack-results": ["42", "67", "381"],
    "slot-count": ["67", "42", "381"],
}


def run_drivers(stack: ExitStack, argument_lists: list[list[str]]) -> list[tuple[int, str]]:
    """Runs the drivers at the same time, and returns the exit code and the output of each."""
    installed("redis-server")
    drivers = [Process(stack, [installed("node"), DRIVER, *arguments], {"PYTHON": sys.executable}) for arguments in argument_lists]
    for driver in drivers:
        driver.process.wait(DRIVER_SECONDS_MAX)
        driver.reader.join()
    return [(driver.process.returncode, "".join(driver.lines)) for driver in drivers]


def require_passed(results: list[tuple[int, str]]) -> Counter[str]:
    """Returns how often each step, fault and outcome has occurred."""
    counts: Counter[str] = Counter()
    for code, output in results:
        if code:
            pytest.fail(output, pytrace=False)
        counts.update(json.loads(re.findall(r"^Counts: (.*)", output, re.MULTILINE)[0]))
    return counts


def test_the_guarantees_reach_the_application(stack: ExitStack, binary: str) -> None:
    counts = require_passed(run_drivers(stack, [["--server", binary, *seeds] for seeds in SEEDS]))
    # A change to the plans must not leave these seeds without a kind of operation or fault.
    operations = ["publish", "write", "stop", "kill", "job", "retry-dead-letters", "pause", "user changed", "live"]
    faults = ["drop-request", "drop-response", "delay-request", "hang", "cut", "restart", "rollback", "exhaust", "drain"]
    faults += ["acks with drop-response", "acks with draining-node", "acks with drop-acks"]
    outcomes = ["resent", "stream done", "job returned", "view with gap", "acks confirmed", "acks ignored"]
    assert [name for name in operations + faults + outcomes if not counts[name]] == []


def test_the_released_clients_keep_the_guarantees(stack: ExitStack, binary: str) -> None:
    require_passed(run_drivers(stack, [["--clients", f"{released('extract-released')}/clients", "--server", binary, *RELEASED_SEEDS]]))


@pytest.mark.nightly
def test_the_clients_keep_the_guarantees_with_the_released_server(stack: ExitStack) -> None:
    require_passed(run_drivers(stack, [["--server", released("build-released"), *BACKLOG_SEEDS, *RELEASED_SEEDS]]))


@pytest.mark.nightly
def test_each_mutant_fails_a_seed(stack: ExitStack, binary: str) -> None:
    # A mutant may never settle, and its violation shows without that.
    options = ["--server", binary, "--shrink", "0", "--heal", "10"]
    results = run_drivers(stack, [[*options, "--mutant", name, *seeds] for name, seeds in MUTANTS.items()])
    for name, (_, output) in zip(MUTANTS, results, strict=True):
        assert "FAILED seed" in output, f"No seed has noticed {name}: {output}"
