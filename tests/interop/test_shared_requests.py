"""Leases and requests between relays on a real server. `tests/tests/in_memory/apps/shared_requests.rs` has the failures that take time."""

import json
import subprocess
from contextlib import ExitStack

from processes import PATIENCE, Broker, eventually
from shared_relays import API_TOKEN, OK, Relay, check, cli, user_token
from websockets.sync.client import connect

NODES = "wrs:{revocations}:nodes"


def live_nodes(engine: Broker) -> int:
    """One field is not a node's, and a stopped node has a negative time."""
    return sum(not value.startswith("-") for value in cli(engine, "HVALS", NODES).splitlines()) - 1


def start_two(stack: ExitStack, binary: str, engine: Broker) -> tuple[Relay, Relay]:
    one, other = Relay(stack, binary, engine.url), Relay(stack, binary, engine.url)
    eventually(lambda: one.request("GET", "/readyz")[0] == other.request("GET", "/readyz")[0] == 200, lambda: one.lines + other.lines)
    return one, other


def test_the_routes_of_a_connection_and_rechecks_reach_another_relay(stack: ExitStack, binary: str) -> None:
    engine = Broker(stack, "redis")
    one, other = start_two(stack, binary, engine)
    socket = stack.enter_context(connect(f"ws://{other.address}/connect?token={user_token('ada')}", open_timeout=PATIENCE, close_timeout=0))
    path = f"/connections/{json.loads(socket.recv(PATIENCE))['client']}"
    assert [one.request("PUT", f"{path}/token", token=user_token(user))[0] for user in ("ada", "bob")] == [200, 404]
    assert [one.request("DELETE", path)[0] for _ in range(2)] == [200, 404]
    assert one.request("POST", "/rechecks", '{"user":"ada"}') == (
        200,
        {"message": "Success: the rights were checked again.", "data": {"checked": 0, "ended": 0}},
    )

    assert live_nodes(engine) == 2
    other.process.terminate()
    other.process.wait(PATIENCE)
    assert live_nodes(engine) == 1


def test_wrs_delete_erases_a_history_everywhere(stack: ExitStack, binary: str) -> None:
    engine = Broker(stack, "redis")
    one, other = start_two(stack, binary, engine)
    client = other.subscribe("room:1")
    assert (other.post("room:1", "old"), client.frame()["data"]) == (OK, "old")
    command = [binary, "delete", "room:1", "--url", f"http://{one.address}", "--auth", API_TOKEN]
    subprocess.run(command, env={}, check=True, timeout=PATIENCE)
    assert (client.frame()["code"], one.stored("room:1")) == (4404, [])


def test_a_namespace_that_is_not_shared_gets_a_warning(stack: ExitStack, binary: str) -> None:
    engine = Broker(stack, "redis")
    namespaces = {"room": {"pattern": "pub-sub", "shared": True}, "local": {"pattern": "pub-sub"}}
    result = check(binary, engine.url, namespaces)
    assert (result.returncode, (result.stdout + result.stderr).count('is not "shared"')) == (0, 1)
    assert any("local" in line and "other relays do not see" in line for line in Relay(stack, binary, engine.url).lines)


def test_a_relay_keeps_its_connection_when_it_unsubscribes(stack: ExitStack, binary: str) -> None:
    """The client library counts no reply for `SUNSUBSCRIBE`, and waiting for one would end in a timeout."""
    engine = Broker(stack, "redis")
    relay = Relay(stack, binary, engine.url)
    relay.subscribe("room:1").socket.close()
    eventually(lambda: "cmdstat_sunsubscribe" in cli(engine, "INFO", "commandstats"), lambda: relay.lines)
    subscriber = relay.subscribe("room:2")
    relay.publish("room:2", "after")
    assert subscriber.frame()["data"] == "after"
    assert "".join(relay.lines).count("engine-connected") == 1
