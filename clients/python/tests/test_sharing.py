"""Concurrent calls of `publish` share requests, and stay independent of each other."""

import asyncio
import contextvars
import os
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
import respx
from mock_network import mock_network
from support import PACKAGE, PATIENCE, Gateway, Process, add_faults, both_clients, stored, unique, until
from wrs_client import AsyncRelay, Relay, _sharing
from wrs_client._io import REQUESTS_MAX, Request
from wrs_client._sharing import LANE_REQUESTS_MAX, SEPARATE_LANES_MAX


class Callers:
    """Calls one client through a gateway, from threads or from tasks. A request that starts with a held message waits for its release."""

    def __init__(self, stack, wrs, kind, retry_for):
        self.gateway = Gateway(stack, wrs)
        self.relay = kind(self.gateway.url, wrs.api_token, retry_for=retry_for)
        self.rule, self.gateway.rule = self.gateway.rule, self._apply
        self._holds = {}
        self._threads = stack.enter_context(ThreadPoolExecutor(1000))
        self.loop = None
        if kind is AsyncRelay:
            self.loop = asyncio.new_event_loop()
            stack.callback(self.loop.close)
            stack.callback(self._threads.submit(self.loop.run_forever).result)
            stack.callback(self.loop.call_soon_threadsafe, self.loop.stop)
            stack.callback(lambda: asyncio.run_coroutine_threadsafe(self.relay.close(), self.loop).result())
        stack.callback(lambda: [hold.set() for hold in self._holds.values()])

    def _apply(self, messages, forward):
        if hold := self._holds.get(messages[0]["data"]):
            hold.wait(PATIENCE)
        return self.rule(messages, forward)

    def hold(self, data):
        return self._holds.setdefault(data, threading.Event()).set

    def publish(self, channel, data, **options):
        if self.loop:
            return asyncio.run_coroutine_threadsafe(self.relay.publish(channel, data, **options), self.loop)
        return self._threads.submit(self.relay.publish, channel, data, **options)

    def lanes(self):
        return [lane for sharing in self.relay._io.all_local() for lane in [*sharing._lanes.values()]]

    def waiting(self):
        return sum(lane.count for lane in self.lanes())

    def block(self, channel):
        """Puts a request in flight, and returns its call and its release."""
        release, count = self.hold("first"), len(self.gateway.requests)
        call = self.publish(channel, "first")
        until(lambda: len(self.gateway.requests), count + 1)
        return call, release

    def queue(self, channel, data, **options):
        count = self.waiting()
        call = self.publish(channel, data, **options)
        until(self.waiting, count + 1)
        return call


@pytest.fixture
def connect(stack, wrs, monkeypatch):
    """Its calls wait for a request in flight for as long as that takes."""
    monkeypatch.setattr(_sharing, "PATIENCE_SECONDS", 2 * PATIENCE)
    # On a busy machine, starting thousands of calls keeps the event loop from the first connection.
    monkeypatch.setattr("wrs_client._http.CONNECT_SECONDS", PATIENCE)
    return lambda kind, retry_for=0: Callers(stack, wrs, kind, retry_for)


def results(calls):
    return [call.result(PATIENCE) for call in calls]


@both_clients
def test_waiting_calls_share_a_request_and_keep_their_receipts_and_traces(wrs, connect, kind):
    callers, queue = connect(kind), unique("jobs")
    _, release = callers.block(queue)
    parents = [f"00-{number:032x}-{number:016x}-01" for number in range(1, 4)]
    calls = [callers.queue(queue, parent, traceparent=parent) for parent in parents]
    release()
    found = [wrs.relay.task(queue, receipt.cursor).data for receipt in results(calls)]
    assert (found, callers.gateway.data()) == (parents, [["first"], parents])
    assert [message["traceparent"] for message in callers.gateway.requests[1]] == parents
    until(callers.lanes, [])


