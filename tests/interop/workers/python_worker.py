"""The Python workers of test_workers.py, which describes the handler. Usage: python_worker.py asyncio|blocking"""

import asyncio
import os
import sys
from collections.abc import Iterator
from typing import Any

from wrs_client import AsyncRelay, Relay, Task

URL, TOKEN, QUEUE = (os.environ[name] for name in ("RELAY_URL", "RELAY_TOKEN", "QUEUE"))
OPTIONS: dict[str, Any] = {"concurrency": int(os.environ["CONCURRENCY"]), "lease": int(os.environ["LEASE"])}


def say(line: str) -> None:
    os.write(1, f"{line}\n".encode())


def start(task: Task) -> str:
    data = task.data if isinstance(task.data, str) else task.data.decode()
    say(f"start {data} {task.attempt}")
    if data == "fail":
        raise ValueError("no such user")
    return data


def must_wait(task: Task, data: str) -> bool:
    return data.startswith("wait") and not os.path.exists(os.environ["GO"]) and not task.cancelled.is_set()


def end(task: Task, data: str) -> None:
    say(f"{'interrupted' if task.cancelled.is_set() else 'end'} {data}")


def handle(task: Task) -> None:
    data = start(task)
    while must_wait(task, data):
        task.cancelled.wait(0.05)
    end(task, data)


async def handle_async(task: Task) -> None:
    data = start(task)
    try:
        while must_wait(task, data):
            await asyncio.sleep(0.05)
    finally:
        end(task, data)


def generator(task: Task) -> Iterator[None]:
    handle(task)
    yield


def choose(handler: Any) -> Any:
    return {"usable": handler, "missing": OPTIONS, "hidden": lambda task: generator(task)}[os.environ["HANDLER"]]


async def main() -> None:
    async with AsyncRelay(URL, TOKEN) as relay:
        await relay.work(QUEUE, choose(handle_async), **OPTIONS)


if sys.argv[1] == "asyncio":
    asyncio.run(main())
else:
    Relay(URL, TOKEN).work(QUEUE, choose(handle), **OPTIONS)
