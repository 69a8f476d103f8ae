"""The server for the tests is the one in WRS_BIN, or else the repository's debug build."""

import contextlib
import os
import pathlib

import pytest
from support import PACKAGE
from wrs_client.testing import Server

CONFIG = """
[namespaces]
room = { pattern = "pub-sub", history = { size = 5000 }, closable = true }
short = { pattern = "pub-sub", history = { size = 2 } }
live = { pattern = "pub-sub" }
stream = { pattern = "pub-sub", durable = true, closable = true, maxMessageSize = "64KiB" }
full = { pattern = "pub-sub", durable = true, closable = true, maxStorage = "16KiB" }
jobs = { pattern = "work-queue", queue = { backoff = "10ms", attempts = 2 } }
kept = { pattern = "work-queue", queue = { keep = "1h" } }
own = { pattern = "work-queue", queue = { ownTasks = true } }
once = { pattern = "work-queue", queue = { attempts = 1 } }
slow = { pattern = "work-queue", queue = { lease = "10m" } }
tiny = { pattern = "work-queue", queue = { size = 1 } }
"""


@pytest.fixture(scope="session")
def binary():
    target = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", PACKAGE.parents[1] / "target"))
    path = pathlib.Path(os.environ.get("WRS_BIN") or target / "debug/wrs")
    if not path.is_file():
        pytest.exit(f"There is no server at {path}. Run `cargo build`, or set WRS_BIN.", returncode=1)
    return str(path.resolve())


@pytest.fixture
def stack():
    """Ends what a test has started."""
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture(scope="module")
def start_server(binary, tmp_path_factory):
    """Runs a server with the text of a configuration file."""

    @contextlib.contextmanager
    def start(text):
        config = tmp_path_factory.mktemp("config") / "wrs.toml"
        config.write_text(text)
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("WRS_BIN", binary)
            with Server(config) as server:
                yield server

    return start


@pytest.fixture(scope="module")
def wrs(start_server):
    with start_server(CONFIG) as server:
        yield server


@pytest.fixture(autouse=True)
def workers_stop_quickly(monkeypatch):
    monkeypatch.setattr("wrs_client._work.requests.WAIT", "100ms")
