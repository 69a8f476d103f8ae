"""A database with an outbox, and the nodes that forward it. They connect with only the grants that docs/outbox.md lists."""

import contextlib
import itertools
import json
import os
import pathlib
import re
import secrets
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import psycopg
import pytest
import requests
from postgres import Postgres
from processes import PATIENCE, Broker, Process, eventually, reserve_port
from test_docs import examples

IS_NIGHTLY = bool(os.environ.get("WRS_TEST_NIGHTLY"))
API_TOKEN = "the-api-token-of-the-outbox-tests"
PASSWORD = secrets.token_hex(16)
INSERT = "INSERT INTO wrs_outbox (channel, data, options) VALUES (%s, %s, %s)"
# `log` keeps every message through a crash of a node. Relays have no queues.
NAMESPACES = """
[namespaces.log]
pattern = "pub-sub"
STORE = true
history = { size = 200000, bytes = "32MiB", ttl = "1h" }

[namespaces.live]
pattern = "pub-sub"
"""
QUEUES = """
[namespaces.jobs]
pattern = "work-queue"

[namespaces.small]
pattern = "work-queue"
queue = { bytes = "4KiB" }

[namespaces.tenants]
pattern = "work-queue"
queue = { groupSize = 1 }
"""

numbers = itertools.count()


def unique(namespace: str) -> str:
    return f"{namespace}:{next(numbers)}"


def glommio() -> str:
    return os.environ.get("WRS_BIN_GLOMMIO") or pytest.skip("WRS_BIN_GLOMMIO is not set")


class Database:
    """A new database in a PostgreSQL that listens on TCP. The tests use it as a superuser, and wrs as `role`."""

    def __init__(self, postgres: Postgres, options: str = "", *, table: str = "wrs_outbox") -> None:
        self.postgres, self.table = postgres, table
        self.name = self.role = f"outbox_{next(numbers)}"
        with psycopg.connect(postgres.url, autocommit=True) as connection:
            connection.execute(f"CREATE DATABASE {self.name} {options}")
            connection.execute(f"CREATE ROLE {self.role} LOGIN PASSWORD '{PASSWORD}'")

    def url(self, query: str = "sslmode=disable", host: str = "localhost", port: str | None = None) -> str:
        return f"postgres://{self.role}:{PASSWORD}@{host}:{port or self.postgres.port}/{self.name}?{query}".removesuffix("?")

    def connect(self, *, autocommit: bool = False) -> psycopg.Connection[Any]:
        return psycopg.connect(self.postgres.url, dbname=self.name, client_encoding="UTF8", autocommit=autocommit)

    def create_tables(self, binary: str) -> Database:
        """Creates them with the default names."""
        schema = subprocess.check_output([binary, "outbox", "schema"], env={}, text=True, timeout=PATIENCE)
        grants = re.findall(r"^GRANT .* TO (?=wrs;)", examples("outbox.md", "sql", "Set up the table")[0], re.MULTILINE)
        self.query(schema + "".join(f"{grant}{self.role};" for grant in grants).replace("wrs.outbox", "wrs_outbox"))
        return self

    def query(self, statement: str, *values: object) -> list[Any]:
        """Commits a statement, and returns the first column of its result."""
        with self.connect() as connection:
            cursor = connection.execute(statement, values or None)
            return [row[0] for row in cursor] if cursor.description else []

    def insert(self, channel: str, *texts: str, **options: object) -> None:
        """Inserts rows in one transaction."""
        rows = [(channel, text, json.dumps(options, ensure_ascii=False)) for text in texts]
        with self.connect() as connection:
            connection.cursor().executemany(INSERT.replace("wrs_outbox", self.table), rows)

    def wait_for(self, statement: str, expected: list[Any], patience: float = PATIENCE) -> None:
        with self.connect(autocommit=True) as connection:
            eventually(
                lambda: [row[0] for row in connection.execute(statement)] == expected,
                lambda: (self.query(statement), self.query(f"SELECT left(row::text, 300) FROM {self.table} row ORDER BY id LIMIT 5")),
                patience,
            )

    def wait_until_empty(self, patience: float = PATIENCE) -> None:
        self.wait_for(f"SELECT EXISTS (SELECT FROM {self.table})", [False], patience)

    def prepare_holding(self) -> None:
        """Adds the trigger for `hold_deletes`."""
        self.query("""
            CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
                IF NOT pg_try_advisory_xact_lock_shared(1) THEN
                    PERFORM pg_advisory_xact_lock_shared(1);
                    RAISE 'The test has aborted this delete.';
                END IF;
                RETURN OLD;
            END $$;
            CREATE TRIGGER hold BEFORE DELETE ON wrs_outbox FOR EACH ROW EXECUTE FUNCTION hold();
        """)

    @contextlib.contextmanager
    def hold_deletes(self) -> Iterator[None]:
        """Stops the forwarder between a publish and its delete. At the end of the block, that delete fails."""
        with contextlib.closing(self.connect(autocommit=True)) as connection:
            connection.execute("SELECT pg_advisory_lock(1)")
            yield

    def wait_for_held_delete(self) -> None:
        self.wait_for("SELECT EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'advisory')", [True])


