"""Runs the calls of the model test on both Python clients. node_backend.mjs describes them.

Each line of standard input is a call, and each line of standard output is a result, a run of a job, or a log message.
"""

import asyncio
import collections
import json
import logging
import os
import sys
import threading
import time
from typing import Any

import fast_clock
from wrs_client import AsyncRelay, Relay, RelayError, Task

Fields = dict[str, Any]

LONG_TEXT_CHARS = 36_000

output_lock = threading.Lock()


def send(**fields: Any) -> None:
    with output_lock:
        print(json.dumps(fields), flush=True)


class LogHandler(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        send(log=record.getMessage())


class PlannedFailure(Exception):
    """The failure of a block that the seed has asked for."""


def describe(error: Exception) -> Fields:
    fields: Fields = {"name": type(error).__name__, "message": str(error), "reason": getattr(error, "reason", None)}
    if isinstance(error, RelayError):
        fields |= {"status": error.status, "code": error.code, "isUncertain": error.is_uncertain}
    return fields


class Block:
    """One run of a stream's block."""

    def __init__(self, run: str, parts: list[str | float], fails: bool) -> None:
        self.run = run
        self.parts = parts
        self._fails = fails
        self.has_returned = False

    def emit(self, out: Any, index: int) -> float:
        """Writes one part, and returns the seconds to sleep."""
        part = self.parts[index]
        if part in ("text", "long"):
            out.write(f"{self.run}.{index} ".ljust(LONG_TEXT_CHARS if part == "long" else 0, "x"))
        elif part == "event":
            out.event({"run": self.run, "index": index})
        return 0 if isinstance(part, str) else part

    def finish(self, out: Any) -> None:
        if self._fails:
            raise PlannedFailure
        out.result = self.run
        self.has_returned = True


class Jobs:
    """The runs of one worker."""

    def __init__(self, call: Fields) -> None:
        self._call = call
        self._counts: collections.Counter[str] = collections.Counter()
        self._lock = threading.Lock()

    def start(self, task: Task) -> Block:
        job = task.json()
        with self._lock:
            self._counts[job["id"]] += 1
            count = self._counts[job["id"]]
        return Block(f"{job['id']}-{self._call['worker']}-{count}", job["parts"], count <= job["failures"])

    def report(self, task: Task, block: Block) -> None:
        send(id=self._call["id"], run={"job": task.json()["id"], "cursor": task.cursor, "run": block.run, "hasReturned": block.has_returned})


def stream_options(call: Fields) -> Fields:
    return {"last_attempt": call["lastAttempt"]} if "lastAttempt" in call else {}


class BlockingBackend:
    def __init__(self, url: str, token: str) -> None:
        self._relay = Relay(url, token)
        self._stop = threading.Event()

    def start(self, call: Fields) -> None:
        threading.Thread(target=self._run, args=[call], daemon=True).start()

    def _run(self, call: Fields) -> None:
        try:
            send(id=call["id"], result=getattr(self, call["method"])(call) or {})
        except Exception as error:  # noqa: BLE001
            send(id=call["id"], result={"error": describe(error)})

    def publish(self, call: Fields) -> Fields:
        return {"cursor": self._relay.publish(call["channel"], call["data"], key=call.get("key")).cursor}

    def write(self, call: Fields) -> Fields:
        block = Block(call["run"], call["parts"], call["fails"])
        self._write(call["channel"], block, stream_options(call))
        return {"hasReturned": block.has_returned}

    def work(self, call: Fields) -> None:
        jobs = Jobs(call)

        def handle(task: Task) -> None:
            block = jobs.start(task)
            try:
                self._write(task.json()["channel"], block, {"task": task})
            finally:
                jobs.report(task, block)

        self._relay.work(call["queue"], handle, concurrency=call["concurrency"], lease=call["lease"], stop=self._stop)

    def stop(self, _call: Fields) -> None:
        self._stop.set()

    def close(self, _call: Fields) -> None:
        self._relay.close()

    def _write(self, channel: str, block: Block, options: Fields) -> None:
        with self._relay.stream(channel, **options) as out:
            for index in range(len(block.parts)):
                time.sleep(block.emit(out, index))
            block.finish(out)


class AsyncBackend:
    def __init__(self, url: str, token: str, loop: asyncio.AbstractEventLoop) -> None:
        self._relay = AsyncRelay(url, token)
        self._stop = threading.Event()
        self._loop = loop

    def start(self, call: Fields) -> None:
        asyncio.run_coroutine_threadsafe(self._run(call), self._loop)

    async def _run(self, call: Fields) -> None:
        try:
            send(id=call["id"], result=await getattr(self, call["method"])(call) or {})
        except Exception as error:  # noqa: BLE001
            send(id=call["id"], result={"error": describe(error)})
        except asyncio.CancelledError:
            send(id=call["id"], result={"error": {"name": "CancelledError", "message": "A cancellation has escaped from the client."}})

    async def publish(self, call: Fields) -> Fields:
        return {"cursor": (await self._relay.publish(call["channel"], call["data"], key=call.get("key"))).cursor}

    async def write(self, call: Fields) -> Fields:
        block = Block(call["run"], call["parts"], call["fails"])
        await self._write(call["channel"], block, stream_options(call))
        return {"hasReturned": block.has_returned}

    async def work(self, call: Fields) -> None:
        jobs = Jobs(call)

        async def handle(task: Task) -> None:
            block = jobs.start(task)
            try:
                await self._write(task.json()["channel"], block, {"task": task})
            finally:
                jobs.report(task, block)

        await self._relay.work(call["queue"], handle, concurrency=call["concurrency"], lease=call["lease"], stop=self._stop)

    async def stop(self, _call: Fields) -> None:
        self._stop.set()

    async def close(self, _call: Fields) -> None:
        await self._relay.close()

    async def _write(self, channel: str, block: Block, options: Fields) -> None:
        async with self._relay.stream(channel, **options) as out:
            for index in range(len(block.parts)):
                await asyncio.sleep(block.emit(out, index))
            block.finish(out)


def main() -> None:
    fast_clock.install()
    logging.getLogger("wrs_client").addHandler(LogHandler())
    loop = fast_clock.new_event_loop()
    threading.Thread(target=loop.run_forever, daemon=True).start()
    backends: dict[int, BlockingBackend | AsyncBackend] = {}
    for line in sys.stdin:
        call = json.loads(line)
        if call["method"] == "speed":
            fast_clock.clock.set_speed(call["speed"])
        elif call["method"] == "open":
            arguments = (call["url"], call["token"])
            backends[call["backend"]] = AsyncBackend(*arguments, loop) if call["isAsync"] else BlockingBackend(*arguments)
        elif call["method"] == "close":
            backends.pop(call["backend"]).start(call)
        elif call["method"] == "ping":
            send(id=call["id"], result={})
        else:
            backends[call["backend"]].start(call)
    # The handlers of a failed seed may still be running.
    os._exit(0)


if __name__ == "__main__":
    main()
