"""Which installation forwards an outbox: strangers, restores, relays, merges, and `wrs outbox adopt`."""

import pathlib
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from outbox_setup import API_TOKEN, Database, Deployment, Node, unique
from postgres import Postgres
from processes import PATIENCE, eventually, reserve_port


@pytest.fixture(scope="module")
def postgres() -> Iterator[Postgres]:
    with ExitStack() as stack:
        yield Postgres(stack, tcp=True)


@pytest.fixture
def db(postgres: Postgres, binary: str) -> Database:
    return Database(postgres).create_tables(binary)


def start(stack: ExitStack, binary: str, folder: pathlib.Path, db: Database, kind: str = "node", **settings: str) -> Node:
    folder.mkdir(exist_ok=True)
    return Deployment(stack, binary, folder, kind, WRS_OUTBOX=db.url(), **settings).nodes[0]


def run(node: Node, *arguments: str) -> tuple[int, str]:
    """Runs a command with the node's settings."""
    binary, *config = node.command
    done = subprocess.run([binary, *arguments, *config], env=node.settings, capture_output=True, text=True, check=False, timeout=PATIENCE)
    return done.returncode, done.stdout + done.stderr


def assert_gets_rows(db: Database, node: Node) -> None:
    db.insert(channel := unique("log"), "forwarded")
    db.wait_until_empty()
    assert node.stored(channel) == ["forwarded"]


def restart(node: Node) -> None:
    node.server.process.terminate()
    node.server.process.wait(PATIENCE)
    node.start()
    node.wait_until_ready()


def test_a_stranger_leaves_the_table_alone_until_it_adopts_it(stack: ExitStack, binary: str, db: Database, tmp_path: pathlib.Path) -> None:
    production = start(stack, binary, tmp_path / "production", db)
    assert_gets_rows(db, production)
    staging = start(stack, binary, tmp_path / "staging", db)
    staging.server.logged("outbox-foreign.*wrs outbox adopt")
    status, output = run(staging, "check")
    assert status == 1 and "wrs outbox adopt" in output, output
    status, output = run(production, "check")
    assert status == 0 and "is usable" in output, output

    production.server.process.terminate()
    production.server.process.wait(PATIENCE)
    db.insert("log:waits", "for its owner")
    staging.wait_for_metrics(foreign=1, stranded=1, forwarding=0)
    production.start()
    production.wait_until_ready()
    db.wait_until_empty()
    assert production.stored("log:waits") == ["for its owner"]

    bare = subprocess.run([binary, "outbox", "adopt"], env={"WRS_OUTBOX": "postgresql://wrs@127.0.0.1:1/app"}, capture_output=True, text=True, check=False)
    assert bare.returncode != 0 and "--config" in bare.stderr, bare.stderr
    status, output = run(staging, "outbox", "adopt")
    assert status == 0 and "stops forwarding" in output, output
    production.wait_for_metrics(foreign=1, forwarding=0)
    assert_gets_rows(db, staging)


def test_a_restored_directory_takes_no_table_by_itself(stack: ExitStack, binary: str, db: Database, tmp_path: pathlib.Path) -> None:
    original = start(stack, binary, tmp_path / "original", db)
    assert_gets_rows(db, original)
    original.server.stop()
    (tmp_path / "copy").mkdir()
    assert run(original, "restore", str(tmp_path / "original/data"), "--data-dir", str(tmp_path / "copy/data"))[0] == 0
    # A table without an owner, as release 0.12 leaves it.
    db.query("UPDATE wrs_outbox_lease SET holder = '', offered = true")
    copy = start(stack, binary, tmp_path / "copy", db)
    copy.server.logged("outbox-foreign.*restored.*wrs outbox adopt")
    assert db.query("SELECT holder FROM wrs_outbox_lease") == [""]
    assert run(copy, "outbox", "adopt")[0] == 0
    assert_gets_rows(db, copy)
    restart(copy)
    assert_gets_rows(db, copy)


def test_relays_give_way_to_an_owner_and_can_clear_it(stack: ExitStack, binary: str, db: Database, tmp_path: pathlib.Path) -> None:
    relay = start(stack, binary, tmp_path / "relays", db, "relays")
    assert_gets_rows(db, relay)
    owner = start(stack, binary, tmp_path / "owner", db)
    owner.wait_for_metrics(forwarding=1)
    relay.wait_for_metrics(foreign=1, forwarding=0)
    status, output = run(relay, "check")
    assert status == 0 and "will not forward" in output, output

    owner.server.process.terminate()
    owner.server.process.wait(PATIENCE)
    status, output = run(relay, "outbox", "adopt")
    assert status == 0 and "has no owner" in output, output
    assert_gets_rows(db, relay)


def test_the_table_follows_its_owner_into_another_cluster(stack: ExitStack, binary: str, db: Database, tmp_path: pathlib.Path) -> None:
    ports = [reserve_port(stack) for _ in range(2)]
    owner = start(stack, binary, tmp_path / "owner", db, WRS_NODE_PORT=ports[0], WRS_CLUSTER_SECRET=API_TOKEN[::-1])
    owner.wait_for_metrics(forwarding=1)
    other = start(stack, binary, tmp_path / "other", db, WRS_NODE_PORT=ports[1], WRS_CLUSTER_SECRET=API_TOKEN[::-1])
    other.wait_for_metrics(foreign=1)
    response = owner.request("POST", f"/cluster/join/127.0.0.1:{ports[1]}")
    assert response.ok, response.text
    eventually(lambda: other.metric("foreign") == 0, lambda: owner.events("outbox"))
    assert_gets_rows(db, other)
