"""A Flask application for gunicorn, with one `Relay` that is used before the fork."""

import asyncio
import os
import threading
import time

import wrs_client
from flask import Flask

app = Flask(__name__)
relay = wrs_client.Relay(os.environ["RELAY_URL"], os.environ["RELAY_TOKEN"])
relay.request("GET", "/readyz")


@app.get("/package")
def package():
    return {"file": wrs_client.__file__}


@app.post("/publish/<channel>")
def publish(channel):
    cursor = relay.publish(channel, "hello").cursor
    # Django's ORM refuses to run if there is a loop.
    return {"cursor": cursor, "sees_event_loop": asyncio._get_running_loop() is not None}


@app.post("/stream/<channel>")
def stream(channel):
    with relay.stream(channel) as out:
        started = time.monotonic()
        for number in range(2000):
            out.write(f"{number} ")
            time.sleep(max(started + number / 1000 - time.monotonic(), 0))
    return {}


@app.post("/work/<queue>")
def work(queue):
    """Runs two tasks that wait for each other."""
    stop, together = threading.Event(), threading.Barrier(2, timeout=30)
    relay.work(queue, lambda task: (together.wait(), stop.set()), concurrency=2, stop=stop)
    return {}
