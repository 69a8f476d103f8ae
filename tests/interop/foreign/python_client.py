"""Runs the Python package for test_foreign_responses.py, and prints `URL CALL: OUTCOME` for each call at each URL."""

import asyncio
import inspect
import json
import os
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

from wrs_client import AsyncRelay, Relay, RelayError, Task

KIND, MODE, TOKEN = sys.argv[1:4]
TARGETS: list[dict[str, str]] = json.loads(sys.argv[4])
printing = threading.Lock()


def say(url: str, call: str, outcome: object) -> None:
    with printing:
        os.write(1, f"{url} {call}: {outcome}\n".encode())


def report(url: str, name: str, call: Callable[[], Any]) -> None:
    try:
        result = call()
        say(url, name, f"returned {json.dumps(asyncio.run(result) if inspect.iscoroutine(result) else result)}")
    except RelayError as error:
        say(url, name, f"raised {error.status} {error}")


def wait_for_file(path: str) -> None:
    while not os.path.exists(path):
        time.sleep(0.1)


def single_calls(relay: Any, target: dict[str, str]) -> dict[str, Callable[[], Any]]:
    return {
        "publish": lambda: relay.publish("room:a", "text"),
        "history": lambda: relay.history("room:a"),
        "task": lambda: relay.task("jobs:a", "a-1"),
        "result": lambda: relay.result("jobs:a", "a-1"),
        "delete": lambda: relay.delete_channel("room:a"),
        "cancel": lambda: relay.cancel("jobs:a", "a-1"),
        "request": lambda: relay.request("DELETE", f"/channels/room:a/tokens/{TOKEN}?token={TOKEN}"),
    }


def loops(relay: Any, target: dict[str, str]) -> dict[str, Callable[[], Any]]:
    url, name = target["url"], target["name"]

    def handle(task: Task) -> str:
        say(url, "task", task.data)
        wait_for_file(str(task.data))
        return "finished"

    def follow() -> None:
        for event in relay.follow(f"room:{name}", since="all"):
            say(url, "message", event.data)

    def stream() -> None:
        with relay.stream(f"room:{name}-stream") as out:
            say(url, "stream", "started")
            wait_for_file(target["file"])
            out.write("text")

    async def handle_async(task: Task) -> str:
        return await asyncio.to_thread(handle, task)

    async def follow_async() -> None:
        async for event in relay.follow(f"room:{name}", since="all"):
            say(url, "message", event.data)

    async def stream_async() -> None:
        async with relay.stream(f"room:{name}-stream") as out:
            say(url, "stream", "started")
            await asyncio.to_thread(wait_for_file, target["file"])
            out.write("text")

    is_async = KIND == "asyncio"
    return {
        "work": lambda: relay.work(
            f"jobs:{name}", handle_async if is_async else handle, concurrency=2, results=True, stop=threading.Event()
        ),
        "follow": follow_async if is_async else follow,
        "stream": stream_async if is_async else stream,
        "result": lambda: relay.result(f"jobs:{name}", target["cursor"]),
    }


threads = []
for target in TARGETS:
    url = target["url"].replace("//", f"//ada:{TOKEN}@") if MODE == "single" else target["url"]
    relay = (AsyncRelay if KIND == "asyncio" else Relay)(url, TOKEN, retry_for=float(target["retryFor"]))
    for name, call in (single_calls if MODE == "single" else loops)(relay, target).items():
        threads.append(threading.Thread(target=report, args=(target["url"], name, call)))
        threads[-1].start()
for thread in threads:
    thread.join()
