"""The samples of docs/packages.md and docs/backend.md, as printed, with the wheel and the npm tarball installed outside the checkout.

Only the ports are replaced.
"""

import contextlib
import json
import signal
import sqlite3
import subprocess
import sys

import pytest
import requests
from gateways import HERE
from processes import PATIENCE, Process, eventually
from test_docs import examples, free_port
from websockets.sync.client import connect

CLIENTS = HERE.parents[1] / "clients"
ROOM = "room:acme:general"


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    """A folder with both packages, and the web frameworks that the samples use."""
    folder = tmp_path_factory.mktemp("project")

    def run(*command):
        subprocess.run(command, cwd=folder, check=True)

    pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    run(*pip, "wheel", "--no-deps", CLIENTS / "python")
    run(sys.executable, "-m", "venv", "--without-pip", "venv")
    run(*pip, "--python", "venv/bin/python", "install", "--no-compile", "--constraint", HERE / "requirements.txt", *folder.glob("*.whl"), "flask")
    (folder / "package.json").write_text("{}")
    run("npm", "pack", "--silent", CLIENTS / "js")
    run("npm", "install", "--offline", "--no-audit", "--no-fund", *folder.glob("*.tgz"))
    (folder / "node_modules/express").symlink_to(HERE / "node_modules/express")
    return folder


class Reader:
    """Follows the manual in a folder of its own, starting with the server of `page`."""

    def __init__(self, stack, binary, project, page, heading="Start the server"):
        self.stack, self.project, self.relay, self.backend = stack, project, free_port(), free_port()
        self.folder = project / str(self.relay)
        self.folder.mkdir()
        (self.folder / "wrs").symlink_to(binary)
        self.server = self.terminal(f"{self.sample(page, heading, 'sh')}export -p >exported; echo started; wait")
        self.server.logged("started\n")
        eventually(lambda: self.call("GET", self.relay, "/readyz"), lambda: self.server.lines)

    def sample(self, page, heading, language):
        [text] = examples(page, language, heading)
        return text.replace(":8080", ":RELAY").replace("8000", str(self.backend)).replace(":RELAY", f":{self.relay}")

    def terminal(self, commands):
        script = f'cd "{self.folder}"; PATH=$PWD:$PATH; touch exported; source exported\n{commands}'
        return Process(self.stack, ["bash", "--norc", "-ec", script], {"WRS_API_PORT": str(self.relay), "WRS_NODE_PORT": "0"})

    def run(self, language, program):
        command = {"python": f"{self.project}/venv/bin/python -", "js": "node --input-type=module"}[language]
        return self.terminal(f"exec {command} <<'END'\n{program}END")

    def output(self, process):
        assert process.process.wait(PATIENCE) == 0, process.lines
        process.reader.join()
        return "".join(process.lines).strip()

    def call(self, method, port, path, **options):
        with contextlib.suppress(requests.ConnectionError):
            return requests.request(method, f"http://127.0.0.1:{port}{path}", timeout=PATIENCE, **options)

    def user(self, name, org, *channels):
        """Connects and subscribes. Returns the socket, and the event or error code for each channel."""
        token = self.output(self.terminal(f"""wrs jwt {name} --claims '{{"org":"{org}"}}'"""))
        client = self.stack.enter_context(connect(f"ws://127.0.0.1:{self.relay}/connect?token={token}"))
        assert receive(client)["event"] == "hello"
        results = [ask(client, op="subscribe", channel=channel) for channel in channels]
        return client, [result.get("code", result["event"]) for result in results]

    def start_backend(self, language, program):
        backend = self.run(language, program)
        eventually(lambda: self.call("GET", self.backend, "/online/acme"), lambda: backend.lines)
        return backend

    def archived(self):
        with contextlib.closing(sqlite3.connect(self.folder / "app.db")) as db:
            return [" ".join(row) for row in db.execute("SELECT channel, user, data FROM messages")]


def receive(client):
    return json.loads(client.recv(PATIENCE))


def ask(client, **operation):
    client.send(json.dumps(operation | {"id": 1}))
    return next(frame for frame in iter(lambda: receive(client), None) if "id" in frame)


def test_both_packages_have_their_types_and_licences(project):
    [site] = project.glob("venv/lib/*/site-packages")
    assert (site / "wrs_client/py.typed").exists() and len(list(site.glob("wrs_client-*/licenses/LICENSE-*"))) == 2
    package = project / "node_modules/wrs-client"
    assert (package / json.loads((package / "package.json").read_text())["exports"]["./backend"]["import"]["types"]).exists()


