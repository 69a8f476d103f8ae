"""Shared channels on real Sentinels and a real Redis Cluster."""

import pathlib
import re
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from processes import Broker, eventually, reserve_port
from shared_relays import OK, Relay, Subscriber, check, cli

# A replica need not wait for others to join its first sync.
QUICK_SYNC = ("--repl-diskless-sync-delay", "0")


def await_reply(server: Broker, command: str, text: str) -> None:
    eventually(lambda: text in cli(server, *command.split()), lambda: (command, server.server.lines))


def start_server(stack: ExitStack, folder: pathlib.Path, *arguments: str) -> Broker:
    folder.mkdir()
    return Broker(stack, "redis", "--dir", str(folder), *QUICK_SYNC, *arguments)


def test_sentinels_lead_to_the_new_primary(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    old, new = (start_server(stack, tmp_path / name) for name in "ab")
    (config := tmp_path / "sentinel.conf").write_text(f"sentinel monitor main 127.0.0.1 {old.port} 1\n")
    dead = Broker(stack, "redis")
    dead.server.stop()
    sentinel = Broker(stack, "redis", "--sentinel", config=config)
    relay = Relay(stack, binary, f"{dead.url} {sentinel.url}?sentinel=main")
    client = relay.subscribe("room:1")
    relay.publish("room:1", "first")
    assert client.frame()["data"] == "first"
    assert relay.request("POST", "/revocations", '{"user":"ada","ban":-1}')[0] == 200

    # The first replica changes the replication id, which causes no gap.
    cli(new, "REPLICAOF", "127.0.0.1", old.port)
    await_reply(new, "INFO replication", "master_link_status:up")
    relay.publish("room:1", "second")
    assert client.frame()["data"] == "second"
    await_reply(new, "LLEN wrs:{room:1}", "3")

    # A Sentinel looks for replicas only every 10 seconds, or when it starts to monitor.
    cli(sentinel, "SENTINEL", "REMOVE", "main")
    relay.logged("knows no primary named main")
    cli(sentinel, "SENTINEL", "MONITOR", "main", "127.0.0.1", old.port, "1")
    await_reply(sentinel, "SENTINEL FAILOVER main", "OK")
    relay.logged(f"engine-connected.*:{new.port}")
    client.expect_reset("first", "second")
    relay.publish("room:1", "third")
    assert (client.frame()["data"], cli(new, "LLEN", "wrs:{room:1}").strip()) == ("third", "4")
    Relay(stack, binary, f"{sentinel.url}?sentinel=main").await_status("ada", 401)


def start_sentinel(stack: ExitStack, folder: pathlib.Path, primary: Broker) -> Broker:
    (config := folder / f"{len(list(folder.iterdir()))}.conf").write_text(f"sentinel monitor main 127.0.0.1 {primary.port} 1\n")
    return Broker(stack, "redis", "--sentinel", config=config)


def test_the_check_passes_beside_a_silent_server(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    silent = f"redis://127.0.0.1:{stack.enter_context(socket.create_server(('127.0.0.1', 0))).getsockname()[1]}"
    primary = Broker(stack, "redis")
    for url in (f"{start_sentinel(stack, tmp_path, primary).url}?sentinel=main", primary.url):
        result = check(binary, f"{silent} {url}")
        assert (result.returncode, primary.port in result.stdout) == (0, True), result.stderr


def test_a_relay_leaves_a_primary_without_replicas_that_most_sentinels_have_replaced(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    # As in a partition, the first Sentinel knows neither the others nor their primary.
    old, new = (start_server(stack, tmp_path / name) for name in "ab")
    sentinels = [start_sentinel(stack, tmp_path, primary).url for primary in (old, new, new)]
    relay = Relay(stack, binary, " ".join(sentinels) + "?sentinel=main")
    relay.publish("room:1", "first")
    cli(old, "CONFIG", "SET", "min-replicas-to-write", "1")
    relay.publish("room:1", "second")
    assert "second" in cli(new, "--no-raw", "LRANGE", "wrs:{room:1}", "0", "-1")


def test_the_documented_sentinel_failover_keeps_every_confirmed_message(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    manual = (pathlib.Path(__file__).resolve().parents[2] / "docs/shared.md").read_text()
    steps = re.findall(r"^\d\. .*?`(.+?)`", manual.split("### Planned failovers")[1].split("\n#")[0], re.MULTILINE)
    pause, role, fail_over, locate, demote, unpause = (step.replace(" NAME", " main") for step in steps)
    old, new = (start_server(stack, tmp_path / name) for name in "ab")
    cli(new, "REPLICAOF", "127.0.0.1", old.port)
    await_reply(new, "INFO replication", "master_link_status:up")
    (config := tmp_path / "sentinel.conf").write_text(f"sentinel monitor main 127.0.0.1 {old.port} 1\n")
    sentinel = Broker(stack, "redis", "--sentinel", config=config)
    await_reply(sentinel, "SENTINEL REPLICAS main", "master-link-status\nok")
    relay = Relay(stack, binary, f"{sentinel.url}?sentinel=main")
    confirmed, is_done = list[str](), threading.Event()

    def publish() -> None:
        while not is_done.wait(0.02):
            relay.publish("room:1", str(len(confirmed)))
            confirmed.append(str(len(confirmed)))

    def await_publishes() -> None:
        count = len(confirmed)
        eventually(lambda: len(confirmed) > count + 3, lambda: relay.lines)

    def has_caught_up() -> bool:
        _role, own_offset, _host, _port, replica_offset = cli(old, role).split()
        return own_offset == replica_offset

    with ThreadPoolExecutor(1) as pool:
        publisher = pool.submit(publish)
        try:
            await_publishes()
            await_reply(old, pause, "OK")
            eventually(has_caught_up, lambda: old.server.lines)
            await_reply(sentinel, fail_over, "OK")
            await_reply(sentinel, locate, new.port)
            await_reply(old, demote.replace("HOST PORT", f"127.0.0.1 {new.port}"), "OK")
            await_reply(old, unpause, "OK")
            await_publishes()
        finally:
            is_done.set()
        publisher.result()
    assert relay.stored("room:1") == confirmed


class Cluster:
    """Two primaries with half of the slots each, and a replica of the second."""

    def __init__(self, stack: ExitStack, folder: pathlib.Path) -> None:
        self.nodes, self.ids = list[Broker](), list[str]()
        for name in "abc":
            bus = reserve_port(stack)
            flags = f"--cluster-enabled yes --cluster-port {bus} --cluster-require-full-coverage no --cluster-allow-replica-migration no"
            node = start_server(stack, folder / name, *flags.split())
            self.ids.append(cli(node, "CLUSTER", "MYID").strip())
            cli(node, "CLUSTER", "SET-CONFIG-EPOCH", str(len(self.ids)))
            for other in self.nodes:
                cli(other, "CLUSTER", "MEET", "127.0.0.1", node.port, bus)
            self.nodes.append(node)
        first, second, replica = self.nodes
        cli(first, "CLUSTER", "ADDSLOTSRANGE", "0", "8191")
        cli(second, "CLUSTER", "ADDSLOTSRANGE", "8192", "16383")
        await_reply(replica, f"CLUSTER REPLICATE {self.ids[1]}", "OK")
        await_reply(replica, "INFO replication", "master_link_status:up")
        for node in self.nodes:
            await_reply(node, "CLUSTER INFO", "cluster_state:ok\ncluster_slots_assigned:16384")

    def slot(self, channel: str) -> int:
        return int(cli(self.nodes[0], "CLUSTER", "KEYSLOT", f"wrs:{{{channel}}}"))

    def move_slot(self, channel: str, source: Broker, target: Broker) -> None:
        """Moves a channel's slot one key at a time."""
        slot = str(self.slot(channel))
        source_id, target_id = (self.ids[self.nodes.index(node)] for node in (source, target))
        await_reply(target, f"CLUSTER SETSLOT {slot} IMPORTING {source_id}", "OK")
        await_reply(source, f"CLUSTER SETSLOT {slot} MIGRATING {target_id}", "OK")
        while key := cli(source, "CLUSTER", "GETKEYSINSLOT", slot, "1").strip():
            assert cli(source, "MIGRATE", "127.0.0.1", target.port, key, "0", "60000").strip() in ("OK", "NOKEY")
        for node in (target, source):
            await_reply(node, f"CLUSTER SETSLOT {slot} NODE {target_id}", "OK")


def read_until(client: Subscriber, last: str) -> tuple[list[str], int]:
    """Returns the messages since the last reset, and the number of resets."""
    messages, resets = list[str](), 0
    while messages[-1:] != [last]:
        frame = client.frame()
        assert frame.get("event") is None or (frame["event"], frame["lost"]) == ("gap", None), frame
        messages, resets = ([], resets + 1) if "event" in frame else ([*messages, frame["data"]], resets)
    return messages, resets


def test_a_slot_moves_and_a_primary_fails_under_load(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    cluster = Cluster(stack, tmp_path)
    first, second, replica = cluster.nodes
    names = [f"room:{number}" for number in range(12)]
    steady, moving, *_ = (name for name in names if cluster.slot(name) < 8192)
    failing = next(name for name in names if cluster.slot(name) >= 8192)
    result = check(binary, replica.url)
    assert (result.returncode, first.url in result.stdout, second.url in result.stdout) == (0, True, True), result.stderr
    writer, reader = (Relay(stack, binary, url) for url in (replica.url, second.url))
    clients = {name: reader.subscribe(name) for name in (steady, moving, failing)}
    confirmed, is_done = {name: list[str]() for name in clients}, threading.Event()

    def publish(name: str) -> None:
        for number in range(900):
            if is_done.wait(0.02):
                break
            if writer.post(name, str(number)) == OK:
                confirmed[name].append(str(number))
            else:
                assert name != steady

    def await_publishes() -> None:
        counts = {name: len(messages) for name, messages in confirmed.items()}
        eventually(lambda: all(len(confirmed[name]) > count + 3 for name, count in counts.items()), lambda: writer.lines)

    with ThreadPoolExecutor(len(clients)) as pool:
        publishers = [pool.submit(publish, name) for name in clients]
        try:
            await_publishes()
            slot = str(cluster.slot(moving))
            cli(second, "CLUSTER", "SETSLOT", slot, "IMPORTING", cluster.ids[0])
            cli(first, "CLUSTER", "SETSLOT", slot, "MIGRATING", cluster.ids[1])
            assert cli(first, "MIGRATE", "127.0.0.1", second.port, f"wrs:{{{moving}}}", "0", "60000").strip() == "OK"
            # While the slot moves, a new subscriber gets the old messages and later ones.
            late = writer.subscribe(moving)
            await_publishes()
            assert read_until(late, newest := confirmed[moving][-1]) == (confirmed[moving][: confirmed[moving].index(newest) + 1], 0)
            for node in (second, first):
                cli(node, "CLUSTER", "SETSLOT", slot, "NODE", cluster.ids[1])
            await_publishes()
            await_reply(replica, "CLUSTER NODES", f" {slot} 8192-16383")
            second.server.stop()
            cli(replica, "CLUSTER", "FAILOVER", "TAKEOVER")
            await_publishes()
        finally:
            is_done.set()
        [publisher.result() for publisher in publishers]

    for name, client in clients.items():
        writer.publish(name, "last")
        messages, resets = read_until(client, "last")
        assert messages == reader.stored(name)
        numbers = [int(number) for number in messages[:-1]]
        assert numbers == sorted(set(numbers))
        if name == steady:
            assert (messages, resets) == ([*confirmed[name], "last"], 0)
        else:
            assert resets > 0 and messages[:4] == confirmed[name][:4]
