"""Leases tasks and supervises their handlers for as long as a worker runs.

One thread owns all state of a worker, for every kind of handler. It never waits for a handler or a request: both run elsewhere, and post
their results to its `Inbox`. The caller of `work` only waits. So neither a silent server, a signal handler nor a blocked event loop delays
an extension or a limit, and a cancellation of the caller cannot interrupt the cleanup. Only a loop that seems to hang loses its leases.
"""

import functools
import math
import threading
import time
from collections.abc import Callable

from .._connections import Connections
from .._http import Http, log
from .._io import REQUESTS_MAX
from .._io_blocking import BlockingIo
from .._signals import Stop
from . import forced_exit
from .attempt import Attempt
from .fetcher import Fetcher
from .handlers import GRACE_SECONDS, Handlers
from .inbox import Inbox, Sender
from .options import Options
from .outcome import RELEASE, HandlerNotRun, Outcome
from .requests import Leased, Requests
from .suspects import postponement, suspects

# The time between two rounds, each of which looks at `stop` and at all running attempts.
ROUND_SECONDS = 0.1
EXTENSIONS_PER_LEASE = 3
# Only an extension tells a worker that its task was cancelled. They are sent this often, within a limit for the whole worker.
EXTENSION_SECONDS = 2
EXTENSIONS_PER_SECOND = 50
# An event loop that is silent for this many leases counts as hung, and its tasks go to other workers.
SILENT_LEASES_MAX = 5
# Short handlers of one response end at almost the same time. Their acks wait up to this long after their start, to share one request.
GATHER_SECONDS = 0.005
# How long a worker that must end now waits for responses after its last handler has ended. This is longer than a request for tasks waits.
HURRIED_SECONDS = 5


