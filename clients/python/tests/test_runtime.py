"""What only the Python package has to get right: threads, event loops, forks and signals. Also its requests, and its test server."""

import asyncio
import copy
import gc
import json
import logging
import os
import pickle
import signal
import socket
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import TYPE_CHECKING

import pytest
from support import (
    PATIENCE,
    both_clients,
    script,
    tasks,
    unique,
    until,
    work,
    working,
)
from wrs_client import AsyncRelay, Nack, Relay, RelayError, Task
from wrs_client.testing import Server, ServerError

if TYPE_CHECKING:
    from wrs_client import Task as CheckedTask


class Incomplete(Nack):
    def __init__(self):
        """It does not call `super`, so it has no `delay`."""


async def coroutine(task):
    raise AssertionError("must not run")


def generator(task):
    yield


async def async_generator(task):
    yield


@pytest.mark.parametrize(
    ("kind", "handler"),
    [
        (Relay, coroutine),
        (Relay, lambda task: coroutine(task)),
        *(
            (kind, handler)
            for kind in (Relay, AsyncRelay)
            for handler in (generator, async_generator, None, lambda: None, lambda task, more: None)
        ),
    ],
)
def test_a_handler_that_cannot_run_ends_the_worker_and_uses_no_attempt(wrs, kind, handler):
    jobs = unique("jobs")
    for data in "abc":
        wrs.relay.publish(jobs, data)
    with pytest.raises(TypeError, match="handler"):
        work(kind, wrs, jobs, handler, concurrency=2, stop=threading.Event())
    assert tasks(wrs, jobs) == [("ready", 0)] * 3


@both_clients
def test_a_handler_can_be_annotated_with_a_name_that_only_a_type_checker_imports(wrs, kind):
    jobs, ran = unique("jobs"), []

    def handle(task: CheckedTask) -> None:
        ran.append(task.data)

    wrs.relay.publish(jobs, "a")
    with working(kind, wrs, jobs, handle) as worker:
        until(lambda: bool(ran) or worker.done(), True)
    assert ran == ["a"]


def test_an_asyncio_worker_awaits_whatever_a_decorator_returns(wrs):
    jobs, ran = unique("jobs"), []

    async def handle(task):
        ran.append(task.data)

    async def forgets_to_await(task):
        return handle(task)

    wrs.relay.publish(jobs, "one")
    with working(AsyncRelay, wrs, jobs, forgets_to_await):
        until(lambda: tasks(wrs, jobs), [])
    assert ran == ["one"]


@both_clients
def test_a_task_whose_handler_returns_a_future_waits_for_it(wrs, kind):
    jobs = unique("jobs")
    wrs.relay.publish(jobs, "one")
    with ThreadPoolExecutor() as threads, working(kind, wrs, jobs, lambda task: threads.submit(int, task.data)):
        until(lambda: tasks(wrs, jobs), [("dead", 2)])


@both_clients
@pytest.mark.parametrize(
    "error",
    [
        SystemExit(2),
        StopIteration(),
        asyncio.CancelledError(),
        Nack("invalid", delay="soon"),
        Nack("negative", delay=-1),
        Incomplete(),
    ],
    ids=repr,
)
def test_any_exception_fails_only_its_attempt(wrs, kind, error):
    jobs, ran = unique("jobs"), []

    def handle(task):
        ran.append(task.data)
        if task.data == "bad":
            raise error

    for data in ("bad", "good"):
        wrs.relay.publish(jobs, data)
    with working(kind, wrs, jobs, handle):
        until(lambda: tasks(wrs, jobs), [("dead", 2)])
    assert sorted(ran) == ["bad", "bad", "good"]
    assert wrs.relay.request("GET", f"/channels/{jobs}/dead")["data"][0]["reason"] == "nack"


def test_handlers_keep_their_threads_and_see_no_event_loop(wrs):
    jobs, threads = unique("jobs"), []

    def handle(task):
        asyncio.run(asyncio.sleep(0))
        threads.append(threading.current_thread())

    for data in "abcd":
        wrs.relay.publish(jobs, data)
    with working(Relay, wrs, jobs, handle):
        until(lambda: len(threads), 4)
    assert len(set(threads)) == 1
    until(threads[0].is_alive, False)


