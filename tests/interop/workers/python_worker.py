"""The Python workers of worker_trials.py, which describes the handler. Usage: python_worker.py threads|asyncio|processes"""

import asyncio
import contextvars
import ctypes
import fcntl
import json
import os
import signal
import sys
import time
import traceback
from collections.abc import Iterator
from typing import Any

from wrs_client import AsyncRelay, Relay, Task

KIND = sys.argv[1]
URL, TOKEN, QUEUE, GO = (os.environ[name] for name in ("RELAY_URL", "RELAY_TOKEN", "QUEUE", "GO"))
OPTIONS: dict[str, Any] = {name: int(os.environ[name.upper()]) for name in ("lease", "time_limit", "stop_timeout") if name.upper() in os.environ}
OPTIONS["processes" if KIND == "processes" else "concurrency"] = int(os.environ["CONCURRENCY"])
if "RESULTS" in os.environ:
    OPTIONS["results"] = True
# Only these handlers look at `task.cancelled`, because that changes what a return means.
WATCHING = ("wait", "leak", "crash")
POLL_SECONDS = 0.1

context = contextvars.ContextVar("context", default="unset")


def say(line: str) -> None:
    os.write(1, f"{line[:200]}\n".encode())


def hold_gil() -> None:
    # Calls through PyDLL keep the GIL, as a regular expression or a solver does. A signal interrupts the call.
    with open(os.environ["GATE"]) as gate:
        while ctypes.PyDLL(None).flock(gate.fileno(), fcntl.LOCK_SH) != 0:
            pass


def start(task: Task) -> str:
    data = task.data if isinstance(task.data, str) else task.data.decode()
    say(f"start {data} {task.attempt}")
    if data == "fail":
        raise ValueError("no such user")
    if data == "leak":
        context.set("leaked")
    # A context cannot be copied to another process.
    if data == "check" and context.get() == ("unset" if KIND == "processes" else "caller"):
        say("clean")
    if data == "spin":
        time.sleep(0.5)
    if data == "block":
        hold_gil()
    return data


def is_interrupted(task: Task, data: str) -> bool:
    return data in WATCHING and task.cancelled.is_set()


def must_wait(task: Task, data: str) -> bool:
    if data == "poison":
        return not os.path.exists(f"{GO}.poison")
    return data in (*WATCHING, "hang") and not os.path.exists(GO) and not is_interrupted(task, data)


def end(task: Task, data: str) -> None:
    if data == "poison" and KIND == "processes":
        os.kill(int(os.environ["WORKER_PID"]), signal.SIGKILL)
    if data == "poison" or (data == "crash" and KIND == "processes"):
        os.kill(os.getpid(), signal.SIGKILL)
    if data == "crash":
        sys.exit("the handler has crashed")
    say(f"{'interrupted' if is_interrupted(task, data) else 'end'} {data}")


def value_of(data: str) -> object:
    action, _, text = data.partition(" ")
    if action != "return":
        return None
    cycle: list[object] = []
    cycle.append(cycle)
    return {"set": {1}, "cycle": cycle, "bytes": b"1"}.get(text) or json.loads(text)


def handle(task: Task) -> object:
    data = start(task)
    if data == "block":
        # The worker now notices what has happened meanwhile.
        time.sleep(0.3)
    while must_wait(task, data):
        time.sleep(POLL_SECONDS)
    end(task, data)
    return value_of(data)


async def handle_async(task: Task) -> object:
    data = start(task)
    try:
        while must_wait(task, data):
            try:
                await asyncio.sleep(POLL_SECONDS)
            except asyncio.CancelledError:
                if data != "hang":
                    raise
                say("ignored")
    finally:
        if "ANYIO" in os.environ:
            # A second cancellation would interrupt this cleanup.
            await asyncio.sleep(0.3)
        end(task, data)
    return value_of(data)


def generator(task: Task) -> Iterator[None]:
    handle(task)
    yield


def hide_generator(task: Task) -> Iterator[None]:
    return generator(task)


def choose(handler: Any) -> Any:
    return {"usable": handler, "missing": OPTIONS, "hidden": hide_generator}[os.environ["HANDLER"]]


def handle_signal_slowly(*_: object) -> None:
    say("signal")
    while not os.path.exists(GO):
        time.sleep(POLL_SECONDS)


async def work_async() -> None:
    async with AsyncRelay(URL, TOKEN) as relay:
        try:
            await relay.work(QUEUE, choose(handle_async), **OPTIONS)
        except Exception:  # noqa: BLE001
            say("work has raised")
            traceback.print_exc()
            # `asyncio.run` would wait for a handler that ignores every cancellation.
            os._exit(1)


async def work_until_anyio_cancels() -> None:
    import anyio

    with anyio.CancelScope() as scope:
        asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, scope.cancel)
        await work_async()


def work() -> None:
    try:
        Relay(URL, TOKEN).work(QUEUE, choose(handle), **OPTIONS)
    except Exception:
        say("work has raised")
        raise


if __name__ == "__main__":
    os.environ["WORKER_PID"] = str(os.getpid())
    context.set("caller")
    if "SLOW_SIGNAL_HANDLER" in os.environ:
        signal.signal(signal.SIGTERM, handle_signal_slowly)
    if KIND != "asyncio":
        work()
    else:
        asyncio.run(work_until_anyio_cancels() if "ANYIO" in os.environ else work_async())
