"""A server from `wrs_client.testing`, for the tests that combine the Python package with other programs. Its own are in clients/python/tests."""

import uuid

import pytest
from wrs_client.testing import Server

CONFIG = """
[namespaces]
room = { pattern = "pub-sub", history = { size = 5000 }, closable = true }
stream = { pattern = "pub-sub", durable = true, closable = true, maxMessageSize = "64KiB" }
jobs = { pattern = "work-queue", queue = { backoff = "10ms", attempts = 2 } }
"""


@pytest.fixture(scope="module", name="wrs")
def wrs_fixture(binary, tmp_path_factory):
    config = tmp_path_factory.mktemp("config") / "wrs.toml"
    config.write_text(CONFIG)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("WRS_BIN", binary)
        with Server(config) as server:
            yield server


def unique(namespace):
    return f"{namespace}:{uuid.uuid4().hex}"


def tasks(wrs, queue):
    """The state and the used attempts of each task."""
    listed = (wrs.relay.request("GET", f"/channels/{queue}/tasks?state={state}")["data"] for state in ("ready", "delayed", "leased", "dead"))
    return [(task["state"], task["attempts"]) for page in listed for task in page]
