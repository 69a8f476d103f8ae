"""The samples of packages.md, feeds.md and examples/backend, as printed, with the wheel and the npm tarball installed outside the checkout.

Only the ports are replaced.
"""

import contextlib
import json
import pathlib
import signal
import sqlite3
import subprocess
import sys
import tempfile

import pytest
from gateways import HERE
from processes import PATIENCE, eventually
from reader import Reader
from test_docs import examples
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


class PackageReader(Reader):
    """Runs samples with the installed packages."""

    def __init__(self, stack, binary, project):
        super().__init__(stack, binary, pathlib.Path(tempfile.mkdtemp(dir=project)))
        self.project = project

    def export_secrets(self):
        self.run(self.sample("quickstart.md", "Give a backend its secrets", "sh"))

    def sample(self, page, heading, language):
        [text] = examples(page, language, heading)
        return self.local(text)

    def start(self, language, program):
        command = {"python": f"{self.project}/venv/bin/python -", "js": "node --input-type=module"}[language]
        return self.terminal(f"exec {command} <<'END'\n{program}END")

    def user(self, name, org, *channels):
        """Connects and subscribes. Returns the socket, and the event or error code for each channel."""
        token = self.run(f"""wrs jwt {name} --claims '{{"org":"{org}"}}'""")
        client = self.stack.enter_context(connect(f"ws://127.0.0.1:{self.port}/connect?token={token}"))
        assert receive(client)["event"] == "hello"
        results = [ask(client, op="subscribe", channel=channel) for channel in channels]
        return client, [result.get("code", result["event"]) for result in results]

    def start_backend(self, language, program):
        backend = self.start(language, program)
        eventually(lambda: self.call("GET", self.backend_port, "/online/acme"), lambda: backend.lines)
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
    assert len(examples("packages.md", language)) == 4, "every sample is run"
    reader = PackageReader(stack, binary, project)
    reader.export_secrets()
    assert "set `escapes = true`" in (CLIENTS.parent / "docs/packages.md").read_text()
    reader.configure(lambda text: f"escapes = true\n{text}")
    headings = ["Send and follow messages", "Run a worker", "Sign tokens"]
    follower, worker, signer = (reader.start(language, reader.sample("packages.md", heading, language)) for heading in headings)
    follower.logged("ada hello\n")
    reader.call("POST", reader.port, f"/channels/room:lobby/messages?token={reader.output(signer)}", data="again")
    follower.logged("ada again\n")

    api = {"Authorization": f"Bearer {(reader.folder / 'secrets/api-token').read_text().strip()}"}
    reader.api("POST", "/messages", json={"messages": [{"channels": ["jobs:questions"], "data": "why?"} | sender for sender in ({}, {"user": "josé"})]})
    read = lambda path: [entry["data"] for entry in reader.call("GET", reader.port, f"/channels/{path}", headers=api).json()["data"]]
    eventually(lambda: (read("user:jos!C3!A9/messages"), read("jobs:questions/dead")) == (["WHY?"], ["why?"]), lambda: worker.lines)
    worker.process.send_signal(signal.SIGINT)
    assert reader.output(worker) == ""

    head = {
        "python": "import os\nfrom wrs_client import Relay\nrelay = Relay('http://127.0.0.1:8080', os.environ['WRS_AUTH_TOKEN'])\n",
        "js": "import { Relay } from 'wrs-client/backend';\nconst relay = new Relay('http://127.0.0.1:8080', process.env.WRS_AUTH_TOKEN);\n",
    }[language]
    publisher = reader.start(language, reader.local(head) + reader.sample("packages.md", "Publish many messages", language))
    assert len(set(reader.output(publisher).split())) == 3
    assert [json.loads(data)["invoice"] for data in read("jobs:mail/tasks?state=delayed")] == [7, 8, 9]


def test_a_feed_collects_the_rooms(stack, binary, project):
    reader = PackageReader(stack, binary, project)
    reader.export_secrets()
    reader.start("python", reader.sample("feeds.md", "Create a feed", "python")).logged("room:42 hi\n")


