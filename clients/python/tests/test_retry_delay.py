"""The delays of `Nack` and `Release`. The npm package runs the same table."""

import email.utils
import json
import threading
import time
from datetime import timedelta
from decimal import Decimal
from typing import Any

import pytest
from support import PACKAGE, unique
from wrs_client import Nack, Release, Task
from wrs_client.testing import Server

SHARED = json.loads((PACKAGE.parent / "retry-delays.json").read_text(encoding="utf-8"))["cases"]
OWN = [(timedelta(minutes=2), 120), (timedelta(days=-1), 0), (Decimal(120), 120), (10**400, 366 * 86400)]
BACKOFF_SECONDS = 900


def value_of(given: Any) -> Any:
    if not (isinstance(given, dict) and given):
        return given
    if "number" in given:
        return float(given["number"])
    date = time.time() + 600
    return {
        "imf-fixdate": email.utils.formatdate(date, usegmt=True),
        "rfc850": time.strftime("%A, %d-%b-%y %H:%M:%S GMT", time.gmtime(date)),
        "asctime": time.asctime(time.gmtime(date)),
    }[given["date"]]


@pytest.mark.parametrize("kind", [Release, Nack])
@pytest.mark.parametrize(("given", "wanted"), [*SHARED, *OWN], ids=lambda value: ascii(value)[:30])
def test_a_delay_is_used_or_fails_the_attempt(
    wrs: Server, kind: type[Release | Nack], given: Any, wanted: float | str | None
) -> None:
    queue, stop = unique("kept"), threading.Event()
    wrs.relay.request("PUT", f"/channels/{queue}", {"queue": {"backoff": "15m"}})
    cursor = wrs.relay.publish(queue, "mail").cursor

    def handle(_: Task) -> None:
        stop.set()
        raise kind(delay=value_of(given))

    wrs.relay.work(queue, handle, stop=stop)
    task = wrs.relay.request("GET", f"/channels/{queue}/tasks/{cursor}")["data"]
    has_failed = kind is Nack or wanted == "unusable"
    assert (task["state"] == "leased", task["attempts"]) == (False, int(has_failed))
    seconds = 0 if task["state"] == "ready" else task["due"] / 1000 - time.time()
    if isinstance(wanted, int | float) or not has_failed:
        assert seconds == pytest.approx(wanted or 0, abs=20)
    else:
        assert BACKOFF_SECONDS / 3 < seconds < BACKOFF_SECONDS * 2
