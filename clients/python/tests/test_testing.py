"""How the server of `wrs_client.testing` starts and ends."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support import (
    PACKAGE,
    PATIENCE,
    eventually,
)
from wrs_client import Relay, RelayError
from wrs_client.testing import Server

# The forked child lives until the test closes its input. Nothing refers to the server, so it must also survive a collection.
KILLED_WITH_A_CHILD = """
import gc, os, signal, sys
from wrs_client import Relay
from wrs_client.testing import Server
url = Server().start().url
gc.collect()
Relay(url, retry_for=0).request("GET", "/readyz")
if os.fork():
    os.kill(os.getpid(), signal.SIGKILL)
sys.stdin.read()
"""


def test_the_server_ends_with_a_killed_process_although_its_forked_child_lives(binary: str, tmp_path: Path) -> None:
    environment = os.environ | {"WRS_BIN": binary, "TMPDIR": str(tmp_path), "PYTHONPATH": str(PACKAGE)}
    with subprocess.Popen(
        [sys.executable, "-Bc", KILLED_WITH_A_CHILD], env=environment, stdin=subprocess.PIPE
    ) as parent:
        assert parent.wait(PATIENCE) == -9
        # The server deletes its directory last.
        eventually(lambda: not any(tmp_path.iterdir()), lambda: list(tmp_path.iterdir()))


def test_the_variables_of_a_namespace_are_expanded(
    binary: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("WRS_BIN", binary)
    monkeypatch.setenv("ROOM_SIZE", "1")
    (tmp_path / "wrs.toml").write_text('[namespaces.room]\npattern = "pub-sub"\nhistory = { size = "${ROOM_SIZE}" }\n')
    with Server(tmp_path / "wrs.toml") as server:
        for text in ("first", "second"):
            server.relay.publish("room:1", text)
        assert [message.data for message in server.relay.history("room:1")] == ["second"]


def test_it_refuses_the_names_that_a_node_with_the_file_refuses(binary, tmp_path, monkeypatch):
    monkeypatch.setenv("WRS_BIN", binary)
    config = tmp_path / "wrs.toml"
    config.write_text("""
jwt-user = "oid"
[namespaces.user]
pattern = "pub-sub"
allow = [{ channels = "user:{oid}", may = ["send"] }, { channels = "user:public:*", may = ["send"] }]
""")
    with Server(config) as server:
        for _ in range(2):
            ada = Relay(server.url, server.token("login-7", claims={"oid": "ada"}))
            ada.publish("user:ada", "x")
            with pytest.raises(RelayError, match="escapes are off"):
                ada.publish("user:public:jos!C3!A9", "x")
            with pytest.raises(RelayError, match="names no user") as refusal:
                Relay(server.url, server.token("ada")).publish("user:public:1", "x")
            assert refusal.value.status == 401
            server.restart()
