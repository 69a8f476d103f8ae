"""Squares the number of each job, and publishes the result. See README.md."""

import asyncio
import json
import signal
from pathlib import Path
from urllib.request import urlopen

from websockets.asyncio.client import connect

jobs, jobs_token = Path("jobs").read_text().split()
results, results_token = Path("results").read_text().split()


def process(job):
    url = f"http://127.0.0.1:8080/channels/{results}/messages?token={results_token}"
    urlopen(url, str(int(job) ** 2).encode(), timeout=10).close()


async def main():
    async with connect("ws://127.0.0.1:8080/connect") as socket:
        await socket.send(json.dumps({"op": "subscribe", "channel": jobs, "token": jobs_token}))
        unsubscribe = json.dumps({"op": "unsubscribe", "channel": jobs, "id": "stop"})
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGTERM, lambda: loop.create_task(socket.send(unsubscribe)))
        async for text in socket:
            frame = json.loads(text)
            if "event" not in frame:
                await asyncio.to_thread(process, frame["data"])
            elif frame["event"] in ("error", "unsubscribed"):
                raise SystemExit(text)
            elif frame.get("id") == "stop":
                break  # No job follows this response.


asyncio.run(main())
