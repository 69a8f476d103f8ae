# test_shop.py
import os

import pytest
from shop import connect, finish_order, place_order
from worker import expire, pay
from wrs_client.testing import Server


def test_each_order_has_one_outcome() -> None:
    with Server(config="wrs.toml", outbox=os.environ["DATABASE_URL"]) as server:
        server.reset()
        with connect() as db:
            paid, cancelled, expired = (place_order(db, "ada", item) for item in ("tea", "tea", "piano"))
            finish_order(db, cancelled, "cancelled")

        with pytest.raises(TimeoutError):
            server.drain("jobs:payments", pay)
        assert server.drain("jobs:deadlines", expire, delayed=True) == 1
        assert server.drain("jobs:payments", pay, delayed=True) == 0

    with connect() as db:
        rows = db.execute("SELECT status FROM orders WHERE id = ANY(%s) ORDER BY id", [[paid["id"], cancelled["id"], expired["id"]]])
        assert [row["status"] for row in rows] == ["paid", "cancelled", "expired"]
