"""The Django backend's transactions on PostgreSQL, and beside the package of the last release."""

import os
import subprocess
import sys

import psycopg
import pytest
from postgres import Postgres
from processes import PATIENCE, ROOT, Process, eventually, released
from wrs_client.testing import Server

PACKAGE = ROOT / "clients/python"
SITE = PACKAGE / "tests/django_site"
ENQUEUE = """
from django.db import transaction
from site_tasks import echo
with transaction.atomic(), transaction.atomic("other"):
    print(echo.enqueue(7).id)
"""
# Only the package of 0.12 lets a transaction wait for its own task.
AWAIT = """
import time
from django.db import transaction
from site_tasks import echo
with transaction.atomic():
    result = echo.enqueue(7)
    while not result.is_finished:
        time.sleep(0.1)
        result.refresh()
print(result.return_value)
"""


@pytest.fixture(params=["sqlite", "postgresql"])
def database(request, stack, tmp_path):
    """The variables that select the site's databases."""
    if request.param == "sqlite":
        return {"SQLITE_FOLDER": str(tmp_path)}
    url = Postgres(stack).url
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute("CREATE DATABASE other")
    return {"POSTGRES_HOST": psycopg.conninfo.conninfo_to_dict(url)["host"]}


def site_variables(package):
    return {"DJANGO_SETTINGS_MODULE": "site_settings", "PYTHONPATH": f"{package}{os.pathsep}{SITE}"}


# The package's own tests run these cases on SQLite.
@pytest.mark.parametrize("database", ["postgresql"], indirect=True)
def test_the_cases_of_transactions_and_markers(binary, database):
    command = [sys.executable, "-m", "pytest", "-p", "site_fixtures", SITE / "transaction_cases.py", SITE / "marker_cases.py"]
    variables = database | site_variables(PACKAGE) | {"WRS_BIN": os.path.abspath(binary)}
    subprocess.run(command, env=os.environ | variables, check=True, timeout=10 * PATIENCE)


def test_either_version_runs_the_tasks_of_the_other_and_finds_their_results(stack, binary, database, monkeypatch):
    old = f"{released('extract-released')}/clients/python"
    monkeypatch.setenv("WRS_BIN", binary)
    server = stack.enter_context(Server())
    variables = database | {"RELAY_URL": server.url, "RELAY_TOKEN": server.api_token}

    def start(package, *arguments):
        return Process(stack, [sys.executable, "-B", "-m", "django", *arguments], variables | site_variables(package))

    def run(package, *arguments):
        program = start(package, *arguments)
        status = program.process.wait(PATIENCE)
        program.stop()
        assert status == 0, program.lines
        return "".join(program.lines).strip()

    def check(producer, consumer):
        result_id = run(producer, "shell", "--no-imports", "-c", ENQUEUE)
        worker = start(consumer, "wrs_worker", "default")
        eventually(lambda: server.relay.task("jobs:default", result_id.split(":")[1]).state == "succeeded", lambda: worker.lines)
        worker.stop()
        code = f"from site_tasks import echo; result = echo.get_result({result_id!r}); print(result.return_value, result.attempts)"
        assert run(consumer, "shell", "--no-imports", "-c", code) == "[[7], {}] 1"

    for alias in ("default", "other"):
        run(PACKAGE, "migrate", "--database", alias)
    check(PACKAGE, old)
    check(old, PACKAGE)
    start(PACKAGE, "wrs_worker", "default")
    assert run(old, "shell", "--no-imports", "-c", AWAIT) == "[[7], {}]"
