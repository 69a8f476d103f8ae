"""Every guide, and every example that extends one, has a test that follows it from start to end, with reader.py or tests/browser/reader.mjs."""

import pathlib
import re
from contextlib import ExitStack

import pytest
from processes import ROOT
from reader import Reader, code_blocks

# The index is generated from docs/lib.rs, and a test of the repository keeps it current.
GUIDES = re.findall(r"\]\(([\w-]+)\.md\)", (ROOT / "docs/README.md").read_text().split("\n## Guides\n")[1].split("\n## ")[0])
# The table of the examples that extend the manual. test_docs.py and test_pattern_samples.py run `patterns`, which needs no quick start.
EXAMPLES = [f"examples/{name}" for name in re.findall(r"^\| \[`([\w-]+)`\]", (ROOT / "examples/README.md").read_text(), re.MULTILINE) if name != "patterns"]
# This file is left out, because its own calls are incomplete on purpose.
TESTS = [path for pattern in ("browser/*.mjs", "interop/test_*.py") for path in (ROOT / "tests").glob(pattern) if path.name != "test_guides.py"]


def test_every_guide_with_code_is_followed() -> None:
    followed = {page for path in TESTS for page in re.findall(r"""reader\.follow\(['"]([\w/-]+)['"]""", path.read_text())}
    # examples.md has no steps to follow. client_users.test.mjs runs its two samples.
    assert len(code_blocks("examples")) == 2
    assert followed | {"examples"} == {page for page in GUIDES + EXAMPLES if code_blocks(page)}


def test_every_command_of_the_examples_is_that_of_their_readme() -> None:
    """The browser tests start the examples with the commands of examples/README.md."""
    commands = re.findall(r"\| `(examples/.+?)` \|", (ROOT / "docs/examples.md").read_text())
    readme = (ROOT / "examples/README.md").read_text()
    assert commands and [command for command in commands if not re.search(rf"^{re.escape(command)}( +#.*)?$", readme, re.MULTILINE)] == []


def test_a_step_cannot_be_left_out(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    reader = Reader(stack, binary, tmp_path)
    with pytest.raises(AssertionError, match="no test runs this step"), reader.follow("outbox") as guide:
        guide.next("wrs outbox schema")
    with pytest.raises(AssertionError, match="does not contain"), reader.follow("outbox") as guide:
        guide.next("COMMIT")
