"""Answers prompts from a work queue. The page reads each answer from wrs, so this backend keeps no state."""

import asyncio
import contextlib
import logging
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Annotated
from uuid import UUID, uuid4

from fastapi import Body, Cookie, Depends, FastAPI, Response
from generator import generate
from wrs_client import AsyncRelay, RelayError, Task, segment, sign_token

PROMPTS = "jobs:prompts"
FAILURES = "jobs:failures"
RESTART_SECONDS = 5


def current_user(response: Response, user: Annotated[str | None, Cookie(pattern="^[0-9a-f]{32}$")] = None) -> str:
    """Each browser is a user. Replace this with your own authentication."""
    user = user or secrets.token_hex(16)
    response.set_cookie("user", user, httponly=True, samesite="strict")
    return user


User = Annotated[str, Depends(current_user)]


def create_app(url: str, api_token: str, jwt_secret: str) -> FastAPI:
    relay = AsyncRelay(url, api_token)

    async def answer(task: Task) -> None:
        async with relay.stream(task.json()["channel"], task=task) as out:
            out.error = "The model is not available."
            async for word in generate(task.json()["prompt"], task.attempt):
                out.write(word)

    async def fail_answer(report: Task) -> None:
        """Ends the stream of a dead letter, in case its last attempt has crashed. Without `error`, closing it would mean Stop."""
        task = await relay.task(PROMPTS, report.json()["cursor"])
        # Someone may have retried the dead letter since this report.
        if task and task.state == "dead":
            await relay.close_stream(task.json()["channel"], error="The answer was interrupted.")

    async def keep_working(queue: str, handler: Callable[[Task], Awaitable[None]]) -> None:
        """`work` raises if wrs refuses the worker. In a background task, nobody would see that, and prompts would wait for ever."""
        while True:
            try:
                await relay.work(queue, handler, concurrency=8, lease=10, stop=asyncio.Event())
            except RelayError:
                logging.getLogger(__name__).exception("The worker of %s was refused, and will start again.", queue)
                await asyncio.sleep(RESTART_SECONDS)

    @contextlib.asynccontextmanager
    async def lifespan(_: FastAPI) -> AsyncIterator[None]:
        # The workers can also be a process of their own. Cancelling them gives their tasks back.
        workers = [asyncio.create_task(keep_working(PROMPTS, answer)), asyncio.create_task(keep_working(FAILURES, fail_answer))]
        yield
        for worker in workers:
            worker.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await worker

    app = FastAPI(lifespan=lifespan)

    @app.post("/token")
    async def token(user: User) -> dict[str, str]:
        return {"url": url, "token": sign_token(jwt_secret, user)}

    @app.post("/answers")
    async def ask(user: User, prompt: Annotated[str, Body(embed=True, max_length=1000)]) -> dict[str, str]:
        answer_id = uuid4()
        channel = f"answer:{segment(user)}:{answer_id}"
        # The group gives each user one answer at a time.
        await relay.publish(PROMPTS, {"channel": channel, "prompt": prompt}, group=segment(user))
        return {"id": str(answer_id), "channel": channel}

    @app.post("/answers/{answer_id}/stop")
    async def stop(user: User, answer_id: UUID) -> None:
        await relay.close_stream(f"answer:{segment(user)}:{answer_id}")

    return app