class Node:
    """A server that keeps its ports and its data through a restart."""

    def __init__(self, stack: ExitStack, binary: str, config: pathlib.Path, settings: dict[str, str]) -> None:
        self._stack, self.command = stack, [binary, "--config", str(config)]
        self.settings = settings | {"WRS_API_PORT": reserve_port(stack)}
        self.url = f"http://127.0.0.1:{self.settings['WRS_API_PORT']}"
        self.start()

    def start(self) -> None:
        self.server = Process(self._stack, self.command, self.settings)

    def wait_until_ready(self) -> None:
        self.server.logged("listening on")
        eventually(lambda: self.request("GET", "/readyz").ok, lambda: self.server.lines)

    def request(self, method: str, path: str, **options: Any) -> requests.Response:
        return requests.request(method, self.url + path, headers={"Authorization": f"Bearer {API_TOKEN}"}, timeout=PATIENCE, **options)

    def get(self, path: str) -> Any:
        """Retries while a cluster recovers."""
        responses: list[requests.Response] = []

        def has_response() -> bool:
            responses[:] = [self.request("GET", path)]
            return responses[0].status_code < 500

        eventually(has_response, lambda: responses[0].text)
        assert responses[0].ok, responses[0].text
        return responses[0].json()

    def metric(self, name: str) -> float:
        found = re.search(rf"^wrs_outbox_{name} (\S+)$", self.request("GET", "/metrics").text, re.MULTILINE)
        assert found, name
        return float(found[1])

    def wait_for_metrics(self, **expected: float) -> None:
        def actual() -> dict[str, float]:
            return {name: self.metric(name) for name in expected}

        eventually(lambda: actual() == expected, actual)

    def events(self, name: str) -> list[str]:
        return [line for line in self.server.lines if name in line]

    def history(self, channel: str) -> list[Any]:
        pages = [self.get(f"/channels/{channel}/messages?since=all&limit=1000")]
        while pages[-1]["more"]:
            pages.append(self.get(f"/channels/{channel}/messages?since={pages[-1]['cursor']}&limit=1000"))
        assert not any(page.get("evicted") or page["lost"] for page in pages)
        return [message for page in pages for message in page["data"]]

    def tasks(self, queue: str) -> list[Any]:
        """The tasks that wait, in the order in which they were added."""
        tasks = []
        for state in "ready", "blocked", "delayed":
            page = self.get(path := f"/channels/{queue}/tasks?state={state}&limit=1000")
            tasks += page["data"]
            while page["next"]:
                page = self.get(f"{path}&after={page['next']}")
                tasks += page["data"]
        return sorted(tasks, key=lambda task: int(task["cursor"].rpartition("-")[2]))

    def stored(self, channel: str) -> list[str]:
        """The data of a history or a queue."""
        return [each["data"] for each in (self.history(channel) if channel.startswith("log") else self.tasks(channel))]


class Deployment:
    """A `node`, a `cluster` of three, or two `relays` with a Redis."""

    def __init__(self, stack: ExitStack, binary: str, folder: pathlib.Path, kind: str = "node", **settings: str) -> None:
        self.has_queues = kind != "relays"
        self._config, self._store = folder / "wrs.toml", "durable" if self.has_queues else "shared"
        self._config.write_text(NAMESPACES.replace("STORE", self._store) + QUEUES * self.has_queues)
        common = {"WRS_AUTH": "true", "WRS_AUTH_RESOURCES": "manage", "WRS_AUTH_TOKEN": API_TOKEN, "WRS_SHARDS": "2", "WRS_NODE_PORT": "0"}
        if kind == "relays":
            own = [{"WRS_ENGINE": Broker(stack, "redis").url}] * 2
        elif kind == "cluster":
            ports = [reserve_port(stack) for _ in range(3)]
            common |= {"WRS_SEEDS": " ".join(f"127.0.0.1:{port}" for port in ports), "WRS_CLUSTER_SECRET": API_TOKEN[::-1]}
            own = [{"WRS_NODE_PORT": port, "WRS_DATA_DIR": str(folder / port)} for port in ports]
        else:
            own = [{"WRS_DATA_DIR": str(folder / "data")}]
        self.nodes = [Node(stack, binary, self._config, common | each | settings) for each in own]
        for node in self.nodes:
            node.wait_until_ready()

    def forwarder(self) -> Node:
        """Waits until exactly one node reports that it forwards."""
        active: list[Node] = []

        def has_one() -> bool:
            active[:] = [node for node in self.nodes if node.metric("forwarding")]
            return len(active) == 1

        eventually(has_one, lambda: [node.events("outbox") for node in self.nodes])
        return active[0]

    def add_history_namespace(self, name: str) -> None:
        table = NAMESPACES.split("\n\n")[0].replace("STORE", self._store).replace("namespaces.log", f"namespaces.{name}")
        self._config.write_text(self._config.read_text() + table + "\n")
        for node in self.nodes:
            node.server.process.send_signal(signal.SIGHUP)
