"""The signed Django tasks in the data directory of a release still run, and their ids still lead to their results."""

import json
import pathlib
import shutil
import sys
from contextlib import ExitStack

import pytest
from durable_node import DurableNode
from processes import ROOT, Process


@pytest.mark.parametrize("commit", [*(pytest.param(older, marks=pytest.mark.nightly) for older in ("ecce06d", "cf99715")), "c5acb61"])
def test_a_worker_accepts_a_released_signature_and_released_ids_find_their_results(
    stack: ExitStack, binary: str, tmp_path: pathlib.Path, commit: str
) -> None:
    release = ROOT / "tests/released" / commit
    store = json.loads((release / "channels.json").read_text())["one"]
    [expected] = (channel["django"] for channel in store["channels"] if "django" in channel)
    shutil.unpack_archive(release / "data/one.tar.gz", tmp_path)
    (tmp_path / "one").rename(tmp_path / "data")
    # Without WRS_HOOKS, the stored webhooks send nothing.
    node = DurableNode(stack, binary, tmp_path, {}, **store["env"])
    command = [sys.executable, "-B", str(release / "django_app.py"), node.url, store["env"]["WRS_AUTH_TOKEN"], "finish", *expected]
    application = Process(stack, command, {"PYTHONPATH": str(ROOT / "clients/python")})
    assert json.loads(application.logged(r"(?m)^\[.*\]$")[0]) == list(expected.values())
