"""Shared channels on one real redis-server."""

import itertools
import json
import pathlib
import random
import re
import signal
import socket
import threading
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from typing import Any

import httpx
import pytest
import trustme
from processes import PATIENCE, Broker, eventually
from shared_relays import API_TOKEN, OK, UNAVAILABLE, Relay, check, cli, user_token
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect
from websockets.typing import Subprotocol

ROOT = pathlib.Path(__file__).resolve().parents[2]


def follow(relay: Relay, transport: str, cursor: str) -> Generator[tuple[str, str]]:
    """Yields the cursor and the data of each message in room:1 after a cursor. Anything but an exact resume fails."""
    channel, query = f"{relay.address}/channels/room:1", f"auth={API_TOKEN}&since={cursor}"
    if transport == "connect":
        client = relay.subscribe("room:1", cursor)
        with client.socket:
            assert client.opened["resume"] == "exact"
            yield from ((message["cursor"], message["data"]) for message in iter(client.frame, None))
    elif transport == "websocket":
        with connect(f"ws://{channel}/connect?{query}", subprotocols=[Subprotocol("wrs.cursor")], open_timeout=PATIENCE, close_timeout=0) as raw:
            assert json.loads(str(raw.recv(PATIENCE)).removeprefix("!open "))["resume"] == "exact"
            while True:
                cursor, data = str(raw.recv(PATIENCE)).split("\n")
                yield cursor, data
    elif transport == "poll":
        while True:
            page = relay.request("GET", f"room:1/messages?since={cursor}&wait=30s")[1]
            assert page["resume"] == "exact"
            yield from ((cursor := message["cursor"], message["data"]) for message in page["data"])
    else:
        with httpx.stream("GET", f"http://{channel}/{transport}?{query}", timeout=PATIENCE, trust_env=False) as response:
            for line in response.iter_lines():
                field, _, value = line.partition(": ")
                if field == "id":
                    cursor = value
                elif '"resume"' in line:
                    assert '"resume":"exact"' in line
                elif field == "data":
                    yield cursor, value
                elif line.startswith("{"):
                    yield json.loads(line)["cursor"], json.loads(line)["data"]


def test_clients_of_every_transport_switch_relays_and_see_one_sequence(stack: ExitStack, each_binary: str) -> None:
    engine, choose = Broker(stack, "redis"), random.Random(1)
    relays = [Relay(stack, each_binary, engine.url) for _ in "ab"]
    steady = relays[0].subscribe("room:1")
    cursor, seen = steady.opened["cursor"], list[str]()
    with ThreadPoolExecutor() as pool:
        sent = [pool.submit(lambda n: [relays[n].post("room:1", f"{n}.{i}") for i in range(100)], n) for n in (0, 1)]
        transports = itertools.cycle(["connect", "websocket", "events", "stream", "poll"])
        while len(seen) < 200:
            with closing(follow(choose.choice(relays), next(transports), cursor)) as messages:
                received = list(itertools.islice(messages, min(choose.randint(1, 15), 200 - len(seen))))
            cursor, seen = received[-1][0], seen + [data for _, data in received]
        assert [future.result() for future in sent] == [[OK] * 100] * 2
    assert [steady.frame()["data"] for _ in seen] == seen == relays[1].stored("room:1")
    for n in (0, 1):
        assert [data for data in seen if data.startswith(f"{n}.")] == [f"{n}.{i}" for i in range(100)]


def normalized(value: Any) -> Any:
    """Leaves out log ids and times."""
    if isinstance(value, dict):
        return {name: normalized(item) for name, item in value.items() if name not in ("time", "epoch", "channel")}
    if isinstance(value, list):
        return [normalized(item) for item in value]
    return value[9:] if isinstance(value, str) and value[8:9] == "-" else value