def test_a_worker_continues_after_the_main_thread_has_ended(wrs, stack):
    jobs = unique("jobs")
    worker = script(
        stack,
        wrs,
        f"""
stop = threading.Event()
def run():
    threading.main_thread().join()
    print("alone")
    Relay(URL, API).work("{jobs}", lambda task: (print("ran"), stop.set()), stop=stop)
threading.Thread(target=run).start()
""",
    )
    worker.logged("alone")
    wrs.relay.publish(jobs, "one")
    assert (worker.process.wait(PATIENCE), tasks(wrs, jobs)) == (0, [])
    worker.logged("ran")


@pytest.mark.parametrize("how", ["cancel", "shutdown"])
def test_a_cancelled_asyncio_worker_gives_its_task_back(wrs, how):
    jobs = unique("jobs")
    wrs.relay.publish(jobs, "slow")

    async def main():
        started = asyncio.Event()

        async def handle(task):
            started.set()
            await asyncio.sleep(PATIENCE)

        worker = asyncio.create_task(AsyncRelay(wrs.url, wrs.api_token).work(jobs, handle, stop=asyncio.Event()))
        await asyncio.wait_for(started.wait(), PATIENCE)
        if how == "cancel":
            worker.cancel()
            await asyncio.wait([worker])

    asyncio.run(main())
    assert tasks(wrs, jobs) == [("ready", 0)]


def test_a_deleted_channel_is_reported_as_gone_the_second_time(wrs):
    jobs = unique("jobs")
    wrs.relay.publish(jobs, "task")
    assert [wrs.relay.delete_channel(jobs), wrs.relay.delete_channel(jobs)] == [True, False]


def test_a_cancelled_task_is_noticed_long_before_a_third_of_its_lease(wrs, caplog):
    jobs, seen = unique("jobs"), []
    caplog.set_level(logging.INFO, "wrs_client")
    cursor = wrs.relay.publish(jobs, "slow").cursor
    with working(
        Relay,
        wrs,
        jobs,
        lambda task: seen.append(wrs.relay.cancel(jobs, task.cursor) and task.cancelled.wait(PATIENCE)),
        lease=3600,
    ):
        until(lambda: seen, [True])
    assert [record.getMessage() for record in caplog.records if record.name == "wrs_client"] == [
        f"Task {cursor} was cancelled."
    ]


def test_a_forked_child_can_be_terminated_and_gets_the_task(wrs, stack):
    jobs = unique("jobs")
    wrs.relay.publish(jobs, "one")
    worker = script(
        stack,
        wrs,
        f"""
import multiprocessing
def handle(task):
    child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[{PATIENCE}])
    child.start()
    child.terminate()
    child.join()
    with multiprocessing.get_context("fork").Pool(1) as pool:
        print("child", child.exitcode, pool.apply(getattr, [task, "data"]))
Relay(URL, API).work("{jobs}", handle)
""",
    )
    worker.logged(f"child -{signal.SIGTERM:d} one")


def test_a_task_can_be_copied():
    task = Task(kind="message", data=b"\xff", attempt=2, queue="jobs:1")
    assert not pickle.loads(pickle.dumps(task)).cancelled.is_set()
    task.cancelled.set()
    for other in (pickle.loads(pickle.dumps(task)), copy.deepcopy(task)):
        assert (other, other.queue, other.cancelled.is_set()) == (task, "jobs:1", True)


@pytest.mark.parametrize("body", ["print('own handler')", "print('own handler') or sys.exit(0)"])
def test_the_signal_handler_of_the_program_is_called_too(wrs, stack, tmp_path, body):
    jobs = unique("jobs")
    wrs.relay.publish(jobs, "one")
    worker = script(
        stack,
        wrs,
        f"""
signal.signal(signal.SIGTERM, lambda *_: {body})
def handle(task):
    print("started")
    while not os.path.exists("{tmp_path}/finish"):
        time.sleep(0.02)
Relay(URL, API).work("{jobs}", handle)
""",
    )
    worker.logged("started")
    worker.process.terminate()
    worker.logged("own handler")
    (tmp_path / "finish").touch()
    assert (worker.process.wait(PATIENCE), tasks(wrs, jobs)) == (0, [])


