"""The signed Django tasks in the data directory of 0.7.0 still run, and their ids still lead to their results."""

import json
import pathlib
import shutil
import sys
from contextlib import ExitStack

from durable_node import DurableNode
from processes import ROOT, Process

RELEASE = ROOT / "tests/released/ecce06d"


def test_a_worker_accepts_a_released_signature_and_released_ids_find_their_results(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    store = json.loads((RELEASE / "channels.json").read_text())["one"]
    [expected] = (channel["django"] for channel in store["channels"] if "django" in channel)
    shutil.unpack_archive(RELEASE / "data/one.tar.gz", tmp_path)
    (tmp_path / "one").rename(tmp_path / "data")
    # Without WRS_HOOKS, the stored webhooks send nothing.
    node = DurableNode(stack, binary, tmp_path, {}, **store["env"])
    command = [sys.executable, "-B", str(RELEASE / "django_app.py"), node.url, store["env"]["WRS_AUTH_TOKEN"], "finish", *expected]
    application = Process(stack, command, {"PYTHONPATH": str(ROOT / "clients/python")})
    assert json.loads(application.logged(r'(?m)^\[".*\]$')[0]) == list(expected.values())
