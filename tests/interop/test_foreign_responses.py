"""One table of responses that proxies send by themselves, against both packages and the command line.

Each row has a gate of its own for each client, and they all run at once. A client's output is assigned to a row by the gate's URL.
"""

import json
import pathlib
import re
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any

import pytest
from foreign.gate import Gate
from processes import PATIENCE, ROOT, Process, eventually, installed
from wrs_client.testing import Server

PHRASE = "is not from wrs"
LOCATION = "https://login.invalid/start"
CONFIG = """
[namespaces]
room = { pattern = "pub-sub", history = { size = 100 }, closable = true }
jobs = { pattern = "work-queue", queue = { lease = "10m", attempts = 1, keep = "1h" } }
"""


@dataclass(frozen=True)
class Row:
    status: int
    content_type: str = ""
    body: str = ""

    @property
    def is_redirect(self) -> bool:
        return 300 <= self.status < 400

    def encode(self, token: str) -> bytes:
        body = self.body.replace("TOKEN", token)
        lines = [f"HTTP/1.1 {self.status} Status", f"Content-Length: {len(body)}", "Connection: close"]
        lines += [f"Content-Type: {self.content_type}"] if self.content_type else []
        lines += [f"Location: {LOCATION}"] if self.is_redirect else []
        return "\r\n".join([*lines, "", body]).encode()


def nginx(status: int, reason: str) -> Row:
    title = f"{status} {reason}"
    head = f"<html>\r\n<head><title>{title}</title></head>\r\n"
    return Row(status, "text/html", f"{head}<body>\r\n<h1>{title}</h1>\r\n<hr>nginx\r\n</body>\r\n</html>\r\n")


ROWS = {
    "traefik-404": Row(404, "text/plain; charset=utf-8", "404 page not found\n"),
    "nginx-404": nginx(404, "Not Found"),
    "nginx-500": nginx(500, "Internal Server Error"),
    "nginx-502": nginx(502, "Bad Gateway"),
    "haproxy-503": Row(503, "text/html", "<html><body><h1>503 Service Unavailable</h1>\nNo server is available.\n</body></html>\n"),
    "cloudflare-521": Row(521, "text/plain; charset=UTF-8", "error code: 521"),
    "gateway-json-404": Row(404, "application/json", '{"code":404,"message":"No route for Bearer TOKEN"}'),
    "gateway-problem-404": Row(404, "application/problem+json", '{"type":"about:blank","status":404,"detail":"No route."}'),
    "caddy-empty-200": Row(200),
    "html-200": Row(200, "text/html", "<!doctype html>\n<title>Maintenance</title>\n"),
    "redirect-302": nginx(302, "Found"),
    "redirect-308": Row(308),
}
PACKAGES = ["python", "asyncio", "node"]
CLIENTS = [*PACKAGES, "command"]
SINGLE_CALLS = ["publish", "history", "task", "result", "delete", "cancel", "request"]
# The command reads the path of a file, and ends when that exists.
HANDLER = 'file=$(cat); echo "task: $file"; until [ -e "$file" ]; do sleep 0.3; done'


class Case:
    """One row for one client."""

    def __init__(self, stack: ExitStack, wrs: Server, client: str, row: str) -> None:
        self.client = client
        self.row = ROWS[row]
        self.name = f"{client}-{row}"
        self.gate = Gate(stack, int(wrs.url.rpartition(":")[2]), self.row.encode(wrs.api_token))
        self.programs: list[Process] = []

    def lines(self, text: str = "") -> list[str]:
        """A package runs all rows in one program."""
        own = "" if self.client == "command" else re.escape(self.gate.url) + r"\b"
        return [line for program in self.programs for line in program.lines if text in line and re.search(own, line)]

    def wait(self, condition: Callable[[], object]) -> None:
        eventually(condition, lambda: f"{''.join(self.lines())}\nrefused: {set(self.gate.refused)}", 2 * PATIENCE)

    def wait_for_line(self, text: str) -> str:
        self.wait(lambda: self.lines(text))
        return self.lines(text)[0]

    def wait_for_refusals(self, *patterns: str, count: int = 1) -> None:
        self.wait(lambda: all(len(re.findall(each, "".join(self.gate.refused))) >= count for each in patterns))

    def assert_explains(self, text: str) -> None:
        assert PHRASE in text and self.gate.url in text, text
        assert re.search(rf"\b{self.row.status}\b", text), text
        assert (LOCATION in text) == self.row.is_redirect, text


