"""Shared channels on a real redis-server that is full, refuses writes, loses data or has other restrictions."""

import json
import pathlib
import re
import socket
import threading
from contextlib import ExitStack, suppress
from typing import Any

import trustme
from processes import Broker, eventually, reserve_port
from shared_relays import OK, UNAVAILABLE, Relay, check, cli

REVOCATIONS = "wrs:{revocations}"


def revoke(relay: Relay, user: str, **fields: int) -> None:
    body = json.dumps({"user": user} | fields)
    eventually(lambda: relay.request("POST", "/revocations", body)[0] == 200, lambda: relay.lines)


def poll(relay: Relay, channel: str, since: str = "all") -> Any:
    status, page = relay.request("GET", f"{channel}/messages?since={since}&wait=0")
    assert status == 200, page
    return page


def leave_4_mib_free(engine: Broker) -> None:
    used = int(re.findall(r"used_memory:(\d+)", cli(engine, "INFO", "memory"))[0])
    cli(engine, "CONFIG", "SET", "maxmemory", str(used + (4 << 20)))


def test_a_full_engine_that_refuses_subscriptions_serves_reads_and_bans(stack: ExitStack, binary: str) -> None:
    engine = Broker(stack, "redis")
    old = Relay(stack, binary, engine.url)
    old.publish("room:1", "kept")
    cli(engine, "SETRANGE", "other", str(20 << 20), "x")
    cli(engine, "CONFIG", "SET", "maxmemory", "1")
    # A full Redis 8 refuses the command by itself.
    if "denyoom" not in cli(engine, "COMMAND", "INFO", "ssubscribe"):
        cli(engine, "ACL", "SETUSER", "default", "-ssubscribe")
    cli(engine, "CLIENT", "KILL", "TYPE", "pubsub")
    new = Relay(stack, binary, engine.url)
    new.await_status("ada", 200)
    client = new.subscribe("room:1")
    assert client.frame()["data"] == "kept"
    revoke(old, "ada", ban=-1)
    new.await_status("ada", 401)

    # A relay that cannot subscribe to the revocations serves clients only while the engine is short of memory.
    leave_4_mib_free(engine)
    old.publish("room:1", "later")
    assert client.frame()["data"] == "later"
    cli(engine, "ACL", "SETUSER", "default", "+ssubscribe")
    counts = ["wrs:{room:1}", "1", REVOCATIONS, "2"]
    eventually(lambda: cli(engine, "PUBSUB", "SHARDNUMSUB", *counts[::2]).split() == counts, lambda: new.lines)


def test_a_primary_that_refuses_writes_after_a_failover_serves_reads(stack: ExitStack, binary: str) -> None:
    engine = Broker(stack, "redis")
    old = Relay(stack, binary, engine.url)
    assert [old.post("short:1", str(number)) for number in range(12)] == [OK] * 12
    before = poll(old, "short:1")["data"][-1]["cursor"]
    revoke(old, "ada", ban=-1)
    cli(engine, "CONFIG", "SET", "min-replicas-to-write", "1")
    cli(engine, "REPLICAOF", "127.0.0.1", engine.port)
    cli(engine, "REPLICAOF", "NO", "ONE")

    # Its retention is shorter, and it cannot trim the list.
    namespaces = {"short": {"pattern": "pub-sub", "shared": True, "history": {"size": 2}}, "local": {"pattern": "pub-sub"}}
    new = Relay(stack, binary, engine.url, WRS_NAMESPACES=json.dumps(namespaces))
    new.await_status("bob", 200)
    assert (new.status_of("ada"), new.post("short:1", "refused"), new.stored("short:2")) == (401, UNAVAILABLE, [])
    page = poll(new, "short:1", before)
    assert (page["resume"], page["lost"], [message["data"] for message in page["data"]]) == ("gap", None, ["10", "11"])

    # The new cursors were never stored, and stay valid.
    cli(engine, "CONFIG", "SET", "min-replicas-to-write", "0")
    old.publish("short:1", "12")
    page = poll(new, "short:1", page["data"][-1]["cursor"])
    assert (page["resume"], [message["data"] for message in page["data"]]) == ("exact", ["12"])


