# worker.py
import asyncio
import os

from shop import RELAY_URLS, connect, finish_order
from wrs_client import AsyncRelay, Task


def charge(item: str, idempotency_key: str) -> None:
    """Stands for your payment provider."""
    if item == "piano":
        raise TimeoutError("The provider does not respond.")
    print(f"Charged for {idempotency_key}", flush=True)

def pay(task: Task) -> None:
    order = task.json()
    with connect() as db:  # An exception rolls back, so the order stays unpaid.
        if finish_order(db, order, "paid"):
            charge(order["item"], f"order-{order['id']}")

def expire(task: Task) -> None:
    with connect() as db:
        finish_order(db, task.json(), "expired")

async def main() -> None:
    # The handlers block, so each runs in a thread.
    async with AsyncRelay(RELAY_URLS, os.environ["WRS_AUTH_TOKEN"]) as relay:
        print("The worker has started.", flush=True)
        await asyncio.gather(
            relay.work("jobs:payments", lambda task: asyncio.to_thread(pay, task), concurrency=4),
            relay.work("jobs:deadlines", lambda task: asyncio.to_thread(expire, task)),
        )

if __name__ == "__main__":
    asyncio.run(main())