def test_one_async_relay_serves_many_event_loops_and_closes_their_connections(wrs):
    room, relay = unique("room"), AsyncRelay(wrs.url, wrs.api_token, retry_for=0)
    gc.collect()
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", ResourceWarning)
        for number in range(3):
            asyncio.run(relay.publish(room, number))
        with ThreadPoolExecutor(4) as threads:
            list(threads.map(lambda number: asyncio.run(relay.publish(room, number)), range(3, 20)))
        relay = None
        gc.collect()
    assert (sorted(message.json() for message in wrs.relay.history(room)), caught) == (list(range(20)), [])


def test_the_blocking_client_starts_no_thread_and_works_inside_an_event_loop(wrs):
    room, before = unique("room"), set(threading.enumerate())

    async def main():
        with Relay(wrs.url, wrs.api_token) as relay:
            relay.publish(room, "hello")
            assert set(threading.enumerate()) <= before
            return next(relay.follow(room, since="all")).data

    assert asyncio.run(main()) == "hello"


def test_a_closed_client_refuses_calls_until_it_is_entered_again(wrs):
    relay = Relay(wrs.url, wrs.api_token)
    relay.close()
    with pytest.raises(RuntimeError, match="closed"):
        relay.publish("room:1", "hello")
    with relay:
        assert relay.publish("room:1", "hello").cursor


def test_follow_and_history_report_evicted_messages(wrs):
    room = unique("short")
    for data in "abcde":
        wrs.relay.publish(room, data)
    with wrs.relay.follow(room, since="all") as events:
        assert [(event.kind, event.lost or event.data) for _, event in zip(range(3), events)] == [
            ("gap", 3),
            ("message", "d"),
            ("message", "e"),
        ]
    assert next(wrs.relay.follow(room, since="-1")).data == "e"
    assert [
        ([m.data for m in history], history.has_gap)
        for history in (wrs.relay.history(room), wrs.relay.history(room, "-1"))
    ] == [(["d", "e"], True), (["e"], False)]


def test_a_with_block_subscribes_first_and_unsubscribes_last(wrs):
    room = unique("live")
    clients = lambda: wrs.relay.request("GET", f"/channels/{room}")["data"]["clients"]
    with wrs.relay.follow(room) as events:
        wrs.relay.publish(room, "blocking")
        assert next(events).data == "blocking"
    until(clients, 0)

    async def main():
        async with AsyncRelay(wrs.url, wrs.api_token) as relay:
            async with relay.follow(room) as events:
                await relay.publish(room, "asyncio")
                assert (await anext(events)).data == "asyncio"
            assert [event async for event in events] == []
            await events.aclose()
            await asyncio.to_thread(until, clients, 0)

    asyncio.run(main())
    with pytest.raises(RelayError) as raised, Relay(wrs.url, wrs.token("ada")).follow(room):
        pass
    assert raised.value.code == "may-not-receive"


def test_leaving_the_loop_unsubscribes(wrs):
    room = unique("room")
    wrs.relay.publish(room, "hello")
    for _ in wrs.relay.follow(room, since="all"):
        break
    until(lambda: wrs.relay.request("GET", f"/channels/{room}")["data"]["clients"], 0)


def test_history_reads_all_pages_and_a_closed_stream(wrs):
    room = unique("room")
    for start in range(0, 2100, 700):
        wrs.relay.request(
            "POST",
            "/messages",
            {"messages": [{"channels": [room], "data": number} for number in range(start, start + 700)]},
        )
    history = wrs.relay.history(room)
    assert ([message.json() for message in history], history.has_gap, history.is_closed) == (
        list(range(2100)),
        False,
        False,
    )
    wrs.relay.close_stream(room)
    rest = wrs.relay.history(room, since=history[-2].cursor)
    assert (rest, rest.is_closed) == (history[-1:], True)
    *_, end = wrs.relay.follow(room, since="now")
    assert (wrs.relay.history(room, since=end.cursor), wrs.relay.history(unique("room"))) == ([], [])


