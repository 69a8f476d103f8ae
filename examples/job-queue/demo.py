"""Adds tasks to a work queue, replaces workers that crash, and reports what became of each task. Usage: demo.py WRS_URL FOLDER"""

import contextlib
import json
import os
import pathlib
import subprocess
import sys
import time

from workqueue import Queue, request

TASKS = 20
WORKERS = 3
# A short lease, so that the demo need not wait long for the task of a crashed worker.
SETTINGS = {"pattern": "work-queue", "queue": {"lease": "1s", "attempts": 3, "backoff": "100ms"}}


def supervise(queue: Queue, results: pathlib.Path) -> int:
    """Keeps the workers running until no task is left. Returns the number of crashes."""
    script = pathlib.Path(__file__).with_name("worker.py")
    workers: list[subprocess.Popen[bytes]] = []
    try:
        while queue.unfinished():
            while sum(worker.poll() is None for worker in workers) < WORKERS:
                command = [sys.executable, "-B", str(script), f"worker {len(workers) + 1}", queue.url, str(results)]
                workers.append(subprocess.Popen(command, env=os.environ | {"QUEUE_TOKEN": queue.token}))
            time.sleep(0.1)
        return sum(worker.poll() is not None for worker in workers)
    finally:
        for worker in workers:
            worker.kill()
            worker.wait()


def main(relay: str, results: pathlib.Path) -> None:
    created = request(f"{relay}/channels", body=json.dumps(SETTINGS))
    queue = Queue(f"{relay}/channels/{created['data']['id']}", created["token"])
    # The first task crashes every worker that takes it.
    queue.add(json.dumps({"id": 0, "limit": -1}))
    for number in range(1, TASKS + 1):
        queue.add(json.dumps({"id": number, "limit": number * 1000}))
    print(f"Added {TASKS} tasks, and one that crashes every worker.", flush=True)

    crashes = supervise(queue, results)
    done = len(list(results.glob("task-*")))
    print(f"\n{done} of {TASKS} tasks are done, although workers crashed {crashes} times.")
    for letter in queue.dead_letters():
        print(f"Dead letter after {letter['attempts']} attempts ({letter['reason']}): {letter['data']}")


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        main(sys.argv[1], pathlib.Path(sys.argv[2]))