@both_clients
def test_only_a_request_for_one_caller_runs_in_the_context_of_a_caller(connect, kind, monkeypatch):
    callers, room, seen = connect(kind), unique("room"), []
    caller, build, publish = contextvars.ContextVar("caller", default=None), Request.__init__, kind.publish
    monkeypatch.setattr(Request, "__init__", lambda *a, **k: seen.append(caller.get()) or build(*a, **k))

    async def in_task(relay, channel, data):
        caller.set(data)
        return await publish(relay, channel, data)

    in_thread = lambda relay, channel, data: caller.set(data) and publish(relay, channel, data)
    monkeypatch.setattr(kind, "publish", in_thread if kind is Relay else in_task)
    (_, release), release_shared = callers.block(room), callers.hold("a")
    calls = [callers.queue(room, data) for data in "ab"]
    release()
    until(lambda: len(callers.gateway.requests), 2)
    calls.append(callers.queue(room, "late"))
    release_shared()
    results(calls)
    assert seen == ["first", None, "late"]


@both_clients
@pytest.mark.parametrize(("has_firewall", "requests"), [(False, 2), (True, 7)])
def test_a_bad_message_fails_only_its_caller(wrs, connect, kind, has_firewall, requests):
    callers, room, closed = connect(kind), unique("room"), unique("room")
    wrs.relay.close_stream(closed)
    callers.rule = lambda messages, forward: (403, {}) if has_firewall and "attack" in str(messages) else forward()
    _, release = callers.block(room)
    good = [callers.queue(room, "a")]
    bad = [callers.queue(room, "x", name="no name"), callers.queue(closed, "y"), callers.queue(closed, "attack")]
    good += [callers.queue(room, "b")]
    release()
    results(good)
    errors = [call.exception(PATIENCE) for call in bad]
    assert [error.status for error in errors] == [400, 409, 403 if has_firewall else 409]
    assert not any(error.is_uncertain for error in errors)
    assert (sorted(stored(wrs, room)), len(callers.gateway.requests)) == (["a", "b", "first"], requests)
    until(callers.lanes, [])


@both_clients
def test_each_caller_gets_its_own_error_for_a_lost_response(connect, kind):
    callers, room = connect(kind), unique("room")
    callers.rule = lambda messages, forward: forward() if len(messages) == 1 else None
    _, release = callers.block(room)
    calls = [callers.queue(room, data) for data in "ab"]
    release()
    one, other = (call.exception(PATIENCE) for call in calls)
    assert one is not other and one.is_uncertain and other.is_uncertain


@both_clients
def test_two_callers_with_the_same_key_store_one_message(wrs, connect, kind):
    callers, room = connect(kind), unique("room")
    _, release = callers.block(room)
    calls = [callers.queue(room, "same", key="invoice-1") for _ in range(2)]
    release()
    assert (len({each.cursor for each in results(calls)}), stored(wrs, room)) == (1, ["first", "same"])


@both_clients
def test_no_call_waits_for_the_retries_of_another(wrs, connect, kind):
    callers, full, free = connect(kind, PATIENCE), unique("tiny"), unique("tiny")
    blocker = wrs.relay.publish(full, "blocker")
    _, release = callers.block(unique("tiny"))
    accepted, refused, release_retry = callers.queue(free, "a"), callers.queue(full, "b"), callers.hold("b")
    release()
    accepted.result(PATIENCE)
    until(callers.gateway.data, [["first"], ["a", "b"], ["b"]])
    callers.publish(unique("tiny"), "during the retry").result(PATIENCE / 2)
    wrs.relay.cancel(full, blocker.cursor)
    release_retry()
    assert refused.result(PATIENCE).cursor