@pytest.fixture(params=["channel", "feed", "outage"])
def waiting(request, wrs, caplog, monkeypatch):
    """A URL, a function that returns an iterator of a client, and one that tells whether its reader is waiting."""
    # Only `close` can end these waits in time.
    monkeypatch.setattr("wrs_client._follow.HEARTBEAT", "5m")
    monkeypatch.setattr("wrs_client._http.RESPONSE_SECONDS", 3 * PATIENCE)
    monkeypatch.setattr("wrs_client._http.Backoff.after", lambda *_: 3 * PATIENCE)
    name = unique("feed" if request.param == "feed" else "room")
    if request.param == "outage":
        with socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            yield (
                f"http://127.0.0.1:{closed.getsockname()[1]}",
                lambda relay: relay.follow(name),
                lambda: bool(caplog.messages),
            )
        return

    def has_client():
        return wrs.relay.request("GET", f"/channels/{name}")["data"]["clients"] == 1

    if request.param == "feed":
        wrs.relay.create_feed(name, [unique("room")])
        yield wrs.url, lambda relay: (iter if isinstance(relay, Relay) else aiter)(relay.follow_feed(name)), has_client
    else:
        wrs.relay.publish(name, "earlier")
        yield wrs.url, lambda relay: relay.follow(name), has_client
    until(has_client, False)
    assert caplog.get_records("call") == []


def test_another_thread_can_close_a_follow(wrs, waiting):
    url, follow, is_waiting = waiting
    events, received = follow(Relay(url, wrs.api_token)), []
    reader = threading.Thread(target=lambda: received.append(list(events)), daemon=True)
    reader.start()
    until(is_waiting, True)
    events.close()
    reader.join(PATIENCE)
    assert received == [[]]


def test_another_task_can_close_a_follow(wrs, waiting):
    url, follow, is_waiting = waiting

    async def main():
        events = follow(AsyncRelay(url, wrs.api_token))
        reader = asyncio.ensure_future(anext(events, "ended"))
        await asyncio.to_thread(until, is_waiting, True)
        await events.aclose()
        assert await asyncio.wait_for(reader, PATIENCE) == "ended"

    asyncio.run(main())


def test_a_publish_to_many_channels_is_split_into_requests(wrs):
    name = unique("live")
    assert len(wrs.relay.publish([f"{name}:{number}" for number in range(1001)], "hello")) == 1001
    rooms = [unique("room") for _ in range(100)]
    receipts = wrs.relay.publish([*rooms, rooms[0]], "x" * 200_000)
    assert [[message.cursor for message in wrs.relay.history(room)] for room in (rooms[0], rooms[-1])] == [
        [receipts[-1].cursor],
        [receipts[-2].cursor],
    ]
    assert wrs.relay.publish([], "hello") == []


def test_a_publish_to_many_channels_retries_each_and_names_those_that_remain(wrs):
    live, full, closed = unique("live"), unique("tiny"), unique("room")
    blocker = wrs.relay.publish(full, "blocker")
    wrs.relay.close_stream(closed)
    with pytest.raises(RelayError) as raised:
        Relay(wrs.url, wrs.api_token, retry_for=0).publish([live, full, closed], "first")
    assert {channel: error.code for channel, error in raised.value.failed.items()} == {
        full: "queue-full",
        closed: "closed",
    }

    with wrs.relay.follow(live) as events, ThreadPoolExecutor() as threads:
        publishing = threads.submit(wrs.relay.publish, [live, full], "second")
        assert next(events).data == "second"
        wrs.relay.cancel(full, blocker.cursor)
        assert publishing.result(PATIENCE)[1].cursor
        wrs.relay.publish(live, "last")
        assert next(events).data == "last"


def test_a_numeric_group_causes_no_warning(wrs, caplog):
    jobs = unique("jobs")
    cursor = wrs.relay.publish(jobs, "one", group=42).cursor
    assert (wrs.relay.request("GET", f"/channels/{jobs}/tasks/{cursor}")["data"]["group"], caplog.messages) == (
        "42",
        [],
    )


@pytest.fixture
def proxy(stack):
    """The URL of a server that responds with a proxy's 503 page, and the targets of its requests."""
    targets = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            targets.append(self.path)
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_error(503)

    server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
    threading.Thread(target=server.serve_forever, args=[0.02]).start()
    stack.callback(server.shutdown)
    return f"http://127.0.0.1:{server.server_port}", targets


