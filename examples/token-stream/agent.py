"""Answers prompts from a work queue. Each answer is streamed into a durable, closable channel of its own."""

import contextlib
import json
import os
import secrets
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

from api import RefusedError, call
from generator import generate

PROMPTS = "agent:prompts"
FAILURES = "agent:failures"
WORKERS = 2
LEASE_SECONDS = 10
TOKEN_SECONDS = float(os.environ.get("STREAM_TOKEN_SECONDS", "0.12"))

Task = dict[str, Any]


@contextlib.contextmanager
def ignoring(*codes: str) -> Iterator[None]:
    try:
        yield
    except RefusedError as error:
        if error.code not in codes:
            raise


def close(channel: str, end: str, error: str | None = None) -> None:
    """Ends an answer with a last message that says why. The first close wins."""
    with ignoring("closed"):
        call("POST", f"{channel}/close", {"end": end, "error": error}, key=end)


def ask(conversation: str, prompt: str) -> dict[str, str]:
    """Queues a prompt. Returns its task, the answer's channel, and a token that can only read that."""
    channel = f"answer:{secrets.token_hex(16)}"
    # The timeout deletes old answers.
    call("PUT", channel, {"pattern": "pub-sub", "durable": True, "closable": True, "timeout": "1h"})
    reader = call("POST", f"{channel}/tokens", {"may": ["receive"]})
    receipt = call("POST", f"{PROMPTS}/messages?group={conversation}", {"channel": channel, "prompt": prompt}, key=channel)
    return {"task": receipt["data"]["cursor"], "channel": channel, "token": reader["token"]}


def channel_of(cursor: str) -> str:
    return str(json.loads(call("GET", f"{PROMPTS}/tasks/{cursor}")["data"]["data"])["channel"])


def stop(cursor: str, channel: str) -> None:
    """Stops an answer, whether it waits or runs. Cursors can be guessed, so the caller must also know its channel."""
    with ignoring("no-task"):
        if channel_of(cursor) == channel:
            close(channel, "stopped")
            call("POST", f"{PROMPTS}/tasks/{cursor}/cancel")


def answer(task: Task) -> None:
    wanted, attempt = json.loads(task["data"]), task["attempt"]
    extended = time.monotonic()
    # A closed stream means that the user has stopped the answer, or that an earlier attempt has completed it.
    with ignoring("closed"):
        for index, text in enumerate(generate(wanted["prompt"], attempt)):
            call("POST", f"{wanted['channel']}/messages", {"attempt": attempt, "text": text}, key=f"{attempt}-{index}")
            time.sleep(TOKEN_SECONDS)
            if time.monotonic() > extended + LEASE_SECONDS / 3:
                call("POST", f"{PROMPTS}/leases/{task['lease']}/extend")
                extended = time.monotonic()
        close(wanted["channel"], "complete")


def give_up(task: Task) -> None:
    """Closes the stream of a dead letter, so that its reader does not wait forever."""
    report = json.loads(task["data"])
    with ignoring("no-task"):
        close(channel_of(report["cursor"]), "failed", report["error"] or report["reason"])
        call("POST", f"{PROMPTS}/tasks/{report['cursor']}/cancel")


def work(queue: str, handle: Callable[[Task], None]) -> None:
    while True:
        for task in call("POST", f"{queue}/leases?wait=20s")["data"]:
            lease = f"{queue}/leases/{task['lease']}"
            try:
                handle(task)
            except (RefusedError, OSError) as error:
                with ignoring("lease-lost"):
                    call("POST", f"{lease}/nack", {"error": str(error)})
            else:
                call("POST", f"{lease}/ack")


def start() -> None:
    """Creates the queues, and starts their workers. In production, these are processes of their own."""
    call("PUT", FAILURES, {"pattern": "work-queue"})
    settings = {"lease": f"{LEASE_SECONDS}s", "attempts": 3, "backoff": "500ms", "deadLetters": FAILURES}
    call("PUT", PROMPTS, {"pattern": "work-queue", "queue": settings})
    for arguments in [(PROMPTS, answer)] * WORKERS + [(FAILURES, give_up)]:
        threading.Thread(target=work, args=arguments, daemon=True).start()