@both_clients
def test_retries_share_requests_and_each_has_its_own_age(wrs, connect, kind):
    callers, room = connect(kind, PATIENCE), unique("room")
    _, release = callers.block(room)
    calls, retry = [callers.queue(room, data) for data in "abcd"], threading.Event()

    def rule(messages, forward):
        if "resent" in callers.gateway.paths[-1]:
            retry.wait(PATIENCE)
        response = forward()
        return None if len(messages) == 4 else response

    callers.rule = rule
    release()
    until(lambda: (len(callers.gateway.requests), callers.waiting()), (3, 3))
    retry.set()
    results(calls)
    assert [message["resent"] > 0 for message in callers.gateway.requests[3]] == [True] * 3
    assert ("resent" in callers.gateway.paths[3], stored(wrs, room)) == (False, ["first", *"abcd"])


@both_clients
def test_a_silent_request_holds_up_other_calls_only_briefly(stack, wrs, kind):
    callers, room = Callers(stack, wrs, kind, 0), unique("room")
    first, _ = callers.block(room)
    results([callers.publish(room, str(number)) for number in range(20)])
    assert not first.done()


@both_clients
def test_namespaces_and_a_limited_number_of_ids_have_their_own_lanes(connect, kind):
    callers = connect(kind)
    _, release = callers.block(unique("room"))
    callers.publish(unique("jobs"), "other").result(PATIENCE / 2)
    calls = [callers.publish(f"id{number}", "first") for number in range(SEPARATE_LANES_MAX + 9)]
    # The namespace has one lane, and the last ten ids have one together.
    until(lambda: (len(callers.lanes()), callers.waiting()), (SEPARATE_LANES_MAX + 1, 9))
    release()
    assert {call.exception(PATIENCE).status for call in calls} == {400}