class Worker:
    """Other threads may call only `start`, `stop`, `abort`, and `raise_error` after the end."""

    def __init__(self, http: Http, connections: Connections, handlers: Handlers, options: Options, stop: Stop) -> None:
        self._handlers = handlers
        self._options = options
        self._stop = stop
        self._connections = connections
        # The worker has its own connections, so that the application's requests cannot delay it. Its senders limit their number.
        self._io = BlockingIo(connections, is_limited=False)
        self._requests = Requests(http.with_io(self._io), options.queue, options.worker)
        self._inbox = Inbox()
        self._fetcher = Fetcher(self._requests, self._inbox, options, self)
        # A report can retry for a long time, which must not delay an extension.
        self._extensions = Sender(self._inbox, REQUESTS_MAX)
        self._reports = Sender(self._inbox, REQUESTS_MAX)
        # An attempt keeps its slot until its handler has ended, and its result is confirmed or given up.
        self._held: set[Attempt] = set()
        # Those whose handlers have yet to end.
        self._running: set[Attempt] = set()
        # Those whose handlers have ignored a limit. Their leases are extended even after `work` has raised, because giving them back would break a group's order.
        self._stuck: set[Attempt] = set()
        self._waiting_suspect: Attempt | None = None
        # Those of the latest response whose handlers have yet to end.
        self._newest: set[Attempt] = set()
        self._gather_until = math.inf
        self._checked_at = -math.inf
        self._is_loop_hung = False
        self._is_stopping = False
        self._is_aborted = False
        self._have_handlers_failed = False
        self._stop_deadline = math.inf
        self._give_up_at = math.inf
        self._error: BaseException | None = None

    def start(self, on_end: Callable[[], object]) -> None:
        try:
            threading.Thread(target=self._run, args=[on_end], name="wrs_client-worker", daemon=True).start()
        except BaseException:
            # A signal can interrupt this after the thread has started.
            self.abort()
            raise

    def stop(self) -> None:
        """Lets the running handlers finish."""
        self._inbox.post(self._begin_stop)

    def abort(self) -> None:
        """Cancels the running handlers, and gives their tasks back."""
        self._inbox.post(self._begin_abort)

    def raise_error(self) -> None:
        if self._error:
            raise self._error

    def _run(self, on_end: Callable[[], object]) -> None:
        try:
            while not self._has_ended():
                self._step()
            self._fetcher.close()
            if not self._stuck:
                self._close()
        finally:
            on_end()
        if self._stuck:
            forced_exit.if_still_stuck([attempt.call for attempt in self._stuck])
            while self._held and not (self._connections.is_closed or self._have_handlers_failed):
                self._step()
            self._close()

    def _step(self) -> None:
        try:
            self._inbox.handle(max(min(self._checked_at + ROUND_SECONDS, self._gather_until) - time.monotonic(), 0))
            now = time.monotonic()
            if now >= self._gather_until or not self._newest:
                self._gather_until = math.inf
            if now >= self._checked_at + ROUND_SECONDS:
                self._checked_at = now
                self._check_loop(now)
                self._check_attempts(now)
            self._advance(now)
        except Exception as error:  # noqa: BLE001
            self.fail(error)

    def _has_ended(self) -> bool:
        if not self._is_stopping or len(self._running) > len(self._stuck):
            return False
        unreported = self._held - self._running
        if not (unreported or self._fetcher.is_leasing):
            return True
        now = time.monotonic()
        if self._is_aborted or now >= self._stop_deadline:
            self._give_up_at = min(self._give_up_at, now + HURRIED_SECONDS)
        if now < self._give_up_at:
            return False
        log.warning(
            "The worker of %s ends without a response from the server. %d results are not confirmed.",
            self._options.queue,
            len(unreported),
        )
        return True

    def _close(self) -> None:
        for attempt in self._held.copy():
            self._free(attempt)
        for part in (self._extensions, self._reports, self._io, self._handlers):
            part.close()

    def _advance(self, now: float) -> None:
        capacity = self._capacity()
        # This comes after the handlers' results, because a handler may set `stop` just before it returns.
        if self._must_stop():
            self._fetcher.flush()
            self._fetcher.end_wait(now)
            return
        if self._waiting_suspect and suspects.begin_run(now):
            suspect, self._waiting_suspect = self._waiting_suspect, None
            self._start(suspect)
        if not (self._fetcher.has_acks and self._gather_until < math.inf):
            self._fetcher.advance(now, capacity - len(self._held))

    def _capacity(self) -> int:
        try:
            capacity = self._handlers.capacity()
        except Exception as error:  # noqa: BLE001
            self._have_handlers_failed = True
            self.fail(error)
            return 0
        return 0 if self._is_loop_hung else capacity

    # Stopping

    def _must_stop(self) -> bool:
        # A failure also stops the worker, but does not start the stop timeout.
        if self._stop.is_set():
            self._begin_stop()
        return self._is_stopping

    def _begin_stop(self) -> None:
        self._is_stopping = True
        if self._waiting_suspect:
            self._waiting_suspect.withdraw()
            self._waiting_suspect = None
        if self._options.stop_timeout is not None:
            self._stop_deadline = min(self._stop_deadline, time.monotonic() + self._options.stop_timeout)

    def _begin_abort(self) -> None:
        self._begin_stop()
        self._is_aborted = True
        now = time.monotonic()
        for attempt in self._running:
            attempt.cancel("stop", now)

    def fail(self, error: BaseException) -> None:
        """Lets the handlers that have begun finish, and then makes `work` raise."""
        self._error = self._error or error
        self._is_stopping = True
        for attempt in self._running:
            attempt.withdraw()

    # Running attempts

    def on_leased(self, leased: Leased, seconds: float) -> None:
        on_end = functools.partial(self._inbox.post, self._on_handler_end)
        endpoint = self._requests.endpoint
        attempts = [
            Attempt(message, endpoint, self._options, self._handlers, leased.received_at, seconds, on_end)
            for message in leased.messages
        ]
        self._held.update(attempts)
        if self._must_stop() or (attempts and not self._capacity()):
            for attempt in attempts:
                self._report(attempt, RELEASE)
            return
        for attempt in attempts:
            if not attempt.is_suspect:
                self._running.add(attempt)
                self._start(attempt)
            elif suspects.add(attempt):
                self._running.add(attempt)
                self._waiting_suspect = attempt
            else:
                log.info("Task %s has lost its previous lease, and must wait for another such task.", attempt.cursor)
                self._report(attempt, postponement())
        self._newest = self._running.intersection(attempts)
        self._gather_until = time.monotonic() + GATHER_SECONDS

    def _start(self, attempt: Attempt) -> None:
        if self._error:
            attempt.withdraw()
            return
        try:
            self._handlers.start(attempt.call)
        except RuntimeError as error:
            # No thread could be started.
            self.fail(error)

    def _check_loop(self, now: float) -> None:
        seconds_max = SILENT_LEASES_MAX * self._fetcher.lease_seconds
        was_hung = self._is_loop_hung
        # An idle worker does not wake the loop.
        self._is_loop_hung = bool(self._running or was_hung) and self._handlers.silent_seconds(now) >= seconds_max
        if self._is_loop_hung and not was_hung:
            log.error(
                "The event loop has been blocked for %g seconds. The worker of %s no longer takes or extends leases.",
                seconds_max,
                self._options.queue,
            )
            for attempt in self._running:
                attempt.withdraw()

    def _check_attempts(self, now: float) -> None:
        seconds = self._fetcher.lease_seconds
        interval = min(seconds / EXTENSIONS_PER_LEASE, max(EXTENSION_SECONDS, len(self._held) / EXTENSIONS_PER_SECOND))
        for attempt in self._running:
            if (limit := attempt.check(now, self._stop_deadline)) and attempt not in self._stuck:
                self._stuck.add(attempt)
                error = RuntimeError(
                    f"The handler of task {attempt.cursor} is stuck: it still runs {GRACE_SECONDS:g} seconds after {limit}."
                )
                log.error("%s", error)
                self.fail(error)
            if not self._is_loop_hung and (timeout := attempt.begin_extension(now, interval)):
                self._extend(attempt, seconds, timeout)

    def _extend(self, attempt: Attempt, seconds: float, timeout: float) -> None:
        try:
            self._extensions.send(
                functools.partial(self._requests.extend, attempt.lease, seconds, timeout),
                functools.partial(self._on_extended, attempt),
            )
        except RuntimeError as error:
            # No thread could be started.
            self.fail(error)
            self._on_extended(attempt, error)

    def _on_extended(self, attempt: Attempt, result: float | Exception) -> None:
        if attempt in self._running:
            attempt.end_extension(result, time.monotonic())

    # Reporting

    def _on_handler_end(self, attempt: Attempt, outcome: Outcome) -> None:
        self._running.remove(attempt)
        self._stuck.discard(attempt)
        self._newest.discard(attempt)
        if attempt is self._waiting_suspect:
            self._waiting_suspect = None
        if outcome.kind == "unusable":
            self.fail(HandlerNotRun(outcome.error))
        if outcome.stops_worker:
            self.fail(RuntimeError(outcome.error))
        if outcome.kind == "ack":
            self._fetcher.add_ack(attempt, outcome)
        elif report := attempt.report_for(outcome):
            self._report(attempt, report)
        else:
            self._free(attempt)

    def on_confirmed(self, attempt: Attempt) -> None:
        self._free(attempt)

    def ack_singly(self, attempt: Attempt, ack: Outcome) -> None:
        self._report(attempt, ack)

    def _report(self, attempt: Attempt, outcome: Outcome) -> None:
        request = functools.partial(self._requests.settle, attempt.lease, attempt.cursor, outcome, time.monotonic())
        try:
            self._reports.send(request, functools.partial(self._on_reported, attempt))
        except RuntimeError as error:
            # No thread could be started, so this one has to wait for the server.
            self.fail(error)
            self._free(attempt)
            request()

    def _on_reported(self, attempt: Attempt, result: Exception | None) -> None:
        self._free(attempt)
        if result:
            self.fail(result)

    def _free(self, attempt: Attempt) -> None:
        self._held.discard(attempt)
        # Only now may the next suspect start, because its crash would lose this one's result.
        if attempt.is_suspect:
            suspects.remove(attempt)
