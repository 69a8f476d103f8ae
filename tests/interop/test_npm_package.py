"""The npm package and the server's packages, installed from their built files outside the checkout."""

import contextlib
import json
import os
import pathlib
import shutil
import subprocess
import sys
import sysconfig
import tarfile

import pytest
from durable_node import API_TOKEN, DurableNode
from licenses import assert_has_licenses
from processes import PATIENCE, Process
from test_docs import examples

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[1]
TESTS = ROOT / "clients/js/test"
# Neither WRS_BIN nor the PATH may supply a server, and no proxy may take requests away from `fetch`.
WITHOUT_SERVER = {name: value for name, value in os.environ.items() if not name.startswith("WRS_") and not name.lower().endswith("_proxy")}
WITHOUT_SERVER["PATH"] = os.pathsep.join(folder for folder in os.get_exec_path() if not shutil.which("wrs", path=folder))
STREAMS = {"stream": {"pattern": "pub-sub", "durable": True, "closable": True}}

CHUNKS = """
import { setTimeout as sleep } from 'node:timers/promises';
import { Relay } from 'wrs-client/backend';

const [url, token, server] = process.argv.slice(2);
const [relay, chunks, send] = [new Relay(url, token, { retryFor: 120 }), Array.from({ length: 2000 }, (_, index) => `${index}é `), fetch];
let requests = 0;
globalThis.fetch = (request, options) => {
  if (request.method === 'POST') requests += 1;
  return send(request, options);
};
const events = await relay.follow('stream:1').open();
const written = relay.stream('stream:1', async (out) => {
  const start = performance.now();
  for (const [index, chunk] of chunks.entries()) {
    while (performance.now() < start + index) await sleep(1);
    out.write(chunk);
    if (server && index === 1000) process.kill(Number(server), 'SIGKILL');
  }
});
let text = '';
for await (const event of events) text += event.kind === 'message' ? event.json().text ?? '' : `<${event.kind}>`;
await written;
console.log(JSON.stringify({ requests, isExact: text === `${chunks.join('')}<closed>` }));
"""