@both_clients
@pytest.mark.parametrize("size", [1, 5000, 20_000])
def test_a_shared_request_has_at_most_16_kib(wrs, connect, kind, size):
    callers, room, count = connect(kind), unique("room"), min(600, 400_000 // size)
    first, release = callers.block(room)
    data = [f"{number}{'é' * (size // 2)}" for number in range(count)]
    calls = [callers.publish(room, each) for each in data]
    until(lambda: callers.waiting() + sum(map(len, callers.gateway.requests)), count + 1)
    release()
    results([first, *calls])
    assert sorted(stored(wrs, room)) == sorted(["first", *data])
    longest = max(map(len, callers.gateway.requests))
    assert longest == 1 if size > 16_384 else (longest > 2 and max(callers.gateway.sizes) <= 16_384)


@both_clients
def test_messages_that_are_too_large_to_share_use_all_connections(connect, kind):
    callers, room, data = connect(kind), unique("room"), "x" * 10_000
    release = callers.hold(data)
    calls = [callers.publish(room, data) for _ in range(REQUESTS_MAX)]
    until(lambda: len(callers.gateway.requests), REQUESTS_MAX)
    assert callers.lanes() == []
    release()
    results(calls)


@pytest.mark.parametrize("channels", [1, 5000])
def test_a_call_does_not_wait_behind_a_burst(connect, channels):
    callers, name, turns = connect(AsyncRelay), unique("live"), threading.Semaphore(0)
    callers.rule = lambda _, forward: turns.acquire(timeout=PATIENCE) and forward()
    calls = [callers.publish(f"{name}:{number % channels}", "burst") for number in range(5000)]
    until(lambda: len(callers.gateway.requests), LANE_REQUESTS_MAX)
    until(lambda: callers.waiting() + sum(map(len, callers.gateway.requests)), 5000)
    calls.append(callers.queue(unique("live"), "unrelated"))
    turns.release()
    until(lambda: len(callers.gateway.requests), LANE_REQUESTS_MAX + 1)
    is_next = "unrelated" in callers.gateway.data()[-1]
    turns.release(5000)
    results(calls)
    assert is_next and len(callers.gateway.requests) < 100


def test_a_cancellation_affects_no_other_call(wrs, connect):
    callers, room = connect(AsyncRelay), unique("room")
    (first, _), release = callers.block(room), callers.hold("a")
    a, b, c, d = (callers.queue(room, data) for data in "abcd")
    b.cancel()
    until(callers.waiting, 3)
    first.cancel()
    until(callers.gateway.data, [["first"], [*"acd"]])
    a.cancel()
    release()
    results([c, d])
    assert (stored(wrs, room), len(callers.gateway.requests)) == ([*"acd"], 2)
    until(callers.lanes, [])


def test_the_callers_retry_if_the_task_of_their_request_is_cancelled(wrs, connect):
    callers, room = connect(AsyncRelay, PATIENCE), unique("room")
    (_, release), release_shared = callers.block(room), callers.hold("a")
    calls = [callers.queue(room, data) for data in "ab"]
    release()
    until(lambda: len(callers.gateway.requests), 2)
    [sender] = [task for task in asyncio.all_tasks(callers.loop) if "_send_shared" in repr(task)]
    callers.loop.call_soon_threadsafe(sender.cancel)
    until(lambda: len(callers.gateway.requests) > 2, True)
    release_shared()
    results(calls)
    assert sorted(stored(wrs, room)) == ["a", "b", "first"]


@both_clients
@pytest.mark.parametrize("data", ["a", "abc"])
def test_closing_the_client_sends_the_messages_that_wait(wrs, connect, kind, data):
    callers, room = connect(kind), unique("room")
    _, release = callers.block(room)
    calls = [callers.queue(room, each) for each in data]
    threading.Timer(0.1, release).start()
    # With asyncio, the calls belong to another event loop.
    callers.relay.close() if kind is Relay else asyncio.run(callers.relay.close())
    assert stored(wrs, room) == ["first", *data]
    results(calls)
    assert str(callers.publish(room, "late").exception(PATIENCE)) == "The relay client is closed."


def test_closing_the_client_waits_for_a_limited_time(connect, monkeypatch):
    monkeypatch.setattr(_sharing, "RESPONSE_SECONDS", 0.05)
    callers, room = connect(Relay), unique("room")
    _, release = callers.block(room)
    calls = [callers.queue(room, data) for data in "ab"]
    callers.relay.close()
    release()
    assert [str(call.exception(PATIENCE)) for call in calls] == ["The relay client is closed."] * 2


def test_the_callers_take_turns_if_no_thread_can_start(wrs, connect, monkeypatch):
    callers, room, start = connect(Relay), unique("room"), threading.Thread.start
    _, release = callers.block(room)
    calls = [callers.queue(room, data) for data in "abc"]

    def refuse(thread):
        if thread.name == "wrs_client":
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", refuse)
    release()
    results(calls)
    assert callers.gateway.data() == [["first"], ["a"], ["b"], ["c"]]


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_neither_waits_for_the_calls_of_its_parent_nor_sends_them(wrs, connect):
    callers, room = connect(Relay), unique("room")
    _, release = callers.block(room)
    calls = [callers.queue(room, data) for data in "ab"]
    if (child := os.fork()) == 0:
        try:
            callers.relay.publish(room, "child")
        finally:
            os._exit(0)
    os.waitpid(child, 0)
    release()
    results(calls)
    assert (callers.gateway.data()[1:], stored(wrs, room)) == ([["child"], ["a", "b"]], ["child", "first", "a", "b"])


def test_a_signal_handler_can_publish_while_its_thread_holds_the_lock(wrs, monkeypatch, stack):
    room, lane_for = unique("room"), _sharing.Sharing._lane_for
    stack.callback(
        signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, lambda *_: wrs.relay.publish(room, "a"))
    )
    monkeypatch.setattr(_sharing.Sharing, "_lane_for", lambda *a: signal.raise_signal(signal.SIGUSR1) or lane_for(*a))
    wrs.relay.publish(room, "b")
    assert stored(wrs, room) == ["a", "b"]


