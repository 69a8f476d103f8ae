"""A worker's requests to its queue. They block, and change no state of the worker."""

import functools
import time
from typing import Any, NamedTuple

from .._due import seconds_until
from .._endpoint import Endpoint
from .._errors import RelayError
from .._http import Encoded, Http, channel_path, confirms, duration, log, present, to_json
from .._io_blocking import run
from .._retry_delay import retry_delay
from .outcome import ACK_WITHOUT_RESULT, Outcome

# A request for tasks is not abandoned, because a lost response costs an attempt. So this is how long an idle worker takes to stop.
WAIT = "2s"
# The worker can do without the queue's setting, so it does not wait for it as long as for other responses.
SETTING_SECONDS = 5
# The longest delay before wrs 0.11.
OLD_DELAY_DAYS_MAX = 30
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


def _with_delay(outcome: Outcome) -> Outcome:
    """Replaces `at` with a delay by this machine's clock."""
    return outcome._replace(at=None, delay=duration(retry_delay(seconds_until(outcome.at)))) if outcome.at else outcome


def _fallback(outcome: Outcome, status: int) -> tuple[Outcome, str] | None:
    """The next report to try after a refusal, and its consequence for the log."""
    if outcome.pause:
        return outcome._replace(pause=False), "its queue is not paused"
    if outcome.at:
        return _with_delay(outcome), "with a delay instead of `at`"
    if status == 400 and outcome.delay and int(outcome.delay.removesuffix("ms")) > OLD_DELAY_DAYS_MAX * 86400 * 1000:
        return outcome._replace(delay=duration(OLD_DELAY_DAYS_MAX * 86400)), f"for only {OLD_DELAY_DAYS_MAX} days"
    return None


def _may_concern_option(error: RelayError) -> bool:
    """Whether a report can succeed with fewer options. A cluster responds with 503 until all its nodes know them."""
    return error.status in (400, 403, 503) and not error.is_uncertain and error.code != "storage-unavailable"


class Requests:
    def __init__(self, http: Http, queue: str, worker: str) -> None:
        self._http = http.ignoring(EXPECTED_WARNINGS)
        self._send = functools.partial(self._http.send, in_loop=True)
        self._queue = queue
        self._worker = worker
        self._has_ignored_at = False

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

    def extend(self, lease: str, seconds: float, timeout: float) -> float:
        """Returns the earliest time at which the lease can now expire."""
        sent_at = time.monotonic()
        run(self._send("POST", self._path(lease, "extend"), {"for": duration(seconds)}, timeout=timeout))
        return sent_at + seconds

    def settle(self, lease: str, cursor: str | None, outcome: Outcome, retry_since: float) -> None:
        """Sends an ack, a nack or a release on the lease's own route, and logs a failure."""
        try:
            run(self._http.retry(lambda: self._report(lease, cursor, outcome), since=retry_since))
        except RelayError as error:
            if outcome.result:
                # Any error counts, because a proxy can refuse a body with any status, or by closing the connection.
                log.warning("The result of task %s is omitted, because its ack has failed: %s", cursor, error)
                self.settle(lease, cursor, ACK_WITHOUT_RESULT, retry_since)
            elif outcome.stack and error.status == 413:
                log.warning("The stack of task %s is too large for the server, and is left out.", cursor)
                self.settle(lease, cursor, outcome._replace(stack=None), retry_since)
            else:
                log.warning("Cannot %s task %s: %s", outcome.kind, cursor, error)

    async def _report(self, lease: str, cursor: str | None, outcome: Outcome) -> None:
        """Makes one attempt. A refused option is dropped at once, because the lease is no longer extended, and its expiry would use an attempt."""
        if self._has_ignored_at:
            outcome = _with_delay(outcome)
        flags = {"dead": outcome.dead, "pause": outcome.pause, "resultOmitted": outcome.is_result_omitted}
        fields = present({"error": outcome.error, "stack": outcome.stack, "delay": outcome.delay, "at": outcome.at})
        fields |= {name: True for name, is_set in flags.items() if is_set}
        body = _with_encoded_field(fields, "result", outcome.result) if outcome.result else fields
        try:
            response = await self._send("POST", self._path(lease, outcome.kind), body)
        except RelayError as error:
            if not (_may_concern_option(error) and (fallback := _fallback(outcome, error.status))):
                raise
            simpler, consequence = fallback
            await self._report(lease, cursor, simpler)
            log.error("Task %s is given back, but %s: %s", cursor, consequence, error)
            return
        if outcome.pause and not confirms(response, "pause"):
            log.error("Task %s is given back, but its queue is not paused. That needs wrs 0.11.", cursor)
        if outcome.at and not outcome.dead and not confirms(response, "at"):
            # The lease has ended, so it is too late for this report. The next one must not make the task run early again.
            self._has_ignored_at = True
            log.error(
                "Task %s may run early, because `at` needs wrs 0.11. This worker now sends delays instead.", cursor
            )

    def _path(self, lease: str, action: str) -> str:
        return channel_path(self._queue, "leases", lease, action)
