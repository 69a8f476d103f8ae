"""A worker's requests to its queue. They block, and change no state of the worker."""

import functools
import time
from typing import Any, NamedTuple

from .._endpoint import Endpoint
from .._errors import RelayError
from .._http import Encoded, Http, channel_path, duration, log, present, to_json
from .._io_blocking import run
from .._responses import ForeignResponse
from .failure import error_text
from .outcome import ACK_WITHOUT_RESULT, Outcome

# A request for tasks is not abandoned, because a lost response costs an attempt. A stopping worker calls `end_wait` instead.
# If that fails, this is how long an idle worker takes to stop.
WAIT = "2s"
# By then, the wait has ended by itself.
END_WAIT_TIMEOUT = 2
# The worker can do without the queue's setting, so it does not wait for it as long as for other responses.
SETTING_SECONDS = 5
# A queue without `keep` would repeat this in every response. The fetcher warns once if results are not stored.
EXPECTED_WARNINGS = ("A result was not stored, because the queue",)


class Leased(NamedTuple):
    """The response to a request for tasks."""

    messages: list[dict[str, Any]]
    received_at: float
    confirmed: list[bool] | None
    """Whether each ack was confirmed, or `None` if the request was refused or its response lacks their results."""
    keeps_records: bool = False


def _with_encoded_field(body: dict[str, Any], name: str, value: bytes) -> Encoded:
    return Encoded(b'{"%s":%s%s%s' % (name.encode(), value, b"," if body else b"", to_json(body)[1:].encode()))


def _with_acks(body: dict[str, Any], acks: dict[str, Outcome]) -> dict[str, Any] | Encoded:
    body = body | {"acks": list(acks)}
    if omitted := [lease for lease, ack in acks.items() if ack.is_result_omitted]:
        body["resultsOmitted"] = omitted
    results = b",".join(to_json(lease).encode() + b":" + ack.result for lease, ack in acks.items() if ack.result)
    return _with_encoded_field(body, "results", b"{%s}" % results) if results else body


class Requests:
    def __init__(self, http: Http, queue: str, worker: str) -> None:
        self._http = http.ignoring(EXPECTED_WARNINGS)
        self._send = functools.partial(self._http.send, in_loop=True)
        self._queue = queue
        self._worker = worker

    @property
    def endpoint(self) -> Endpoint:
        return self._http.endpoint

    def read_lease(self) -> float:
        """The queue's `lease` in seconds."""
        response = run(self._send("GET", channel_path(self._queue), timeout=SETTING_SECONDS, needs="data"))
        return float(response["data"]["queue"]["lease"] / 1000)

    def lease(self, limit: int, seconds: float, acks: dict[str, Outcome], may_wait: bool) -> Leased:
        """A request with acks has no `wait`, so that their results arrive at once."""
        # The name is not in the query, which would no longer match an application's mock of this route.
        body: dict[str, Any] = (
            {"limit": limit, "for": duration(seconds), "worker": self._worker} if limit else {"limit": 0}
        )
        if may_wait and not acks:
            body["wait"] = WAIT
        try:
            response = run(
                self._send(
                    "POST", channel_path(self._queue, "leases"), _with_acks(body, acks) if acks else body, needs="data"
                )
            )
        except RelayError as error:
            if error.is_temporary or not acks:
                raise
            # The acks are repeated singly. If the refusal concerns leasing, the next request without acks gets it too.
            return Leased([], time.monotonic(), None)
        results = response.get("acks") or ()
        confirmed = [result.get("type") == "ok" for result in results] if len(results) == len(acks) else None
        return Leased(list(response["data"]), time.monotonic(), confirmed, "keep" in response)

    def end_wait(self) -> None:
        """Makes the server respond now to this worker's waiting request for tasks."""
        body = {"acks": [], "limit": 0, "worker": self._worker}
        run(self._http.send("POST", channel_path(self._queue, "leases"), body, timeout=END_WAIT_TIMEOUT, needs="data"))

    def extend(self, lease: str, seconds: float, timeout: float) -> float:
        """Returns the earliest time at which the lease can now expire."""
        sent_at = time.monotonic()
        run(self._send("POST", self._path(lease, "extend"), {"for": duration(seconds)}, timeout=timeout))
        return sent_at + seconds

    def settle(self, lease: str, cursor: str | None, outcome: Outcome, retry_since: float) -> None:
        """Sends an ack, a nack or a release on the lease's own route, and logs a failure. Only a refused pause raises."""
        try:
            run(self._http.retry(lambda: self._report(lease, outcome), since=retry_since))
        except RelayError as error:
            if outcome.result:
                # Any error counts, because a proxy can refuse a body with any status, or by closing the connection.
                log.warning("The result of task %s is omitted, because its ack has failed: %s", cursor, error)
                self.settle(lease, cursor, ACK_WITHOUT_RESULT, retry_since)
            elif outcome.pause and error.status == 403:
                self.settle(lease, cursor, outcome._replace(pause=False), retry_since)
                # The next tasks would reach the service that the pause was meant to protect.
                text = f"The worker has stopped, because it may not pause {self._queue}: {error}"
                raise RelayError(text, error.status, error.code) from None
            elif outcome.at and error.status == 400:
                log.error("The attempt at task %s fails, because the server has refused its time: %s", cursor, error)
                failure = outcome._replace(kind="nack", at=None, pause=False, error=outcome.error or error_text(error))
                self.settle(lease, cursor, failure, retry_since)
            elif outcome.stack and error.status == 413:
                log.warning("The stack of task %s is too large for the server, and is left out.", cursor)
                self.settle(lease, cursor, outcome._replace(stack=None), retry_since)
            else:
                log.warning("Cannot %s task %s: %s", outcome.kind, cursor, error)

    async def _report(self, lease: str, outcome: Outcome) -> None:
        try:
            await self._send_outcome(lease, outcome)
        except RelayError as error:
            # A task without a group gets 400.
            is_refused = error.status == 400 or error.code == "too-many-paused-groups"
            if outcome.pause != "group" or not is_refused or isinstance(error, ForeignResponse):
                raise
            # Retries would let the lease expire, which costs an attempt. Pausing the queue instead would stop the other groups.
            await self._send_outcome(lease, outcome._replace(pause=False))
            log.warning("A task of %s was released without pausing its group: %s", self._queue, error)

    async def _send_outcome(self, lease: str, outcome: Outcome) -> None:
        flags = {"dead": outcome.dead, "pause": outcome.pause, "resultOmitted": outcome.is_result_omitted}
        fields = present({"error": outcome.error, "stack": outcome.stack, "delay": outcome.delay, "at": outcome.at})
        fields |= {name: value for name, value in flags.items() if value}
        body = _with_encoded_field(fields, "result", outcome.result) if outcome.result else fields
        await self._send("POST", self._path(lease, outcome.kind), body)

    def _path(self, lease: str, action: str) -> str:
        return channel_path(self._queue, "leases", lease, action)