def run(folder: pathlib.Path, *command: str | pathlib.Path, **variables: str) -> str:
    done = subprocess.run(command, cwd=folder, env=WITHOUT_SERVER | variables, capture_output=True, text=True, timeout=5 * PATIENCE, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.fixture(scope="module")
def built(binary: str, tmp_path_factory: pytest.TempPathFactory) -> pathlib.Path:
    """The files of a release."""
    folder = tmp_path_factory.mktemp("built")
    run(folder, ROOT / "scripts/build-package", folder, WRS_BIN=os.path.abspath(binary))
    run(folder, "npm", "pack", "--silent", ROOT / "clients/js")
    return folder


@pytest.fixture(scope="module")
def project(built: pathlib.Path, tmp_path_factory: pytest.TempPathFactory) -> pathlib.Path:
    folder = tmp_path_factory.mktemp("project")
    (folder / "package.json").write_text("{}")
    run(folder, "npm", "install", "--offline", "--ignore-scripts", "--no-audit", "--no-fund", *built.glob("*.tgz"))
    return folder


@pytest.mark.parametrize("file", sorted(path.name for path in TESTS.glob("*.test.mjs")))
def test_the_sources(binary: str, file: str) -> None:
    run(TESTS, "node", "--test", file, WRS_BIN=os.path.abspath(binary))


def test_the_tests_are_not_packed(project: pathlib.Path) -> None:
    assert list((project / "node_modules/wrs-client").rglob("backend/worker.js"))
    assert not list((project / "node_modules/wrs-client").rglob("*.mjs"))


def test_the_npm_package_of_the_server_has_the_command(binary: str, project: pathlib.Path) -> None:
    assert run(project, "npm", "exec", "--offline", "--no", "--", "wrs", "--version") == run(project, binary, "--version")
    [package] = project.glob("node_modules/wrs-server-*")
    assert sorted(path.name for path in package.iterdir()) == ["LICENSE-APACHE", "LICENSE-MIT", "bin", "package.json", "third-party"]
    assert [path.name for path in (package / "bin").iterdir()] == ["wrs"]
    assert_has_licenses(package)
    assert "scripts" not in json.loads((package / "package.json").read_text())


def test_the_wheel_of_the_server_has_the_command(binary: str, built: pathlib.Path, tmp_path: pathlib.Path) -> None:
    pip = [sys.executable, "-m", "pip", "--python", "venv/bin/python"]
    run(tmp_path, sys.executable, "-m", "venv", "--without-pip", "venv")
    run(tmp_path, *pip, "install", "--no-index", *built.glob("wrs_server-*.whl"))
    assert run(tmp_path, tmp_path / "venv/bin/wrs", "--version") == run(tmp_path, binary, "--version")
    [licenses] = tmp_path.glob("venv/lib/*/site-packages/wrs_server-*.dist-info/licenses")
    assert_has_licenses(licenses)
    # The Python package finds it, although the environment is not activated.
    libraries = os.pathsep.join([str(ROOT / "clients/python"), sysconfig.get_path("purelib")])
    script = "from wrs_client.testing import Server\nwith Server() as server: server.relay.publish('room:lobby', 'hello')"
    run(tmp_path, tmp_path / "venv/bin/python", "-B", "-c", script, PYTHONPATH=libraries)
    run(tmp_path, *pip, "uninstall", "--yes", "wrs-server")
    assert not (tmp_path / "venv/bin/wrs").exists()


def test_the_archive_has_the_licenses(built: pathlib.Path, tmp_path: pathlib.Path) -> None:
    [path] = built.glob("wrs-*.tar.gz")
    with tarfile.open(path) as archive:
        archive.extractall(tmp_path, (member for member in archive if "/share/doc/" in member.name))
    [documents] = tmp_path.glob("*/share/doc/wrs")
    assert_has_licenses(documents)


def test_jest_requires_the_package_and_finds_the_installed_server(project: pathlib.Path) -> None:
    run(project, project / "node_modules/.bin/wrs", "init")
    [sample] = examples("testing.md", "js")
    (project / "manual.test.js").write_text(sample)
    shutil.copy(HERE / "installed.jest.cjs", project / "installed.test.js")
    output = run(project, "node", HERE / "node_modules/jest/bin/jest.js", "--no-cache", "--runInBand", f"--testTimeout={PATIENCE * 1000}")
    assert "5 passed, 5 total" in output and "did not exit" not in output


@pytest.mark.parametrize("mocked", ["before", "after"])
def test_the_commonjs_copy_works_under_the_mock_timers_of_node(project: pathlib.Path, mocked: str) -> None:
    shutil.copy(TESTS / "mock-timers.mjs", project)
    assert "finished" in run(project, "node", "mock-timers.mjs", "require", mocked)


@pytest.mark.parametrize("crashes", [False, True])
def test_2000_chunks_take_few_requests_and_arrive_exactly(
    stack: contextlib.ExitStack, binary: str, project: pathlib.Path, tmp_path: pathlib.Path, crashes: bool
) -> None:
    node = DurableNode(stack, binary, tmp_path, STREAMS)
    (project / "chunks.mjs").write_text(CHUNKS)
    no_proxy = {name: "" for name in os.environ if name.lower().endswith("_proxy")}
    writer = Process(stack, ["node", str(project / "chunks.mjs"), node.url, API_TOKEN, str(node.pid) if crashes else ""], no_proxy)
    if crashes:
        writer.logged("Reconnecting to stream:1")
        node.kill()
        node.start()
    result = json.loads(writer.logged(r'\{"requests".*\}')[0])
    print(result)
    assert result["isExact"] and 3 <= result["requests"] < 200


def test_the_job_example_reports_progress_across_a_crash_of_its_worker(stack: contextlib.ExitStack, binary: str, project: pathlib.Path) -> None:
    example = shutil.copytree(ROOT / "examples/job-queue", project / "example", ignore=shutil.ignore_patterns("node_modules"))
    # Once with the installed packages, and once as the manual says.
    demos = [
        Process(stack, ["node", str(example / "demo.js")], {"WRS_BIN": str(project / "node_modules/.bin/wrs")}),
        Process(stack, [str(ROOT / "examples/job-queue/start")], {"WRS_BIN": binary}),
    ]
    for demo in demos:
        assert demo.process.wait(2 * PATIENCE) == 0, demo.lines
        outcomes = ("small: done, 2262 primes", "crashing: done, 9592 primes", "invalid: failed. The limit must", "hopeless: failed. The job keeps crashing")
        for line in (r"small: \d\d? %", "The worker has crashed", *outcomes):
            demo.logged(line, patience=1)
