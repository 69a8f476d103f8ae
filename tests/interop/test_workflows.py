"""Every job of the workflows, and every stage of the Dockerfile, sets up the toolchains that its commands use.

A runner has its own Python, Node.js, Rust and Go, which are older than the project requires. actionlint does not notice their use.
The last tests check how a release is published.
"""

import functools
import json
import re
import runpy
import tomllib
from collections.abc import Iterator
from typing import Any

import pytest
import yaml
from processes import ROOT

Step = dict[str, Any]

VERSIONS = {
    "python": tomllib.loads((ROOT / "clients/python/pyproject.toml").read_text())["project"]["requires-python"].removeprefix(">="),
    "node": json.loads((ROOT / "clients/js/package.json").read_text())["engines"]["node"].removeprefix(">="),
    "rust": tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["rust-version"],
    # The sample client has no go.mod.
    "go": "1.27",
}
PROGRAMS = {"python": "python3?|pip3?|pipx|uvx?|pytest|twine", "node": "node|npm|npx", "rust": "cargo|rustc", "go": "go|gofmt"}
# A word that can be the path of a script in the repository.
PATH = re.compile(r"[\w.-]+(?:/[\w.-]+)+")


def read_script(path: str) -> str | None:
    """The path can also be that of a built server, which is too large to read."""
    if not (ROOT / path).is_file():
        return None
    with (ROOT / path).open(errors="replace") as file:
        return "#!" + file.read() if file.read(2) == "#!" else None


@functools.cache
def toolchains_used(commands: str) -> frozenset[str]:
    """Includes those of the repository's scripts that the commands name. Any mention outside a comment counts as a use."""
    used: set[str] = set()
    seen: set[str] = set()
    texts = [commands]
    while texts:
        code = re.sub(r"^\s*#(?!!).*", "", texts.pop(), flags=re.MULTILINE)
        used |= {name for name, programs in PROGRAMS.items() if re.search(rf"(?<![\w./-])({programs})(?![\w./=-])", code)}
        for path in set(PATH.findall(code)) - seen:
            seen.add(path)
            if script := read_script(path):
                interpreter = script.partition("\n")[0]
                texts.append(script if interpreter.endswith("sh") else interpreter)
    return frozenset(used)


def toolchain_set_up(step: Step) -> tuple[str, str] | None:
    """Returns the name and version of the toolchain that a step installs on every run."""
    if "if" in step:
        return None
    if action := re.match(r"actions/setup-(python|node|go)@", step.get("uses", "")):
        return action[1], str(step.get("with", {}).get(f"{action[1]}-version"))
    # The version is read from Cargo.toml, in the step itself or by the job `versions`.
    if "rustup default" in step.get("run", "") and re.search(r"rust-version|needs\.versions\.outputs\.rust", str(step)):
        return "rust", VERSIONS["rust"]
    return None


def missing_toolchains(steps: list[Step]) -> set[str]:
    """Returns those that a step uses before an earlier one has set up the required version."""
    installed: dict[str, str] = {}
    missing = set()
    for step in steps:
        if toolchain := toolchain_set_up(step):
            installed.update([toolchain])
        missing |= {name for name in toolchains_used(step.get("run", "")) if installed.get(name) != VERSIONS[name]}
    return missing


def with_local_actions(steps: list[Step]) -> Iterator[Step]:
    for step in steps:
        if step.get("uses", "").startswith("./"):
            action = yaml.safe_load((ROOT / step["uses"] / "action.yml").read_text())
            condition = {"if": step["if"]} if "if" in step else {}
            yield from with_local_actions([inner | condition for inner in action["runs"]["steps"]])
        else:
            yield step


def workflow_jobs() -> Iterator[tuple[str, list[Step]]]:
    for file in sorted((ROOT / ".github/workflows").iterdir()):
        for name, job in yaml.safe_load(file.read_text())["jobs"].items():
            # A job without steps calls another workflow.
            if "steps" in job:
                yield f"{file.stem}-{name}", list(with_local_actions(job["steps"]))


JOBS = dict(workflow_jobs())


@pytest.mark.parametrize("job", JOBS)
def test_a_job_sets_up_the_toolchains_that_it_uses(job: str) -> None:
    assert missing_toolchains(JOBS[job]) == set()


@pytest.mark.parametrize("job", [job for job, steps in JOBS.items() if any(map(toolchain_set_up, steps))])
def test_a_missing_or_late_setup_is_noticed(job: str) -> None:
    for setup in JOBS[job]:
        if toolchain := toolchain_set_up(setup):
            others = [step for step in JOBS[job] if step is not setup]
            assert missing_toolchains(others) == missing_toolchains([*others, setup]) == {toolchain[0]}


def test_an_old_version_is_noticed() -> None:
    steps: list[Step] = [{"uses": "actions/setup-python@v6", "with": {"python-version": "3.12"}}, {"run": "scripts/smoke-test wrs"}]
    assert missing_toolchains(steps) == {"python"}


def test_each_stage_of_the_dockerfile_has_the_toolchain_that_it_uses() -> None:
    images = {"python": "python", "node": "node", "rust": "rust", "go": "golang"}
    used = set()
    for stage in re.split(r"^FROM ", (ROOT / "Dockerfile").read_text().replace("\\\n", ""), flags=re.MULTILINE)[1:]:
        for name in toolchains_used("\n".join(re.findall(r"^RUN (.*)", stage, re.MULTILINE))):
            assert stage.startswith(f"docker.io/library/{images[name]}:{VERSIONS[name]}-"), name
            used.add(name)
    assert "rust" in used


RELEASE = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())


def test_each_destination_has_its_own_job_and_no_stored_token() -> None:
    assert "secrets." not in str(RELEASE)
    assert RELEASE["permissions"] == {"contents": "read"}
    destinations = {
        "publish-github": ("gh release create", "contents"),
        "publish-image": ("buildah manifest push", "packages"),
        "publish-npm": ("npm publish", "id-token"),
        "publish-pypi": ("pypi-publish", "id-token"),
    }
    for name, job in RELEASE["jobs"].items():
        assert [other for other, (command, _) in destinations.items() if command in str(job)] == ([name] if name in destinations else [])
        assert job.get("permissions") == ({destinations[name][1]: "write"} if name in destinations else None)


@pytest.mark.parametrize("registry", ["image", "npm", "pypi"])
def test_a_registry_waits_for_the_release_of_a_tag_and_for_no_other_registry(registry: str) -> None:
    assert RELEASE["jobs"]["publish-github"]["if"] == "github.event_name == 'push'"
    assert re.findall(r"publish-\w+", str(RELEASE["jobs"][f"publish-{registry}"]["needs"])) == ["publish-github"]


def test_the_notices_cover_every_released_platform() -> None:
    released = {row["target"] for row in RELEASE["jobs"]["server"]["strategy"]["matrix"]["include"]}
    assert set(runpy.run_path(str(ROOT / "scripts/notices"))["TARGETS"]) == released