@pytest.mark.parametrize("language", ["python", "js"])
def test_the_example_of_a_backend(stack, binary, project, language):
    reader = PackageReader(stack, binary, project)
    reader.export_secrets()
    with reader.follow("examples/backend") as guide:
        reader.stop_wrs()
        (reader.folder / "wrs.toml").write_text(guide.next("[namespaces.room]"))
        reader.start_wrs(guide.next("secrets/authorize"))
        program, route = reader.local((HERE.parents[1] / "examples/backend/tenants.py").read_text()), guide.next("/say/")
        if language == "js":
            serve_tenants(reader, language, reader.local((HERE.parents[1] / "examples/backend/tenants.mjs").read_text()))
        else:
            serve_tenants(reader, language, program)
            validate_messages(reader, program, route)


def serve_tenants(reader, language, program):
    backend = reader.start_backend(language, program)
    archived = reader.archived if language == "python" else lambda: [line.strip() for line in backend.lines if line.startswith("room:")]
    online = lambda: [reader.call("GET", reader.backend_port, f"/online/{org}").json() for org in ("acme", "globex")]
    assert reader.call("POST", reader.backend_port, "/authorize", json={}).status_code == 401

    (ada, results), (bob, _) = (reader.user(name, "acme", f"user:acme:{name}", ROOM) for name in ("ada", "bob"))
    eve, refusals = reader.user("ève", "globex", "user:globex:!C3!A8ve", "user:acme:eve", ROOM)
    assert (results, refusals) == (["open", "open"], ["open", "may-not-receive", "may-not-receive"])
    eventually(lambda: online() == [["ada", "bob"], ["ève"]], online)
    assert ask(ada, op="publish", channel=ROOM, data="one")["event"] == "ok"
    eventually(lambda: archived() == [f"{ROOM} ada one"], archived)

    backend.stop()
    eve.close()
    assert ask(ada, op="publish", channel=ROOM, data="two")["event"] == "ok"
    backend = reader.start_backend(language, program)
    eventually(lambda: archived() == [f"{ROOM} ada one", f"{ROOM} ada two"], archived)

    assert reader.call("DELETE", reader.backend_port, f"/members/{ROOM}/bob").json() == {"checked": 1, "ended": 1}
    assert [frame.get("data", frame.get("code")) for frame in (receive(bob) for _ in range(3))] == ["one", "two", 4403]
    assert ask(bob, op="publish", channel=ROOM, data="three")["code"] == "may-not-send"
    eventually(lambda: online() == [["ada", "bob"], []], online)
    backend.stop()


def validate_messages(reader, program, route):
    program = program.replace("rooms_of(asked.user)", 'rooms_of(asked.user), may=["receive"]')
    reader.start_backend("python", program.replace("if __name__", f"{route}if __name__"))
    reader.run("wrs recheck --user bob")
    assert reader.user("bob", "acme", ROOM)[1] == ["may-not-receive"], "a restart does not bring back a removed member"
    with contextlib.closing(sqlite3.connect(reader.folder / "app.db")) as db, db:
        db.execute("INSERT INTO members VALUES ('bob', ?)", [ROOM])

    ada, _ = reader.user("ada", "acme", ROOM)
    assert ask(ada, op="publish", channel=ROOM, data="direct")["code"] == "may-not-send"
    attempts = [("eve", "hello"), ("bob", "see http://example.com"), ("bob", "hello"), ("bob", "hello"), ("ada", "hi")]
    statuses = [reader.call("POST", reader.backend_port, f"/say/{ROOM}?user={user}", json={"id": 1, "text": text}).status_code for user, text in attempts]
    assert statuses == [403, 422, 200, 200, 200]
    assert [value for key, value in receive(ada).items() if key in ("data", "user")] == ["hello", "bob"]
    eventually(lambda: reader.archived()[2:] == [f"{ROOM} bob hello", f"{ROOM} ada hi"], reader.archived)
    accented = reader.call("POST", reader.backend_port, f"/say/{ROOM}?user=ada", json={"id": "é:1", "text": "hi"})
    assert accented.status_code == 200, "the parts of a key are escaped"