def test_readers_of_empty_channels_leave_memory_for_publishers(stack: ExitStack, binary: str) -> None:
    engine = Broker(stack, "redis")
    namespaces = {"room": {"pattern": "pub-sub", "shared": True, "history": {"ttl": "24h"}}}
    relay = Relay(stack, binary, engine.url, WRS_NAMESPACES=json.dumps(namespaces))
    early = relay.subscribe("room:1")
    assert 0 < int(cli(engine, "TTL", "wrs:{room:1}")) <= 600
    relay.publish("room:1", "first")
    assert (early.frame()["data"], int(cli(engine, "TTL", "wrs:{room:1}")) > 80_000) == ("first", True)

    cli(engine, "SETRANGE", "other", str(20 << 20), "x")
    leave_4_mib_free(engine)
    # The relay's next probe finds the new limit.
    unused = (f"room:probe{number}" for number in range(100_000))
    eventually(lambda: relay.request("PUT", next(unused), "{}")[0] == 503, lambda: relay.lines)
    keys, late = cli(engine, "DBSIZE"), relay.subscribe("room:2")
    assert [relay.stored(f"room:{number}") for number in range(2, 20)] == [[]] * 18
    assert cli(engine, "DBSIZE") == keys
    relay.publish("room:2", "second")
    late.expect_reset("second")
    assert check(binary, engine.url).returncode == 0


def test_bans_survive_a_flush(stack: ExitStack, binary: str) -> None:
    engine = Broker(stack, "redis")
    old = Relay(stack, binary, engine.url)
    for user in ("ada", "bob", "eve"):
        revoke(old, user, ban=-1)
    cli(engine, "FLUSHALL")
    eventually(lambda: int(cli(engine, "HLEN", REVOCATIONS)) == 3, lambda: old.lines)
    old.logged("engine-error.*has lost revocations")
    new = Relay(stack, binary, engine.url)
    new.await_status("ada", 401)

    # A change need not wait until the loss is noticed.
    cli(engine, "FLUSHALL")
    revoke(old, "bob")
    assert cli(engine, "HGET", REVOCATIONS, "bob").split()[1] == "253402300799"
    cli(engine, "FLUSHALL")
    assert old.request("DELETE", "/revocations?user=eve")[0] == 200
    new.await_status("eve", 200)
    assert (new.status_of("ada"), new.status_of("bob")) == (401, 401)


def test_a_feed_cannot_mix_shared_and_other_sources(stack: ExitStack, binary: str) -> None:
    relay = Relay(stack, binary, Broker(stack, "redis").url)
    for channels, expected in [(["local:*", "room:*"], (409, "shared-channel")), (["local:*"], (201, None))]:
        body = json.dumps({"pattern": "pub-sub", "history": True, "feed": {"channels": channels}})
        status, response = relay.request("PUT", "feed:app", body)
        assert (status, response.get("code")) == expected