@pytest.mark.parametrize("language", ["python", "js"])
def test_the_reference(stack, binary, project, language):
    assert len(examples("packages.md", language)) == 3, "every sample is run"
    reader = Reader(stack, binary, project, "backend.md")
    headings = ["Send and follow messages", "Run a worker", "Sign tokens"]
    follower, worker, signer = (reader.run(language, reader.sample("packages.md", heading, language)) for heading in headings)
    follower.logged("ada hello\n")
    reader.call("POST", reader.relay, f"/channels/room:lobby/messages?token={reader.output(signer)}", json={"text": "again"})
    follower.logged("ada again\n")

    api = {"Authorization": f"Bearer {(reader.folder / 'secrets/api-token').read_text().strip()}"}
    for headers in (api, api | {"WRS-User": "ada"}):
        reader.call("POST", reader.relay, "/channels/jobs:questions/messages", data="why?", headers=headers).raise_for_status()
    read = lambda path: [entry["data"] for entry in reader.call("GET", reader.relay, f"/channels/{path}", headers=api).json()["data"]]
    eventually(lambda: (read("user:ada/messages"), read("jobs:questions/dead")) == (["WHY?"], ["why?"]), lambda: worker.lines)
    worker.process.send_signal(signal.SIGINT)
    assert reader.output(worker) == ""


@pytest.mark.parametrize(("language", "heading"), [("python", "A multi-tenant backend"), ("js", "The same in Node.js")])
def test_the_multi_tenant_backend(stack, binary, project, language, heading):
    reader = Reader(stack, binary, project, "backend.md", "Configure the tenants")
    program = reader.sample("backend.md", heading, language)
    if language == "python":
        assert len(program.splitlines()) <= 25
        reader.output(reader.run(language, reader.sample("backend.md", "Create a feed", language)))
    backend = reader.start_backend(language, program)
    archived = reader.archived if language == "python" else lambda: [line.strip() for line in backend.lines if line.startswith("room:")]
    online = lambda: [reader.call("GET", reader.backend, f"/online/{org}").json() for org in ("acme", "globex")]

    (ada, results), (bob, _) = (reader.user(name, "acme", f"user:acme:{name}", ROOM) for name in ("ada", "bob"))
    eve, refusals = reader.user("eve", "globex", "user:globex:eve", "user:acme:eve", ROOM)
    assert (results, refusals) == (["open", "open"], ["open", "may-not-receive", "may-not-receive"])
    eventually(lambda: online() == [["ada", "bob"], ["eve"]], online)
    assert ask(ada, op="publish", channel=ROOM, data="one")["event"] == "ok"
    eventually(lambda: archived() == [f"{ROOM} ada one"], archived)

    backend.stop()
    eve.close()
    assert ask(ada, op="publish", channel=ROOM, data="two")["event"] == "ok"
    backend = reader.start_backend(language, program)
    eventually(lambda: archived() == [f"{ROOM} ada one", f"{ROOM} ada two"], archived)

    assert reader.call("DELETE", reader.backend, f"/members/{ROOM}/bob").json() == {"checked": 1, "ended": 1}
    assert [frame.get("data", frame.get("code")) for frame in (receive(bob) for _ in range(3))] == ["one", "two", 4403]
    assert ask(bob, op="publish", channel=ROOM, data="three")["code"] == "may-not-send"
    eventually(lambda: online() == [["ada", "bob"], []], online)


def test_validated_messages(stack, binary, project):
    assert [len(examples("backend.md", language)) for language in ("python", "js")] == [5, 2], "every sample is run"
    reader = Reader(stack, binary, project, "backend.md", "Configure the tenants")
    migration, program, routes = (reader.sample("backend.md", h, "python") for h in ("Create a feed", "A multi-tenant backend", "Validate messages"))
    reader.output(reader.run("python", migration))
    reader.start_backend("python", program[: program.index('@app.post("/authorize")')] + routes + program[program.index("@app.get") :])
    ada, _ = reader.user("ada", "acme", ROOM)
    assert ask(ada, op="publish", channel=ROOM, data="direct")["code"] == "may-not-send"
    attempts = [("eve", "hello"), ("bob", "see http://example.com"), ("bob", "hello")]
    assert [reader.call("POST", reader.backend, f"/say/{ROOM}?user={user}", json={"text": text}).status_code for user, text in attempts] == [403, 422, 200]
    assert [value for key, value in receive(ada).items() if key in ("data", "user")] == ["hello", "bob"]
    eventually(lambda: reader.archived() == [f"{ROOM} bob hello"], reader.archived)