def test_a_post_is_not_repeated_after_the_503_of_a_proxy(wrs, proxy):
    url, targets = proxy
    with pytest.raises(RelayError) as raised:
        Relay(url).request("POST", "/channels/room:1/messages", "hello")
    assert (raised.value.status, raised.value.is_uncertain, len(targets)) == (503, True, 1)
    full = unique("tiny")
    wrs.relay.publish(full, "blocker")
    with pytest.raises(RelayError) as raised:
        Relay(wrs.url, wrs.api_token, retry_for=0).request("POST", f"/channels/{full}/messages", "hello")
    assert (raised.value.status, raised.value.is_uncertain) == (503, False)


def test_the_proxy_of_the_environment_is_not_used_for_loopback(wrs, proxy, monkeypatch):
    url, targets = proxy
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HTTP_PROXY", url)
    for host in ("127.0.0.1", "localhost"):
        local = wrs.url.replace("127.0.0.1", host)
        Relay(local, wrs.api_token, retry_for=0).publish("room:1", "direct")
        asyncio.run(AsyncRelay(local, wrs.api_token, retry_for=0).publish("room:1", "direct"))
    with pytest.raises(RelayError):
        Relay("http://relay.invalid", retry_for=0).publish("room:1", "through the proxy")
    assert targets == ["http://relay.invalid/messages?keys=strict&errors=each"]


@pytest.mark.parametrize(("name", "value"), [("all_proxy", "socks4://127.0.0.1:1"), ("no_proxy", "localhost,fd00::/8")])
def test_an_unsupported_proxy_setting_does_not_matter_for_loopback(wrs, monkeypatch, name, value):
    monkeypatch.setenv(name, value)
    assert Relay(wrs.url, wrs.api_token, retry_for=0).publish("room:1", "direct").cursor
    assert asyncio.run(AsyncRelay(wrs.url, wrs.api_token, retry_for=0).publish("room:1", "direct")).cursor


def test_the_test_server_has_the_namespaces_of_init_and_leaves_nothing(binary, monkeypatch, tmp_path):
    monkeypatch.setenv("WRS_BIN", binary)
    monkeypatch.setenv("WRS_MAX_MESSAGE_SIZE", "nonsense")
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    server = Server()
    token = server.token("ada")
    with server:
        Relay(server.url, token).publish("room:lobby", "hello")
        server.relay.publish("jobs:mail", "kept")
        assert [message.user for message in server.relay.history("room:lobby")] == ["ada"]
        server.restart()
        assert tasks(server, "jobs:mail") == [("ready", 0)]
        server.reset()
        assert server.relay.request("GET", "/channels")["data"] == []
    assert list(tmp_path.iterdir()) == []
    with pytest.raises(RelayError):
        Relay(server.url, retry_for=0).request("GET", "/readyz")


def test_the_test_server_takes_only_the_namespaces_of_a_production_file(binary, monkeypatch, tmp_path):
    monkeypatch.setenv("WRS_BIN", binary)
    namespaces = {
        "chat": {"pattern": "pub-sub", "history": True, "shared": True},
        "news": {"pattern": "pub-sub", "bridge": "both"},
    }
    (tmp_path / "namespaces.json").write_text(json.dumps(namespaces))
    with socket.create_server(("127.0.0.1", 0)) as other:
        address = f"127.0.0.1:{other.getsockname()[1]}"
        settings = f'engine = "redis://{address}"\nbridge = "nats://{address}"\nauth-token-file = "missing"\nnamespaces = "namespaces.json"\n'
        (tmp_path / "wrs.toml").write_text(settings, encoding="utf-16")
        with Server(config=tmp_path / "wrs.toml") as server:
            assert len(server.relay.publish(["chat:1", "news:1"], "hello")) == 2
        other.setblocking(False)
        with pytest.raises(BlockingIOError):
            other.accept()


@pytest.mark.parametrize(
    ("config", "wanted"),
    [('[namespaces.room]\npatern = "pub-sub"', "(?s)exited.*patern"), ("[namespaces", "wrs.toml:1: invalid TOML")],
)
def test_the_test_server_says_why_it_cannot_start(binary, monkeypatch, tmp_path, config, wanted):
    monkeypatch.setenv("WRS_BIN", binary)
    (tmp_path / "wrs.toml").write_text(config)
    with pytest.raises(ServerError, match=wanted), Server(config=tmp_path / "wrs.toml"):
        pass
