"""Every shipped reader of a feed, and a webhook's endpoint. Each collects what it has received in the same form."""

import json
import sys
import threading
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from processes import ROOT, Process
from shared_relays import API_TOKEN, Relay

# Both print the events of `follow`, or those of `history` and its gap, in the form of the server's JSON stream.
PYTHON_READER = """
import dataclasses, json, sys
from wrs_client import Event, Relay
url, token, method, channel, since = sys.argv[1:]
events = getattr(Relay(url, token), method)(channel, since=since)
if getattr(events, "has_gap", False):
    events.insert(0, Event(kind="gap"))
for event in events:
    print(json.dumps(dataclasses.asdict(event)), flush=True)
"""

NODE_READER = """
const [module, url, token, method, channel, since] = process.argv.slice(1);
const { Relay } = await import(module);
const events = await new Relay(url, token)[method](channel, { since });
if (events.hasGap) events.unshift({ kind: 'gap' });
for await (const event of events) console.log(JSON.stringify(event));
"""


@dataclass(frozen=True)
class Record:
    cursor: str
    source: str
    source_cursor: str
    data: str

    @property
    def offset(self) -> int:
        return int(self.cursor.rpartition("-")[2])


class Reader:
    """The messages that have arrived, and the number of gaps in the feed itself."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.records: list[Record] = []
        self.texts: set[str] = set()
        self.gaps = 0

    def add(self, message: dict[str, Any]) -> None:
        if message.get("kind") == "gap" and not message.get("source"):
            self.gaps += 1
        elif not (message.get("name") or "").startswith("wrs.feed."):
            self.records.append(Record(message["cursor"], message["source"]["channel"], message["source"]["cursor"], message["data"]))
            self.texts.add(message["data"])

    def update(self) -> None:
        """Takes what has arrived since the last call."""

    def has_all(self, texts: Iterable[str]) -> bool:
        self.update()
        return self.texts.issuperset(texts)


class Program(Reader):
    def __init__(self, stack: ExitStack, name: str, command: list[str]) -> None:
        super().__init__(name)
        self.process = Process(stack, command, {"PYTHONPATH": f"{ROOT}/clients/python"})
        self._taken = 0

    def update(self) -> None:
        lines = self.process.lines[self._taken :]
        self._taken += len(lines)
        for line in lines:
            if line.startswith("{"):
                self.add(json.loads(line))
            elif "gap: the history was reset" in line:
                self.gaps += 1


def start_programs(relay: Relay, binary: str, method: str, feed: str, since: str) -> list[Program]:
    """Runs `follow` or `history` in both packages and on the command line."""
    url = f"http://{relay.address}"
    arguments = [url, API_TOKEN, method, feed, since]
    commands = {
        "Python": [sys.executable, "-Bc", PYTHON_READER, *arguments],
        "Node.js": ["node", "--input-type=module", "-e", NODE_READER, f"{ROOT}/clients/js/backend/index.js", *arguments],
        "wrs": [binary, "sub" if method == "follow" else method, feed, "--since", since, "--json", "--url", url, "--auth", API_TOKEN],
    }
    return [Program(relay.stack, f"{method} of {name}", command) for name, command in commands.items()]


class Endpoint(Reader):
    """Accepts the requests of a webhook with `batch`."""

    def __init__(self, stack: ExitStack) -> None:
        super().__init__("the webhook")
        endpoint = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                for message in body["data"] if body["type"] == "messages" else [{"kind": body["type"]}]:
                    endpoint.add(message)
                self.send_response(204)
                self.end_headers()

            def log_message(self, *_: Any) -> None:
                pass

        server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        stack.callback(server.shutdown)
        self.url = f"http://127.0.0.1:{server.server_port}/"