def test_an_older_feed_and_a_storage_quota_log_that_they_have_no_effect(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    alone = Relay(stack, binary, "", "listening", WRS_DATA_DIR=str(tmp_path), WRS_NAMESPACES='{"room": {"pattern": "pub-sub"}}')
    assert alone.request("PUT", "feed:app", '{"pattern":"pub-sub","history":true,"feed":{"channels":["room:*"]}}')[0] == 201
    alone.stop()
    namespaces = '{"room": {"pattern": "pub-sub", "shared": true, "maxStorage": "1MiB"}}'
    relay = Relay(stack, binary, Broker(stack, "redis").url, WRS_DATA_DIR=str(tmp_path), WRS_NAMESPACES=namespaces)
    relay.logged("feed:app gets nothing from the namespace room")
    relay.logged("room.maxStorage is ignored")


def test_a_cluster_that_announces_ip_addresses_needs_a_certificate_for_its_url(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    authority, trusted = trustme.CA(), str(tmp_path / "trusted.pem")
    authority.cert_pem.write_to_path(trusted)
    authority.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(pem := str(tmp_path / "server.pem"))
    tls, bus = (reserve_port(stack) for _ in "ab")
    flags = f"--tls-port {tls} --tls-cert-file {pem} --tls-key-file {pem} --tls-ca-cert-file {trusted} --tls-auth-clients no --tls-cluster yes"
    flags += f" --cluster-enabled yes --cluster-port {bus} --cluster-announce-ip 127.0.0.1 --dir {tmp_path}"
    engine = Broker(stack, "redis", *flags.split())
    cli(engine, "CLUSTER", "ADDSLOTSRANGE", "0", "16383")
    eventually(lambda: "cluster_state:ok" in cli(engine, "CLUSTER", "INFO"), lambda: engine.server.lines)
    result = check(binary, f"rediss://localhost:{tls}", SSL_CERT_FILE=trusted)
    assert (result.returncode, f"rediss://127.0.0.1:{tls}" in result.stdout) == (0, True), result.stderr
    Relay(stack, binary, f"rediss://127.0.0.1:{tls}", "engine-connect-failed.*certificate is not valid", SSL_CERT_FILE=trusted)


def test_sentinels_have_other_credentials_than_the_primary_or_none(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    primary = Broker(stack, "redis", "--user", "wrs", "on", ">h0rse", "~*", "&*", "+@all")
    own = "user default off\nuser watcher on >z3bra &* +@all\n"
    for number, (users, query) in enumerate([("", "sentinel_password="), (own, "sentinel_user=watcher&sentinel_password=z3bra")]):
        (config := tmp_path / f"{number}.conf").write_text(f"{users}sentinel monitor main 127.0.0.1 {primary.port} 1\n")
        sentinel = Broker(stack, "redis", "--sentinel", config=config)
        result = check(binary, f"redis://wrs:h0rse@127.0.0.1:{sentinel.port}?sentinel=main&{query}")
        assert (result.returncode, primary.url in result.stdout) == (0, True), result.stderr
        assert not re.search("h0rse|z3bra", result.stdout + result.stderr)


def test_check_names_each_missing_permission(stack: ExitStack, binary: str) -> None:
    engine = Broker(stack, "redis")
    manual = (pathlib.Path(__file__).resolve().parents[2] / "docs/shared.md").read_text()
    # Without these, no script runs. The last two are for a cluster.
    commands = set(re.findall(r"\+(\S+)", manual.split("ACL SETUSER ")[1].split("```")[0])) - {"eval", "evalsha", "script|load", "info"}
    further = {"hsetnx", "hgetall", "unlink", "rename", "zadd", "zrange", "zrem", "zremrangebylex", "scan"}
    assert further < commands
    commands -= {"cluster|slots", "asking"} | further
    cli(engine, "ACL", "SETUSER", "wrs", "on", ">secret", "~*", "&*", "+@all", *(f"-{command}" for command in commands))
    result = check(binary, engine.url.replace("//", "//wrs:secret@"))
    assert result.returncode == 1
    assert set(re.findall(r"may not run (.*)", result.stderr)[0].lower().split(", ")) == commands > {"hset", "lrange", "ltrim"}

    # The other permissions are enough for histories.
    cli(engine, "ACL", "SETUSER", "wrs", "+@all", *(f"-{command}" for command in further))
    result = check(binary, engine.url.replace("//", "//wrs:secret@"))
    assert result.returncode == 0
    assert set(re.findall(r"may not run (.*), which", result.stdout + result.stderr)[0].lower().split(", ")) == further


def test_a_service_that_refuses_scripts_without_a_key_is_usable(stack: ExitStack, binary: str) -> None:
    engine, listener = Broker(stack, "redis"), stack.enter_context(socket.create_server(("127.0.0.1", 0)))

    def copy_requests(client: socket.socket, server: socket.socket) -> None:
        with suppress(OSError, ValueError), client.makefile("rb") as file:
            while line := file.readline():
                words = [file.read(int(file.readline()[1:]) + 2)[:-2] for _ in range(int(line[1:]))]
                if words[0] in (b"EVAL", b"EVALSHA") and words[2] == b"0":
                    words = [b"EVAL", b"return redis.error_reply('ERR Lua scripts without any input keys are not supported.')", b"0"]
                server.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))

    def copy_replies(client: socket.socket, server: socket.socket) -> None:
        with suppress(OSError):
            while data := server.recv(1 << 16):
                client.sendall(data)

    def accept() -> None:
        with suppress(OSError):
            while True:
                ends = [stack.enter_context(end) for end in (listener.accept()[0], socket.create_connection(("127.0.0.1", int(engine.port))))]
                for copy in (copy_requests, copy_replies):
                    threading.Thread(target=copy, args=ends, daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    result = check(binary, f"redis://127.0.0.1:{listener.getsockname()[1]}")
    assert result.returncode == 0, result.stderr