def start_package(stack: ExitStack, wrs: Server, client: str, mode: str, targets: list[dict[str, Any]]) -> Process:
    folder = ROOT / "tests/interop/foreign"
    python = [sys.executable, "-uB", str(folder / "python_client.py"), client]
    program = [installed("node"), str(folder / "node_client.mjs")] if client == "node" else python
    return Process(stack, [*program, mode, wrs.api_token, json.dumps(targets)], {"PYTHONPATH": str(ROOT / "clients/python")})


def start_command(stack: ExitStack, binary: str, wrs: Server, case: Case, name: str, *arguments: str) -> Process:
    case.programs.append(Process(stack, [binary, name, "--url", case.gate.url, "--auth", wrs.api_token, *arguments]))
    return case.programs[-1]


@pytest.fixture(scope="module")
def wrs(binary: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    config = tmp_path_factory.mktemp("config") / "wrs.toml"
    config.write_text(CONFIG)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("WRS_BIN", binary)
        with Server(config) as server:
            yield server


@pytest.fixture(scope="module", params=PACKAGES)
def single_calls(request: pytest.FixtureRequest, wrs: Server) -> Iterator[dict[str, Case]]:
    with ExitStack() as stack:
        cases = {row: Case(stack, wrs, request.param, row) for row in ROWS}
        for case in cases.values():
            case.gate.start_outage()
        # All calls retry 502 and 503. A retry of any other row would show in the number of requests.
        targets = [{"url": case.gate.url, "retryFor": 0 if case.row.status in (502, 503) else 5} for case in cases.values()]
        program = start_package(stack, wrs, request.param, "single", targets)
        program.reader.join(PATIENCE)
        for case in cases.values():
            case.programs.append(program)
        yield cases


@pytest.mark.parametrize("row", ROWS)
def test_a_single_call_of_a_package_fails_at_once(single_calls: dict[str, Case], wrs: Server, row: str) -> None:
    case = single_calls[row]
    for call in SINGLE_CALLS:
        [line] = case.lines(f" {call}: ")
        outcome = line.partition(f" {call}: ")[2].strip()
        assert outcome.startswith(f"raised {case.row.status} ")
        case.assert_explains(outcome.partition(f"{case.row.status} ")[2])
    warnings = [line for line in case.lines() if not line.startswith(case.gate.url)]
    assert (warnings, len(case.gate.refused)) == ([], len(SINGLE_CALLS))
    assert wrs.api_token not in "".join(case.programs[0].lines)


@pytest.mark.parametrize("row", ROWS)
def test_a_single_command_fails(stack: ExitStack, binary: str, wrs: Server, row: str) -> None:
    case = Case(stack, wrs, "command", row)
    case.gate.start_outage()
    for words in (["pub", "room:a", "text"], ["health"], ["delete", "room:a"], ["history", "room:a"]):
        start_command(stack, binary, wrs, case, *words)
    for program in case.programs:
        program.reader.join(PATIENCE)
        output = "".join(program.lines)
        assert program.process.wait(PATIENCE) == 1, (program.process.args, output)
        case.assert_explains(output)
        assert wrs.api_token not in output


def run_outage(wrs: Server, case: Case, file: pathlib.Path) -> None:
    """The client's worker holds a task, and its other loops run, when the proxy starts to respond by itself."""
    is_package, started_at = case.client != "command", time.monotonic()
    subscribe = rf"GET /(channels/room(:|%3A){case.name}/|connect|stream)"
    wrs.relay.publish(f"room:{case.name}", "first-message")
    for text in (f"task: {file}", "first-message", *(["stream: started"] if is_package else [])):
        case.wait_for_line(text)
    # The second lookup shows that the first has succeeded.
    case.wait(lambda: not is_package or case.gate.forwarded.count(b"?finished=true") > 1)
    case.gate.start_outage()
    if case.row.is_redirect:
        return assert_loops_end(case, file)

    case.wait_for_refusals("/leases[ ?]", "/extend", subscribe, *(["finished=true"] if is_package else []), count=2)
    file.touch()
    case.wait_for_refusals("/ack", *([r"-stream/\w+\?keys"] if is_package else []), count=2)
    case.gate.end_outage()

    wrs.relay.publish(f"room:{case.name}", "second-message")
    wrs.relay.publish(f"jobs:{case.name}", str(file))
    case.wait_for_line("second-message")
    case.wait(lambda: wrs.relay.request("GET", f"/channels/jobs:{case.name}")["data"]["totals"]["succeeded"] == 2)
    if is_package:
        assert 'returned "finished"' in case.wait_for_line(" result: ")
        case.wait_for_line("stream: returned")
        written = [event.json() for event in wrs.relay.history(f"room:{case.name}-stream")]
        assert ("".join(each.get("text", "") for each in written), written[-1]["end"]) == ("text", "done")
    assert all(program.process.poll() is None for program in case.programs) and not case.lines(": raised ")

    warnings = case.lines(PHRASE)
    for warning in warnings:
        case.assert_explains(warning)
    # Each program logs the outage, and repeats that at most once a minute.
    assert len(case.programs) <= len(warnings) <= len(case.programs) * (1 + (time.monotonic() - started_at) // 60), warnings
    assert not case.lines(wrs.api_token)


def assert_loops_end(case: Case, file: pathlib.Path) -> None:
    """A redirect does not pass, so the user must correct the URL."""
    case.wait_for_refusals("/leases[ ?]")
    file.touch()
    if case.client == "command":
        for program in case.programs:
            assert program.process.wait(PATIENCE) == 1
            program.reader.join(PATIENCE)
            case.assert_explains("".join(program.lines))
    else:
        for loop in ("work", "follow", "stream", "result"):
            case.assert_explains(case.wait_for_line(f" {loop}: raised ").partition(f"raised {case.row.status}")[2])


@pytest.fixture(scope="module")
def outages(binary: str, wrs: Server, tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Future[None]]]:
    folder, results = tmp_path_factory.mktemp("files"), {}
    with ExitStack() as stack, ThreadPoolExecutor(len(CLIENTS) * len(ROWS)) as threads:
        for client in CLIENTS:
            cases, targets = [Case(stack, wrs, client, row) for row in ROWS], []
            for case in cases:
                file, queue, room = str(folder / case.name), f"jobs:{case.name}", f"room:{case.name}"
                cursor = wrs.relay.publish(queue, file).cursor
                targets.append({"url": case.gate.url, "name": case.name, "file": file, "cursor": cursor, "retryFor": 600})
                if client == "command":
                    start_command(stack, binary, wrs, case, "work", queue, "--concurrency", "2", "--", "sh", "-c", HANDLER)
                    start_command(stack, binary, wrs, case, "sub", room, "--since", "all")
            programs = [] if client == "command" else [start_package(stack, wrs, client, "loops", targets)]
            for case in cases:
                case.programs += programs
                results[case.name] = threads.submit(run_outage, wrs, case, folder / case.name)
        yield results
        # A command's handlers have their own process groups, and would outlive a failed case.
        for name in results:
            (folder / name).touch()


@pytest.mark.parametrize("row", ROWS)
@pytest.mark.parametrize("client", CLIENTS)
def test_loops_outlast_everything_but_a_redirect(outages: dict[str, Future[None]], client: str, row: str) -> None:
    outages[f"{client}-{row}"].result()
