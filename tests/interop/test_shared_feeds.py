"""Feeds with shared sources on a real redis-server and a Redis Cluster."""

import json
import pathlib
import re
import urllib.request
from contextlib import ExitStack

import pytest
from processes import PATIENCE, Broker, Process, eventually
from shared_relays import API_TOKEN, OK, Relay, cli
from test_shared_failover import Cluster

FEED = json.dumps({"pattern": "pub-sub", "durable": True, "feed": {"channels": ["room:*"]}})


def has_copied(relay: Relay) -> bool:
    request = urllib.request.Request(f"http://{relay.address}/metrics", headers={"Authorization": f"Bearer {API_TOKEN}"})
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=PATIENCE) as response:
        return bool(re.search(r"^wrs_feed_records_total\S+ [1-9]", response.read().decode(), re.MULTILINE))


@pytest.mark.parametrize("is_cluster", [False, True])
def test_every_confirmed_message_is_copied_although_the_owner_is_killed(
    stack: ExitStack, binary: str, tmp_path: pathlib.Path, is_cluster: bool
) -> None:
    engine = Cluster(stack, tmp_path).nodes[0] if is_cluster else Broker(stack, "redis")
    relays = [Relay(stack, binary, engine.url) for _ in range(2)]
    for relay in relays:
        relay.await_status("ada", 200)
    eventually(lambda: relays[0].request("PUT", "feed:app", FEED)[0] in (200, 201), lambda: relays[0].lines)
    relays[0].publish("room:0", "0")
    eventually(lambda: any(map(has_copied, relays)), lambda: [relay.lines for relay in relays])
    owner, other = relays if has_copied(relays[0]) else relays[::-1]

    for number in range(1, 100):
        assert (owner if number <= 50 else other).post(f"room:{number % 7}", str(number)) == OK
        if number == 50:
            owner.stop()
    eventually(lambda: len(set(other.stored("feed:app"))) == 100, lambda: (other.stored("feed:app"), other.lines))
    copies = list(dict.fromkeys(map(int, other.stored("feed:app"))))
    assert sorted(copies, key=lambda number: number % 7) == sorted(range(100), key=lambda number: number % 7)
    assert other.request("DELETE", "feed:app")[0] == 200
    # Only the records of its publishers remain, until they expire.
    for key in cli(engine, "KEYS", "*feed:app*").split():
        assert key.endswith(":publishers") or "}:~" in key
        assert 0 < int(cli(engine, "TTL", key)) <= 360


def test_the_command_line_creates_a_shared_feed(stack: ExitStack, binary: str) -> None:
    relay = Relay(stack, binary, Broker(stack, "redis").url)
    relay.await_status("ada", 200)
    command = [binary, "create", "pub-sub", "--name", "feed:app", "--durable", "--feed", "room:*"]
    create = Process(stack, [*command, "--url", f"http://{relay.address}"], {"WRS_AUTH_TOKEN": API_TOKEN})
    assert create.process.wait(PATIENCE) == 0, create.lines
    create.logged("only as safe")
