"""A worker of test_scaling.py. Usage: worker.py URL TOKEN QUEUE. A task has its stream, and says how its job ends."""

import sys

from wrs_client import Relay, Task

url, token, queue = sys.argv[1:]
relay = Relay(url, token)


def run(task: Task) -> None:
    job = task.json()
    with relay.stream(job["stream"], task=task) as out:
        out.write(f"attempt {task.attempt}")
        if job["end"] == "failed":
            out.error = "no luck"
            raise ValueError("no luck")
        if job["end"] == "stopped":
            out.cancelled.wait()
        out.result = 42


# Three jobs wait for Stop, and the fourth slot runs the others.
relay.work(queue, run, concurrency=4)
