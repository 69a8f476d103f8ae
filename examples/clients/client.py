"""A client for Python that resumes from its cursor. See README.md."""

import asyncio
import random
import sys

from websockets.asyncio.client import connect
from websockets.exceptions import ConnectionClosed, InvalidHandshake, InvalidStatus


async def main():
    cursor = "all"
    while True:
        url = f"ws://127.0.0.1:8080/channels/room:lobby/connect?since={cursor}"
        try:
            async with connect(url, subprotocols=["wrs.cursor"], additional_headers={"Authorization": "Bearer TOKEN"}) as ws:
                await ws.send("hello")
                async for frame in ws:
                    if isinstance(frame, bytes):
                        frame = frame.decode(errors="replace")
                    if frame.startswith("!"):
                        print(frame, file=sys.stderr)
                    else:
                        cursor, message = frame.split("\n", 1)
                        print(message, flush=True)
        except ConnectionClosed as closed:
            if closed.rcvd and closed.rcvd.code >= 4400:
                break
        except (OSError, InvalidHandshake) as error:
            print(error, file=sys.stderr)
            if isinstance(error, InvalidStatus) and error.response.status_code in (401, 403, 404):
                break
        await asyncio.sleep(random.uniform(0, 5))


asyncio.run(main())
