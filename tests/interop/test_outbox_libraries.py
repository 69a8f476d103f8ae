"""Runs the samples of examples/outbox, and their libraries' migration tools, on the set-up and with the grants of docs/outbox.md."""

import json
import os
import pathlib
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from outbox_setup import PASSWORD, Database
from postgres import start_pgbouncer
from processes import PATIENCE, ROOT
from reader import Reader
from test_outbox import follow_outbox

SAMPLES = ROOT / "examples/outbox"
# The step `orms` of .ci/run installs a Python with the latest libraries there, and builds the sample in Go.
PROGRAMS = pathlib.Path(os.environ.get("WRS_TEST_ORMS") or pathlib.Path(sys.executable).parent)
PYTHON = PROGRAMS / "python"


class Shop:
    """A server that forwards the outbox, and a folder in which the backend's programs run."""

    def __init__(self, stack: ExitStack, binary: str, folder: pathlib.Path) -> None:
        self.reader, self.folder = Reader(stack, binary, folder), folder
        self.db: Database = follow_outbox(stack, self.reader)[0]
        self.url = self.reader.run("echo $DATABASE_URL")

    def run(self, *command: str | pathlib.Path, url: str | None = None) -> str:
        variables = {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT / "clients/python"), "DATABASE_URL": url or self.url}
        done = subprocess.run(command, cwd=self.folder, env=variables, input="", capture_output=True, text=True, check=False, timeout=4 * PATIENCE)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def check_sample(self, *command: str | pathlib.Path, url: str | None = None) -> None:
        """The sample must publish its message, and cancel the order's deadline before it sets the next one."""
        self.reader.api("POST", "/channels/jobs:deadline/messages?group=order-7&delay=1h", data="earlier")
        self.reader.api("POST", "/channels/room:order-7/messages", data="earlier")
        start = time.time()
        self.run(*command, url=url)
        self.db.wait_until_empty()
        earlier, message = self.reader.api("GET", "/channels/room:order-7/messages")[-2:]
        assert (earlier["data"], json.loads(message["data"]), message["name"]) == ("earlier", {"status": "accepted"}, "status")
        [task] = [task for state in ("ready", "delayed", "blocked") for task in self.reader.api("GET", f"/channels/jobs:deadline/tasks?state={state}")]
        assert (json.loads(task["data"]), task["group"]) == ({"order": 7}, "order-7")
        assert start - 1 < task["due"] / 1000 - 30 * 60 < time.time() + 1

    def check_migration(self, *command: str | pathlib.Path) -> None:
        """The tool runs as a superuser, and has no models. It must drop a table in `public`, and keep those of the outbox."""
        tables = "SELECT oid::regclass || ' ' || oid FROM pg_class WHERE relnamespace = 'wrs'::regnamespace ORDER BY 1"
        before = self.db.query(tables)
        self.db.query(f"CREATE TABLE obsolete (id integer); ALTER ROLE test PASSWORD '{PASSWORD}'")
        self.run(*command, url=self.url.replace("shop", "test", 1))
        assert self.db.query("SELECT to_regclass('obsolete')") == [None]
        assert self.db.query(tables) == before
        assert "is usable" in self.reader.run("wrs check --config wrs.toml")
        self.check_sample(PYTHON, SAMPLES / "with_psycopg.py")


@pytest.fixture(scope="module")
def shop(binary: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    with ExitStack() as stack:
        yield Shop(stack, binary, tmp_path_factory.mktemp("shop"))


@pytest.mark.parametrize("library", ["psycopg", "sqlalchemy", "django"])
def test_a_sample_in_python(shop: Shop, library: str) -> None:
    shop.check_sample(PYTHON, SAMPLES / f"with_{library}.py")


def test_node_postgres(shop: Shop, tmp_path: pathlib.Path) -> None:
    (modules := tmp_path / "node_modules").mkdir()
    (modules / "pg").symlink_to(ROOT / "tests/interop/node_modules/pg")
    (modules / "wrs-client").symlink_to(ROOT / "clients/js")
    shop.check_sample("node", shutil.copy(SAMPLES / "node-postgres.mjs", tmp_path))


@pytest.mark.orms
@pytest.mark.parametrize("sample", ["prisma/main.mjs", "drizzle.mjs", "postgres-js.mjs"])
def test_a_sample_in_node(shop: Shop, sample: str) -> None:
    shop.check_sample("node", SAMPLES / sample)


@pytest.mark.orms
def test_pgx(shop: Shop) -> None:
    shop.check_sample(PROGRAMS / "pgx")


@pytest.mark.orms
@pytest.mark.parametrize("mode", ["exec", "simple_protocol"])
def test_pgx_through_pgbouncer(stack: ExitStack, shop: Shop, mode: str) -> None:
    url = shop.url.replace(f":{shop.db.postgres.port}/", f":{start_pgbouncer(stack, shop.db.postgres, 'shop', PASSWORD)}/")
    shop.check_sample(PROGRAMS / "pgx", url=f"{url}&default_query_exec_mode={mode}")


@pytest.mark.orms
def test_alembic_leaves_the_tables_alone(shop: Shop) -> None:
    shop.run(PROGRAMS / "alembic", "init", "migrations")
    # These are the two changes that every project makes to the generated file.
    settings = 'import os, sqlalchemy; target_metadata = sqlalchemy.MetaData(); config.set_main_option("sqlalchemy.url", os.environ["DATABASE_URL"])'
    file = shop.folder / "migrations/env.py"
    file.write_text(file.read_text().replace("target_metadata = None", settings))
    shop.check_migration("sh", "-c", '"$0" revision --autogenerate && "$0" upgrade head', PROGRAMS / "alembic")


@pytest.mark.orms
def test_drizzle_kit_leaves_the_tables_alone(shop: Shop) -> None:
    (shop.folder / "node_modules").symlink_to(SAMPLES / "node_modules")
    (shop.folder / "schema.ts").write_text("export {};")
    shop.check_migration("sh", "-c", 'node_modules/.bin/drizzle-kit push --force --dialect postgresql --schema schema.ts --url "$DATABASE_URL"')
