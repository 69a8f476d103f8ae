"""Waits for a test server to forward its outbox, and raises for the rows that it cannot forward."""

import time
from collections.abc import Callable, Iterator
from typing import Any

from ._blocking import Relay

# After a restart, the server waits up to 7 seconds for the lease of its earlier process.
WAIT_SECONDS = 15
# The server retries a waiting row at least every half second, so one that remains for this long has no room.
RETRY_SECONDS = 2
POLL_SECONDS = 0.01
LACKS_ROOM = ("group-full", "queue-full")

type Row = dict[str, Any]


class OutboxWatch:
    def __init__(self, relay: Relay) -> None:
        self._relay = relay
        # These rows stay in the table, and must not fail the later tests.
        self._reported: set[str] = set()

    def forward(self) -> None:
        for waiting in self._poll():
            if not waiting:
                return

    def wait_for_task(self, queue: str, has_next: Callable[[bool], bool], delayed: bool) -> bool:
        """Returns false once the queue has no task to run, and no row can add one. The argument of `has_next` is `delayed`."""
        start = time.monotonic()
        for waiting in self._poll():
            # The test may drain another queue later.
            expects_row = any(row["channel"] == queue or row["reason"] not in LACKS_ROOM for row in waiting)
            if has_next(delayed and (not expects_row or time.monotonic() - start > RETRY_SECONDS)):
                return True
            if not expects_row:
                break
        return False

    def reset(self, delete_channels: Callable[[], object]) -> None:
        """Deleting the channels makes room for waiting rows, which must not arrive in the next test."""
        for waiting in self._poll(reports=False):
            delete_channels()
            if not waiting:
                return

    def _poll(self, *, reports: bool = True) -> Iterator[list[Row]]:
        """Yields the rows that wait for a channel that exists, whenever all rows have been tried. It ends only by raising."""
        deadline = time.monotonic() + WAIT_SECONDS
        while True:
            table = self._relay.request("GET", "/outbox")["data"]
            if table["foreign"]:
                raise RuntimeError("The outbox belongs to another wrs. Give the tests a database of their own.")
            if reports:
                self._report(table["refused"] + [row for row in table["waiting"] if row["reason"] == "no-channel"])
            else:
                self._reported.update(row["key"] for row in table["refused"])
            if not table["pending"]:
                yield [row for row in table["waiting"] if row["reason"] != "no-channel"]
            if time.monotonic() > deadline:
                raise RuntimeError(
                    f"The outbox still has rows after {WAIT_SECONDS} seconds.{_describe(table['waiting'])}"
                )
            time.sleep(POLL_SECONDS)

    def _report(self, rows: list[Row]) -> None:
        if new := [row for row in rows if row["key"] not in self._reported]:
            self._reported.update(row["key"] for row in new)
            raise RuntimeError(f"wrs cannot forward these rows of the outbox:{_describe(new)}")


def _describe(rows: list[Row]) -> str:
    return "".join(f"\nRow {row['id']} for {row['channel']}: {row.get('error') or row['remedy']}" for row in rows)