def test_a_mock_with_one_fixed_result_serves_concurrent_calls():
    async def respond(_):
        await asyncio.sleep(0)
        return httpx.Response(200, json={"data": [{"status": 200, "cursor": "mock-1"}]})

    async def main():
        relay = AsyncRelay("http://wrs.invalid", retry_for=0)
        return await asyncio.gather(*(relay.publish("jobs:a", number) for number in range(5)))

    with mock_network():
        respx.post("http://wrs.invalid/messages").mock(side_effect=respond)
        assert [receipt.cursor for receipt in asyncio.run(main())] == ["mock-1"] * 5


def test_threads_and_event_loops_store_each_message_once_despite_faults(wrs, stack):
    gateway, room, receipts = Gateway(stack, wrs), unique("room"), {}
    add_faults(gateway)
    blocking, shared = (kind(gateway.url, wrs.api_token, retry_for=PATIENCE) for kind in (Relay, AsyncRelay))

    def in_thread(name):
        for number in range(10):
            receipts[blocking.publish(room, f"{name} {number}").cursor] = f"{name} {number}"

    async def in_task(data):
        receipts[(await shared.publish(room, data)).cursor] = data

    async def in_loop(name):
        await asyncio.gather(*(in_task(f"{name} {number}") for number in range(400)))

    with ThreadPoolExecutor(20) as threads:
        calls = [threads.submit(in_thread, f"thread {name}") for name in range(16)]
        results(calls + [threads.submit(asyncio.run, in_loop(f"loop {name}")) for name in range(3)])
    assert len(receipts) == 1360 > 2 * len(gateway.requests)
    assert {event.cursor: event.data for event in wrs.relay.history(room)} == receipts


@pytest.mark.parametrize("patches_threads", [True, False])
def test_a_gevent_timeout_affects_no_other_greenlet(wrs, stack, patches_threads):
    gateway, room = Gateway(stack, wrs), unique("room")
    code = f"""
import gevent.monkey
gevent.monkey.patch_all(thread={patches_threads})
import random
from wrs_client import Relay
relay = Relay({gateway.url!r}, {wrs.api_token!r}, retry_for=0)
relay.publish("{room}", "first")
def patient(name):
    for number in range(10):
        relay.publish("{room}", f"patient {{name}} {{number}}")
def hasty(name):
    for number in range(10):
        with gevent.Timeout(random.uniform(0, 0.02), False):
            relay.publish("{room}", f"hasty {{name}} {{number}}")
gevent.joinall([gevent.spawn(call, name) for name in range(10) for call in (hasty, patient)], raise_error=True)
"""
    program = Process(stack, [sys.executable, "-Bc", code], {"PYTHONPATH": str(PACKAGE)})
    assert program.ended() == 0, "".join(program.lines)
    sent, found = [data for request in gateway.data() for data in request], stored(wrs, room)
    assert (len(set(sent)), len(set(found))) == (len(sent), len(found))
    assert sum(data.startswith("patient") for data in found) == 100
    assert (max(map(len, gateway.requests)) > 1) == patches_threads


def test_the_real_threads_of_gevent_do_not_wait_for_each_other(wrs, stack):
    gateway, room, arrived = Gateway(stack, wrs), unique("room"), threading.Barrier(4)

    def rule(_, forward):
        arrived.wait(PATIENCE / 2)
        return forward()

    gateway.rule = rule
    code = f"""
import gevent.monkey
gevent.monkey.patch_all()
import gevent.threadpool
from wrs_client import Relay, _sharing
_sharing.PATIENCE_SECONDS = {PATIENCE}
relay, pool = Relay({gateway.url!r}, {wrs.api_token!r}, retry_for=0), gevent.threadpool.ThreadPool(4)
for call in [pool.spawn(relay.publish, "{room}", data) for data in "abcd"]:
    call.get(timeout={PATIENCE / 2})
"""
    program = Process(stack, [sys.executable, "-Bc", code], {"PYTHONPATH": str(PACKAGE)})
    assert program.ended() == 0, "".join(program.lines)
    assert sorted(stored(wrs, room)) == [*"abcd"]
