"""Counts the primes below a limit for each task, and crashes now and then. Usage: QUEUE_TOKEN=… worker.py NAME QUEUE_URL FOLDER"""

import contextlib
import json
import math
import os
import pathlib
import sys

from workqueue import Queue


def count_primes(limit: int) -> int:
    return sum(all(number % factor for factor in range(2, math.isqrt(number) + 1)) for number in range(2, limit))


def work(name: str, queue: Queue, results: pathlib.Path) -> None:
    while True:
        task = queue.lease()
        work = json.loads(task.data)
        label = f"{name}: task {work['id']}, attempt {task.attempt}"
        if work["limit"] < 0 or (work["id"] % 7 == 0 and task.attempt == 1):
            say(f"{label}: crashed")
            # No cleanup and no nack, as after a segmentation fault. The task returns to the queue when its lease expires.
            os._exit(1)
        primes = count_primes(work["limit"])
        # A task can run twice, so writing its result must be safe to repeat. Ack only after that.
        (results / f"task-{work['id']}").write_text(str(primes))
        say(f"{label}: {primes} primes below {work['limit']}")
        queue.ack(task)


def say(line: str) -> None:
    """Prints with a single write, so that the lines of several workers do not mix."""
    print(f"{line}\n", end="", flush=True)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        work(sys.argv[1], Queue(sys.argv[2], os.environ["QUEUE_TOKEN"]), pathlib.Path(sys.argv[3]))
