"""What the readers of a feed receive when a real Redis fails over or moves a slot. WRS_FEED_RECORDS sets the size of the feed."""

import itertools
import json
import os
import pathlib
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import httpx
import pytest
from feed_readers import Endpoint, Reader, start_programs
from processes import PATIENCE, ROOT, Broker, eventually, released
from shared_relays import API_TOKEN, Relay, cli
from test_shared_failover import Cluster, await_reply, read_until, start_server

# The default exceeds a page of a history and a webhook's batch. Together, the records exceed the window of a feed's owner.
RECORDS = int(os.environ.get("WRS_FEED_RECORDS", "2400"))
PADDING = "x" * (1_100_000 // RECORDS)
BATCH = 1_000
LONG_PATIENCE = PATIENCE * (1 + RECORDS // 10_000)
HISTORY = {"size": 2 * RECORDS, "bytes": "64MiB", "ttl": "1h"}
SETTINGS = {
    "WRS_NAMESPACES": json.dumps({"room": {"pattern": "pub-sub", "shared": True, "history": HISTORY}}),
    "WRS_HOOKS": "true",
    "WRS_HOOKS_ALLOW": "127.0.0.1/32",
}


class Application:
    """A feed with a webhook, and the messages that its sources have confirmed."""

    def __init__(self, relays: list[Relay], feed: str, sources: list[str]) -> None:
        self.relays = relays
        self.feed = feed
        self.sources = sources
        self.confirmed: list[str] = []
        self.endpoint = Endpoint(relays[0].stack)
        eventually(lambda: all(relay.request("GET", "/readyz")[0] == 200 for relay in relays), self.logs)
        settings = json.dumps({"pattern": "pub-sub", "history": HISTORY, "feed": {"channels": ["room:*"]}})
        eventually(lambda: relays[0].request("PUT", feed, settings)[0] in (200, 201), self.logs)
        hook = json.dumps({"url": self.endpoint.url, "verify": False, "since": "all", "batch": {"size": BATCH, "delay": "0s"}})
        status, response = relays[0].request("POST", f"{feed}/hooks", hook)
        assert status == 201, response

    def logs(self) -> list[list[str]]:
        return [relay.lines[-20:] for relay in self.relays]

    def fill(self, count: int) -> None:
        for start, source in zip(range(0, count, BATCH), itertools.cycle(self.sources)):
            texts = [f'"{number} {PADDING}"' for number in range(start, min(start + BATCH, count))]
            headers = {"Authorization": f"Bearer {API_TOKEN}", "Content-Type": "application/x-ndjson"}
            url = f"http://{self.relays[0].address}/channels/{source}/messages"
            httpx.post(url, content="\n".join(texts), headers=headers, timeout=PATIENCE, trust_env=False).raise_for_status()
            self.confirmed += texts

    def publish_to_each_source(self) -> None:
        for relay, source in itertools.product(self.relays, self.sources):
            text = f"live-{len(self.confirmed)}"
            relay.publish(source, text)
            self.confirmed.append(text)

    def publish_during(self, event: Callable[[], None]) -> None:
        is_done = threading.Event()

        def publish() -> None:
            # The limit keeps the feed within its retention on a slow machine.
            for _ in range(50):
                self.publish_to_each_source()
                if is_done.wait(0.05):
                    break

        with ThreadPoolExecutor(1) as pool:
            publisher = pool.submit(publish)
            try:
                event()
            finally:
                is_done.set()
            publisher.result()
        self.publish_to_each_source()

    def await_delivery(self, readers: Sequence[Reader]) -> None:
        def describe() -> object:
            return len(self.confirmed), {reader.name: len(reader.texts) for reader in readers}, self.logs()

        eventually(lambda: all(reader.has_all(self.confirmed) for reader in readers), describe, LONG_PATIENCE)

    def await_rest(self, primaries: list[Broker]) -> None:
        """Waits until the engine has stored that everything was copied and delivered."""
        eventually(lambda: not any(cli(primary, "KEYS", "*:marks:*").strip() for primary in primaries), self.logs)

        def is_delivered(relay: Relay) -> bool:
            return [hook["lag"] for hook in relay.request("GET", f"{self.feed}/hooks")[1].get("data", [])] == [0]

        eventually(lambda: all(map(is_delivered, self.relays)), self.logs)


def check_only_messages_in_flight_repeat(
    application: Application, binary: str, primaries: list[Broker], events: list[Callable[[], None]]
) -> None:
    relay, feed = application.relays[1], application.feed
    followers = start_programs(relay, binary, "follow", feed, "all")
    readers = [application.endpoint, *followers]
    application.fill(RECORDS)
    application.await_delivery(readers)
    paused_at = application.endpoint.records[RECORDS - 2].cursor

    for event in events:
        application.await_rest(primaries)
        settled = set(application.confirmed)
        before = [(len(reader.records), reader.gaps) for reader in readers]
        application.publish_during(event)
        application.await_delivery(readers)
        for reader, (count, gaps) in zip(readers, before, strict=True):
            repeats = [record for record in reader.records[count:] if record.data in settled]
            assert (len(repeats), reader.gaps - gaps) == (0, 1), reader.name

    for reader in readers:
        # A message that was in flight may have been copied twice, and a receiver can tell from its source's cursor.
        copies = {(record.data, record.source, record.source_cursor) for record in reader.records}
        assert len(copies) == len({copy[1:] for copy in copies}) == len(application.confirmed), reader.name
    for follower in followers:
        offsets = [record.offset for record in follower.records]
        assert offsets == sorted(set(offsets)), follower.name

    # A backend that was stopped meanwhile continues with the last record of the first batches.
    rest = application.confirmed[RECORDS:]
    for method in ("follow", "history"):
        for program in start_programs(relay, binary, method, feed, paused_at):
            eventually(partial(program.has_all, rest), partial(list, program.process.lines))
            assert (program.gaps, program.records[0].data) == (1, application.endpoint.records[RECORDS - 1].data), program.name


def start_with_replica(stack: ExitStack, folder: pathlib.Path) -> tuple[Broker, Broker]:
    primary, replica = (start_server(stack, folder / name) for name in "ab")
    cli(replica, "REPLICAOF", "127.0.0.1", primary.port)
    await_reply(replica, "INFO replication", "master_link_status:up")
    return primary, replica


def fail_over(primary: Broker, replica: Broker) -> None:
    await_reply(primary, "FAILOVER", "OK")
    await_reply(replica, "ROLE", "master")


def promote(replica: Broker) -> None:
    """A planned failover in Redis Cluster."""

    def is_promoted() -> bool:
        # On a busy machine, an attempt can time out.
        if sum("Manual failover timed out" in line for line in replica.server.lines) == len(attempts):
            attempts.append(cli(replica, "CLUSTER", "FAILOVER"))
        return "master" in cli(replica, "ROLE")

    attempts: list[str] = []
    eventually(is_promoted, lambda: (attempts, replica.server.lines))


def add_documented_user(servers: Sequence[Broker]) -> str:
    """Runs the manual's `ACL SETUSER`, and returns the servers' URLs for that user."""
    rules = (ROOT / "docs/shared.md").read_text().split("ACL SETUSER ")[1].split("```")[0]
    for server in servers:
        await_reply(server, f"ACL SETUSER {rules}", "OK")
    return " ".join(server.url.replace("//", "//wrs:PASSWORD@") for server in servers)


def test_a_planned_failover_repeats_only_what_was_in_flight(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    primary, replica = start_with_replica(stack, tmp_path)
    relays = [Relay(stack, binary, f"{primary.url} {replica.url}", **SETTINGS) for _ in range(2)]
    application = Application(relays, "feed:app", ["room:1", "room:2"])
    check_only_messages_in_flight_repeat(application, binary, [primary], [partial(fail_over, primary, replica)])


def test_a_failover_and_a_moved_slot_of_a_cluster_repeat_only_what_was_in_flight(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    cluster = Cluster(stack, tmp_path)
    first, second, replica = cluster.nodes
    feed = next(name for name in (f"feed:{number}" for number in range(12)) if cluster.slot(name) >= 8192)
    rooms = [f"room:{number}" for number in range(12)]
    steady = next(name for name in rooms if cluster.slot(name) < 8192)
    moving = next(name for name in rooms if cluster.slot(name) >= 8192)

    def move_slots() -> None:
        for channel in (moving, feed):
            cluster.move_slot(channel, replica, first)

    relays = [Relay(stack, binary, first.url, **SETTINGS) for _ in range(2)]
    application = Application(relays, feed, [steady, moving])
    check_only_messages_in_flight_repeat(application, binary, [first, second, replica], [partial(promote, replica), move_slots])


@pytest.mark.nightly
def test_released_relays_run_beside_new_ones_through_a_failover(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    primary, replica = start_with_replica(stack, tmp_path)
    programs = [binary, released("build-released")]
    urls = add_documented_user([primary, replica])
    new, old = (Relay(stack, program, urls, **SETTINGS) for program in programs)
    application = Application([new, old], "feed:app", ["room:1", "room:2"])
    on_new, on_old = (start_programs(relay, binary, "follow", "feed:app", "all") for relay in (new, old))
    readers = [application.endpoint, *on_new, *on_old]
    application.fill(100)
    application.await_delivery(readers)
    application.publish_during(partial(fail_over, primary, replica))
    application.await_delivery(readers)

    for reader in readers:
        assert reader.gaps >= 1, reader.name
        for source in application.sources:
            first_copies = dict.fromkeys(record.data for record in reader.records if record.source == source)
            assert list(first_copies) == new.stored(source) == old.stored(source), reader.name
    for follower in on_old:
        copies = [record.data for record in follower.records].count(application.confirmed[0])
        assert copies == 1, follower.name
    assert not [line for line in new.lines + old.lines if "malformed" in line or "feed-bypassed" in line or "old-relay" in line]


@pytest.mark.nightly
def test_released_relays_run_beside_new_ones_in_a_changing_cluster(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    programs = [binary, released("build-released")]
    cluster = Cluster(stack, tmp_path)
    first, _, replica = cluster.nodes
    urls = add_documented_user(cluster.nodes)
    relays = [Relay(stack, program, urls, **SETTINGS) for program in programs]
    room = next(name for name in (f"room:{number}" for number in range(12)) if cluster.slot(name) >= 8192)
    application = Application(relays, "feed:app", [room])
    clients = [relay.subscribe(room) for relay in relays]
    for event in (partial(promote, replica), partial(cluster.move_slot, room, replica, first)):
        application.publish_during(event)
        for relay, client in zip(relays, clients, strict=True):
            assert read_until(client, application.confirmed[-1]) == (application.confirmed, 1)
            assert relay.stored(room) == application.confirmed
    application.await_delivery([application.endpoint])
    assert not [line for relay in relays for line in relay.lines if "malformed" in line or "NOPERM" in line]
