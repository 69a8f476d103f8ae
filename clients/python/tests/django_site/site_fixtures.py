"""A pytest plugin that starts Django and its task server."""

import django
import pytest
from django.apps import apps
from django.core.management import call_command
from django.tasks import signals
from wrs_client.django.testing import task_server

django.setup()

WRITABLE = ("default", "other")
CONFIG = """
[namespaces]
jobs = { pattern = "work-queue", queue = { attempts = 2, backoff = "10ms", keep = "1h" } }
stream = { pattern = "pub-sub", durable = true, closable = true }
"""


@pytest.fixture(scope="session")
def shared_server(tmp_path_factory):
    config = tmp_path_factory.mktemp("config") / "wrs.toml"
    config.write_text(CONFIG)
    with task_server(config) as server:
        yield server


@pytest.fixture(autouse=True)
def server(shared_server):
    shared_server.reset()
    return shared_server


@pytest.fixture(scope="session")
def tables():
    for alias in WRITABLE:
        call_command("migrate", database=alias, verbosity=0)
    return [apps.get_model("wrs_client.Marker").objects.using(alias) for alias in WRITABLE]


@pytest.fixture(autouse=True)
def markers(tables):
    """Counts the markers of each writable database."""
    for table in tables:
        table.all().delete()
    return lambda: [table.count() for table in tables]


@pytest.fixture
def signalled():
    """The name of each signal, with its result's status and attempts. The receiver then raises, which must change nothing."""
    names = {signals.task_enqueued: "enqueued", signals.task_started: "started", signals.task_finished: "finished"}
    received = []

    def receive(signal, task_result, **_):
        received.append((names[signal], task_result.status, task_result.attempts))
        raise OSError("The receiver has failed.")

    for signal in names:
        signal.connect(receive)
    yield received
    for signal in names:
        signal.disconnect(receive)
