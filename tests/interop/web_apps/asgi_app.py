"""A FastAPI application for uvicorn, with a worker that has no `stop` event and therefore handles signals."""

import asyncio
import contextlib
import os
import time

import wrs_client
from fastapi import FastAPI

relay = wrs_client.AsyncRelay(os.environ["RELAY_URL"], os.environ["RELAY_TOKEN"])
shutting_down = asyncio.Event()


async def handle(task):
    print("task started", flush=True)
    await shutting_down.wait()


@contextlib.asynccontextmanager
async def lifespan(_):
    worker = asyncio.create_task(relay.work(os.environ["RELAY_QUEUE"], handle))
    yield
    shutting_down.set()
    await worker


app = FastAPI(lifespan=lifespan)


@app.get("/package")
async def package():
    return {"file": wrs_client.__file__}


@app.post("/publish/{channel}")
async def publish(channel):
    return {"cursor": (await relay.publish(channel, "hello")).cursor}


@app.post("/stream/{channel}")
async def stream(channel):
    async with relay.stream(channel) as out:
        started = time.monotonic()
        for number in range(2000):
            out.write(f"{number} ")
            await asyncio.sleep(max(started + number / 1000 - time.monotonic(), 0))
    return {}
