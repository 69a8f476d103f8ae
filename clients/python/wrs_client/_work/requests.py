"""A worker's requests to its queue. They block, and change no state of the worker."""

import time
from typing import Any, NamedTuple

from .._errors import RelayError
from .._http import Http, channel_path, duration, log, present
from .._io_blocking import run
from .outcome import Outcome

# A request for tasks is not abandoned, because a lost response costs an attempt. So this is how long an idle worker takes to stop.
WAIT = "2s"
# The worker can do without the queue's setting, so it does not wait for it as long as for other responses.
SETTING_SECONDS = 5


class Leased(NamedTuple):
    """The response to a request for tasks."""

    messages: list[dict[str, Any]]
    received_at: float
    confirmed: list[bool] | None
    """Whether each ack was confirmed, or `None` if the server has ignored or refused them all."""


class Requests:
    def __init__(self, http: Http, queue: str) -> None:
        self._http = http
        self._queue = queue

    def read_lease(self) -> float:
        """The queue's `lease` in seconds."""
        response = run(self._http.send("GET", channel_path(self._queue), timeout=SETTING_SECONDS))
        return float(response["data"]["queue"]["lease"] / 1000)

    def lease(self, limit: int, seconds: float, acks: list[str], may_wait: bool) -> Leased:
        """A request with acks has no `wait`, because a server that ignores the acks would obey it."""
        body: dict[str, Any] = {"limit": limit, "for": duration(seconds)} if limit else {"limit": 0}
        if acks:
            body["acks"] = acks
        elif may_wait:
            body["wait"] = WAIT
        try:
            response = run(self._http.send("POST", channel_path(self._queue, "leases"), body))
        except RelayError as error:
            if error.is_temporary or not acks:
                raise
            # An older server refuses a limit of 0. If the refusal concerns leasing, the next request without acks gets it too.
            return Leased([], time.monotonic(), None)
        results = response.get("acks") or ()
        confirmed = [result.get("type") == "ok" for result in results] if len(results) == len(acks) else None
        return Leased(list(response["data"]), time.monotonic(), confirmed)

    def extend(self, lease: str, seconds: float, timeout: float) -> float:
        """Returns the earliest time at which the lease can now expire."""
        sent_at = time.monotonic()
        run(self._http.send("POST", self._path(lease, "extend"), {"for": duration(seconds)}, timeout=timeout))
        return sent_at + seconds

    def settle(self, lease: str, cursor: str | None, outcome: Outcome, retry_since: float) -> None:
        """Sends an ack, a nack or a release on the lease's own route, and logs a failure."""
        body = present({"error": outcome.error, "stack": outcome.stack, "delay": outcome.delay, "dead": outcome.dead or None})
        try:
            run(self._http.retry(lambda: self._http.send("POST", self._path(lease, outcome.kind), body), since=retry_since))
        except RelayError as error:
            if outcome.delay is not None and error.status == 400:
                log.error("The delay %r of task %s is invalid, and is ignored: %s", outcome.delay, cursor, error)
                self.settle(lease, cursor, outcome._replace(delay=None), retry_since)
            elif outcome.stack and error.status == 413:
                log.warning("The stack of task %s is too large for the server, and is left out.", cursor)
                self.settle(lease, cursor, outcome._replace(stack=None), retry_since)
            else:
                log.warning("Cannot %s task %s: %s", outcome.kind, cursor, error)

    def _path(self, lease: str, action: str) -> str:
        return channel_path(self._queue, "leases", lease, action)
