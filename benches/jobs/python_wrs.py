"""Both clients of wrs. As a program, this is a worker: python_wrs.py QUEUE CONCURRENCY"""

import asyncio
import os
import sys

from python_handler import Job, handler
from wrs_client import AsyncRelay, Relay, Task

URLS, TOKEN = os.environ["BENCH_URLS"].split(","), os.environ["WRS_API_TOKEN"]
relay = Relay(URLS, TOKEN)
async_relay = AsyncRelay(URLS, TOKEN)


def add(queue: str, job: Job) -> None:
    relay.publish(f"jobs:{queue}", job)


async def add_async(queue: str, job: Job) -> None:
    await async_relay.publish(f"jobs:{queue}", job)


def left(queue: str) -> int:
    relay.request("PUT", f"/channels/jobs:{queue}", {})
    counts = relay.request("GET", f"/channels/jobs:{queue}")["data"]
    return int(sum(counts[state] for state in ("ready", "delayed", "blocked", "leased", "dead")))


def worker_arguments(queue: str, concurrency: int) -> list[str]:
    return [__file__, f"jobs:{queue}", str(concurrency)]


def run(task: Task) -> None:
    handler().run(task.json())


if __name__ == "__main__":
    if os.environ["BENCH_LIBRARY"] == "wrs-async":
        asyncio.run(async_relay.work(sys.argv[1], lambda task: handler().run_async(task.json()), concurrency=int(sys.argv[2])))
    elif os.environ["BENCH_LIBRARY"] == "wrs-processes":
        relay.work(sys.argv[1], run, processes=int(sys.argv[2]))
    else:
        relay.work(sys.argv[1], run, concurrency=int(sys.argv[2]))