def test_pages_equal_those_of_a_durable_channel(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    relay, choose = Relay(stack, binary, Broker(stack, "redis").url, WRS_DATA_DIR=str(tmp_path)), random.Random(2)
    for number in range(4):
        channels = [f"short:{number}", f"durable:{number}"]
        for channel in channels:
            eventually(lambda channel=channel: relay.post(channel, "first", "first") == OK, lambda: relay.lines)  # type: ignore[misc]
        logs = [relay.request("GET", f"{channel}/messages?since=all&wait=0")[1]["data"][0]["cursor"][:8] for channel in channels]
        for step in range(100):
            body, key = None, choose.choice(["", "", f"key{choose.randrange(10)}"])
            if step in (70, 80):
                path, body = "close", ""
            elif choose.random() < 0.4:
                path, body = "messages", "x" * choose.choice([1, 10, 30, 150])
            else:
                since = choose.choice(["all", "now", "1h", "AAAAAAAA-1", *(f"LOG-{choose.randrange(30)}" for _ in "abc")])
                start = choose.choice([f"since={since}", f"since={since}", f"last={choose.randint(1, 15)}", f"before=LOG-{step // 3}"])
                path = f"messages?{start}&limit={choose.randint(1, 15)}&wait=0"
            method = "GET" if body is None else "POST"
            shared, durable = (
                normalized(list(relay.request(method, f"{channel}/{path.replace('LOG', log)}", body, key if body else "")))
                for channel, log in zip(channels, logs, strict=True)
            )
            assert shared == durable, (number, step, path)
            assert shared[0] in (200, 409), (path, shared)


def test_lost_connections_and_scripts_are_exact_and_lost_data_is_a_reset(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    engine = Broker(stack, "redis", "--dir", str(tmp_path))
    relay = Relay(stack, binary, engine.url)
    client = relay.subscribe("room:1")

    for command in ("PING", "CLIENT KILL TYPE pubsub", "SCRIPT FLUSH"):
        cli(engine, *command.split())
        relay.publish("room:1", command)
        assert client.frame()["data"] == command
    cli(engine, "DEL", "wrs:{room:1}")
    relay.publish("room:1", "saved")
    client.expect_reset("saved")
    cli(engine, "SAVE")
    relay.publish("room:1", "lost")
    assert client.frame()["data"] == "lost"
    engine.server.stop()
    relay.logged("engine-connect-failed")
    assert (relay.post("room:1", "refused"), relay.post("local:1", "unaffected")) == (UNAVAILABLE, OK)
    engine.start()
    client.expect_reset("saved")
    relay.publish("room:1", "lost")
    assert client.frame()["data"] == "lost"

    # It is demoted and promoted with its connections open.
    cli(engine, "REPLICAOF", "127.0.0.1", engine.port)
    relay.logged("the server is a replica")
    assert relay.post("room:1", "refused") == UNAVAILABLE
    cli(engine, "REPLICAOF", "NO", "ONE")
    client.expect_reset("saved", "lost")


def cutting_proxy(stack: ExitStack, engine: Broker, marker: bytes) -> str:
    """Returns the URL of a proxy that passes on a request with the marker, and then no reply."""
    listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))

    def copy(source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(1 << 16):
                if marker in data:
                    source.shutdown(socket.SHUT_RDWR)
                target.sendall(data)

    def accept() -> None:
        with suppress(OSError):
            while True:
                ends = [listener.accept()[0], socket.create_connection(("127.0.0.1", int(engine.port)))]
                for source, target in (ends, ends[::-1]):
                    threading.Thread(target=copy, args=(stack.enter_context(source), target), daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return f"redis://127.0.0.1:{listener.getsockname()[1]}"


def test_an_unconfirmed_write_is_stored_once_by_a_retry_elsewhere(stack: ExitStack, binary: str) -> None:
    engine = Broker(stack, "redis")
    first, second = (Relay(stack, binary, url) for url in (cutting_proxy(stack, engine, b"<once>"), engine.url))
    assert first.post("room:1", "<once>", "key") == (504, "not-confirmed")
    eventually(lambda: second.stored("room:1"), lambda: second.lines)
    assert second.post("room:1", "<once>", "key") == OK
    assert second.stored("room:1") == ["<once>"]


def test_a_stalled_engine_is_given_up_and_other_channels_work(stack: ExitStack, binary: str) -> None:
    engine = Broker(stack, "redis")
    relay = Relay(stack, binary, engine.url)
    client = relay.subscribe("room:1")
    engine.server.process.send_signal(signal.SIGSTOP)
    assert relay.post("local:1", "unaffected") == OK
    relay.logged("engine-disconnected.*no reply within 5 s")
    engine.server.process.send_signal(signal.SIGCONT)
    eventually(lambda: relay.post("room:1", "after", "key") == OK, lambda: relay.lines)
    assert client.frame()["data"] == "after"


def test_a_history_outlives_a_relays_entry_and_cannot_be_configured(stack: ExitStack, binary: str) -> None:
    engine = Broker(stack, "redis")
    first, second = (Relay(stack, binary, engine.url) for _ in "ab")
    assert first.post("brief:1", "kept") == first.post("room:1", "kept") == OK
    eventually(lambda: first.request("GET", "/channels?search=brief")[1]["data"] == [], lambda: first.lines)
    assert first.request("GET", "brief:1")[0] == 200
    assert second.stored("brief:1") == ["kept"]
    for method, path in [("PUT", "room:2"), ("PATCH", "room:1"), ("POST", "room:1/tokens")]:
        status, problem = first.request(method, path, '{"clientLimit":1}')
        assert (status, problem["code"]) == (409, "shared-channel")


def test_a_full_engine_and_a_denied_info(stack: ExitStack, binary: str) -> None:
    engine = Broker(stack, "redis")
    relay = Relay(stack, binary, engine.url)
    assert relay.post("room:1", "kept") == OK
    cli(engine, "CONFIG", "SET", "maxmemory", "1")
    assert (relay.post("room:1", "refused"), relay.stored("room:1")) == ((503, "storage-full"), ["kept"])
    cli(engine, "CONFIG", "SET", "maxmemory", "0")
    cli(engine, "ACL", "SETUSER", "default", "-info")
    assert Relay(stack, binary, engine.url, "engine-connect-failed.*master_replid").post("room:1", "refused") == UNAVAILABLE


@pytest.mark.parametrize(
    ("engine", "more", "error"),
    [("", {}, "requires WRS_ENGINE"), ("redis://127.0.0.1:1/3", {}, "database 0"), ("redis://127.0.0.1:1", {"durable": True}, "durable")],
)
def test_invalid_settings_are_refused(binary: str, engine: str, more: dict[str, bool], error: str) -> None:
    result = check(binary, engine, {"room": {"pattern": "pub-sub", "shared": True} | more})
    assert result.returncode == 2
    assert error in result.stderr


def test_retention_is_a_gap_and_a_deleted_stream_is_open_again(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    engine = Broker(stack, "redis")
    relay = Relay(stack, binary, engine.url, WRS_DATA_DIR=str(tmp_path))
    cursor = relay.subscribe("short:1").opened["cursor"]
    assert [relay.post("short:1", str(number)) for number in range(15)] == [OK] * 15
    assert relay.request("POST", "short:1/close", "")[0] == 200

    # The entry that the relay has stored is still that of a shared channel.
    relay.stop()
    relay = Relay(stack, binary, engine.url, WRS_DATA_DIR=str(tmp_path))
    assert relay.request("PATCH", "short:1", "{}")[1]["code"] == "shared-channel"
    client = relay.subscribe("short:1", cursor)
    assert (client.opened["resume"], client.opened["lost"], client.frame()["data"]) == ("gap", 3, "3")
    assert relay.post("short:1", "refused") == (409, "closed")
    cli(engine, "DEL", "wrs:{short:1}")
    assert (relay.post("short:1", "again"), relay.stored("short:1")) == (OK, ["again"])


def test_a_ban_reaches_every_relay_and_survives_a_restart_of_the_engine(stack: ExitStack, each_binary: str) -> None:
    engine = Broker(stack, "redis")
    first, running, reconnecting = (Relay(stack, each_binary, engine.url) for _ in "abc")
    for relay in (first, running, reconnecting):
        relay.await_status("ada", 200)
    client = stack.enter_context(connect(f"ws://{running.address}/channels/local:1/connect?token={user_token('ada')}"))
    reconnecting.process.send_signal(signal.SIGSTOP)
    cli(engine, "CLIENT", "KILL", "TYPE", "pubsub")
    # A user who has filled the engine can still be banned.
    cli(engine, "CONFIG", "SET", "maxmemory", "1")
    for user in ("ada", "bob"):
        ban = json.dumps({"user": user, "ban": -1})
        eventually(lambda ban=ban: first.request("POST", "/revocations", ban)[0] == 200, lambda: first.lines)  # type: ignore[misc]
    assert first.status_of("ada") == 401
    with pytest.raises(ConnectionClosed, match="4401"):
        client.recv(PATIENCE)
    reconnecting.process.send_signal(signal.SIGCONT)
    reconnecting.await_status("bob", 401)
    assert [running.request("DELETE", "/revocations?user=bob")[0] for _ in "ab"] == [200, 404]
    assert running.status_of("bob") == 200

    engine.server.stop()
    new = Relay(stack, each_binary, engine.url, "engine-connect-failed")
    for method, path, body in [("GET", "/readyz", None), ("GET", "/revocations", None), ("POST", "/revocations", '{"user":"eve"}')]:
        status, problem = new.request(method, path, body)
        assert (status, problem["code"]) == (503, "revocations-unavailable")
    assert (new.status_of("eve"), first.status_of("eve"), new.post("local:1", "by the backend")) == (503, 200, OK)
    engine.start()
    for relay in (first, running, reconnecting, new):
        relay.await_status("ada", 401)
        relay.await_status("bob", 200)
        assert [row["user"] for row in relay.request("GET", "/revocations")[1]["data"]] == ["ada"]


def test_revocations_from_before_the_engine_still_apply_and_can_be_lifted(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    alone = Relay(stack, binary, "", "listening", WRS_DATA_DIR=str(tmp_path), WRS_NAMESPACES='{"local": {"pattern": "pub-sub"}}')
    eventually(lambda: alone.request("POST", "/revocations", '{"user":"bob","ban":-1}')[0] == 200, lambda: alone.lines)
    alone.stop()
    engine = Broker(stack, "redis")
    expired = [word for number in range(2000) for word in (f"gone{number}", "1 1 1")]
    cli(engine, "HSET", "wrs:{revocations}", "ada", "9 253402300799 253402300799", "broken", "?", *expired)
    relay = Relay(stack, binary, engine.url, "engine-error.*malformed", WRS_DATA_DIR=str(tmp_path))
    relay.await_status("ada", 401)
    assert relay.status_of("bob") == 401
    assert [row["user"] for row in relay.request("GET", "/revocations")[1]["data"]] == ["ada", "bob"]
    assert (relay.request("DELETE", "/revocations?user=bob")[0], relay.status_of("bob"), relay.status_of("ada")) == (200, 200, 401)
    assert int(cli(engine, "HLEN", "wrs:{revocations}")) < 2000


def test_check_passes_with_tls_and_the_documented_permissions(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    authority, pem, trusted = trustme.CA(), str(tmp_path / "server.pem"), str(tmp_path / "trusted.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
    authority.cert_pem.write_to_path(trusted)
    user = (ROOT / "docs/shared.md").read_text().split("ACL SETUSER ")[1].split("```")[0]
    flags = f"--port 0 --tls-port PORT --tls-cert-file {pem} --tls-key-file {pem} --tls-auth-clients no --user default off --user {user}"
    engine = Broker(stack, "redis", *flags.replace("PASSWORD", "h0rse").split(), "--maxmemory", "1gb", "--maxmemory-policy", "allkeys-lru")
    url = f"rediss://wrs:h0rse@127.0.0.1:{engine.port}"
    result = check(binary, url, SSL_CERT_FILE=trusted)
    assert result.returncode == 0, result.stderr
    assert "The engine is suitable" in result.stdout
    assert "from allkeys-lru to noeviction" in result.stderr
    assert "h0rse" not in result.stdout + result.stderr

    # The check does not trim, page or write a revocation.
    relay = Relay(stack, binary, url, SSL_CERT_FILE=trusted)
    assert [relay.post("short:1", str(number)) for number in range(13)] == [OK] * 13
    assert (len(relay.stored("short:1")), relay.request("POST", "/revocations", '{"user":"ada"}')[0]) == (12, 200)


def test_the_documented_permissions_cause_no_refusal(stack: ExitStack, binary: str) -> None:
    engine = Broker(stack, "redis")
    user = (ROOT / "docs/shared.md").read_text().split("ACL SETUSER ")[1].split("```")[0]
    cli(engine, "ACL", "SETUSER", *user.split())
    relay = Relay(stack, binary, engine.url.replace("//", "//wrs:PASSWORD@"))
    client = relay.subscribe("room:1")
    relay.publish("room:1", "hello")
    assert (client.frame()["data"], cli(engine, "ACL", "LOG").strip()) == ("hello", "")
    # Redis before 7.2 does not know `CLIENT SETINFO`, so that would be an error. The one error says that this is no cluster.
    assert re.findall(r"errorstat_(\S+)", cli(engine, "INFO", "errorstats")) == ["ERR:count=1"]


def test_a_full_engine_is_trimmed_with_the_documented_permissions(stack: ExitStack, binary: str) -> None:
    engine = Broker(stack, "redis")
    cli(engine, "ACL", "SETUSER", *(ROOT / "docs/shared.md").read_text().split("ACL SETUSER ")[1].split("```")[0].split())
    url = engine.url.replace("//", "//wrs:PASSWORD@")
    brief = {"room": {"pattern": "pub-sub", "shared": True, "history": {"ttl": "1s"}}}
    relay = Relay(stack, binary, url, WRS_NAMESPACES=json.dumps(brief))
    feed = json.dumps({"pattern": "pub-sub", "durable": True, "feed": {"channels": "room:source"}})
    eventually(lambda: relay.request("PUT", "feed:app", feed)[0] < 300, lambda: relay.lines)
    cli(engine, "CONFIG", "SET", "maxmemory", "64mb")
    relay.logged("feed-exceeds-engine.*feed:app")
    assert "the feed feed:app may retain 268435456 bytes, and maxmemory is 67108864" in check(binary, url).stderr

    relay.publish("room:1", "nobody reads this")
    cli(engine, "CONFIG", "SET", "maxmemory", "1")
    # Only the header stays.
    eventually(lambda: cli(engine, "LLEN", "wrs:{room:1}").strip() == "1", lambda: relay.lines)


def test_check_names_what_an_engine_lacks(stack: ExitStack, binary: str) -> None:
    engine = Broker(stack, "redis")
    cases = {"info": "master_replid", "ssubscribe": "may not run SSUBSCRIBE", "evalsha": "publish a message: NOPERM"}
    for command in cases:
        cli(engine, "ACL", "SETUSER", command, "on", ">secret", "~*", "&*", "+@all", f"-{command}")
    urls = [engine.url.replace("//", f"//{command}:secret@") for command in cases]
    with ThreadPoolExecutor(len(urls)) as pool:
        for result, cause in zip(pool.map(lambda url: check(binary, url), urls), cases.values(), strict=True):
            assert (result.returncode, "The settings are valid" in result.stdout) == (1, True)
            assert cause in result.stderr


def test_check_warns_about_memory_and_buffer_limits(stack: ExitStack, binary: str) -> None:
    engine = Broker(stack, "redis")
    result = check(binary, engine.url, WRS_MAX_MESSAGE_SIZE="16MiB")
    assert result.returncode == 0, result.stderr
    assert "has no maxmemory" in result.stderr
    assert "closes a relay's connection at 33554432 unsent bytes" in result.stderr

    cli(engine, "CONFIG", "SET", "maxmemory", "1gb")
    assert "WRS_ENGINE" not in check(binary, engine.url, WRS_MAX_MESSAGE_SIZE="15MiB").stderr
    cli(engine, "ACL", "SETUSER", "default", "-config")
    result = check(binary, engine.url, WRS_MAX_MESSAGE_SIZE="16MiB")
    assert (result.returncode, "WRS_ENGINE" in result.stderr) == (0, False)
