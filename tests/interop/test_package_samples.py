"""The samples of packages.md, backend.md and feeds.md, as printed, with the wheel and the npm tarball installed outside the checkout.

Only the ports and the location of wrs.js are replaced.
"""

import contextlib
import json
import pathlib
import re
import signal
import sqlite3
import subprocess
import sys
import tempfile

import pytest
import requests
from gateways import HERE
from processes import PATIENCE, Process, eventually, reserve_port
from test_docs import Line, examples
from websockets.sync.client import connect

CLIENTS = HERE.parents[1] / "clients"
ROOM = "room:acme:general"
TENANTS = "A multi-tenant backend"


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
    """Follows the manual in a folder of its own, starting with the server of backend.md, or with that of its tenants."""

    def __init__(self, stack, binary, project, has_tenants=False):
        self.stack = stack
        self.project = project
        self.relay = int(reserve_port(stack))
        self.backend = int(reserve_port(stack))
        self.folder = pathlib.Path(tempfile.mkdtemp(dir=project))
        (self.folder / "wrs").symlink_to(binary)
        script = "".join(self.sample(page, "Start the server", "sh") for page in ("quickstart.md", "backend.md"))
        if has_tenants:
            script = script.replace("wrs --config wrs.toml &\n", "")
            script += f"cat >wrs.toml <<'END'\n{self.sample('backend.md', TENANTS, 'toml')}END\n{self.sample('backend.md', TENANTS, 'sh')}"
        self.server = self.terminal(f"{script}export -p >exported; echo started; wait")
        self.server.logged("started\n")
        eventually(lambda: self.call("GET", self.relay, "/readyz"), lambda: self.server.lines)

    def samples(self, page, heading, language):
        return [self.with_ports(text) for text in examples(page, language, heading)]

    def with_ports(self, text):
        ports = {"8080": str(self.relay), "8000": str(self.backend)}
        return re.sub("8080|8000", lambda found: ports[found[0]], text)

    def sample(self, page, heading, language):
        [text] = self.samples(page, heading, language)
        return text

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
    reader = Reader(stack, binary, project)
    headings = ["Send and follow messages", "Run a worker", "Sign tokens"]
    follower, worker, signer = (reader.run(language, reader.sample("packages.md", heading, language)) for heading in headings)
    follower.logged("ada hello\n")
    reader.call("POST", reader.relay, f"/channels/room:lobby/messages?token={reader.output(signer)}", data="again")
    follower.logged("ada again\n")

    api = {"Authorization": f"Bearer {(reader.folder / 'secrets/api-token').read_text().strip()}"}
    for headers in (api, api | {"WRS-User": "ada"}):
        reader.call("POST", reader.relay, "/channels/jobs:questions/messages", data="why?", headers=headers).raise_for_status()
    read = lambda path: [entry["data"] for entry in reader.call("GET", reader.relay, f"/channels/{path}", headers=api).json()["data"]]
    eventually(lambda: (read("user:ada/messages"), read("jobs:questions/dead")) == (["WHY?"], ["why?"]), lambda: worker.lines)
    worker.process.send_signal(signal.SIGINT)
    assert reader.output(worker) == ""


def test_the_backend_grants_rights_and_its_clients_resume(stack, binary, project):
    reader = Reader(stack, binary, project)
    python = lambda heading: reader.run("python", reader.sample("backend.md", heading, "python"))
    tokens = python("Issue tokens")
    eventually(lambda: reader.call("GET", reader.backend, "/token?user=ada"), lambda: tokens.lines)
    (reader.folder / "wrs.mjs").write_bytes(reader.call("GET", reader.relay, "/wrs.js").content)

    def page(user, port):
        script = reader.sample("backend.md", "Connect from the page", "js").replace(f"http://127.0.0.1:{reader.relay}/wrs.js", "./wrs.mjs")
        return reader.run("js", script.replace(f":{reader.relay}", f":{port}").replace("user=ada", f"user={user}"))

    line = Line(reader.relay)
    ada, bob = page("ada", reader.relay), page("bob", line.port)
    bob.logged("may-not-send\n")
    for user in (ada, bob):
        user.logged("ada: hello\n")

    line.cut()
    reader.output(python("Publish from the backend"))
    line.is_up.set()
    bob.logged("backend: The talk starts")
    assert bob.lines.count("ada: hello\n") == 1

    reader.output(python("Remove a speaker"))
    reader.server.logged(r'forced-close reason="token-revoked".* user="ada"')


def test_a_feed_collects_the_rooms(stack, binary, project):
    reader = Reader(stack, binary, project)
    reader.run("python", reader.sample("feeds.md", "Create a feed", "python")).logged("room:42 hi\n")


@pytest.mark.parametrize("language", ["python", "js"])
def test_the_multi_tenant_backend(stack, binary, project, language):
    reader = Reader(stack, binary, project, has_tenants=True)
    if language == "python":
        program = reader.samples("backend.md", TENANTS, language)[0]
    else:
        program = reader.with_ports((HERE.parents[1] / "examples/backend/tenants.mjs").read_text())
    backend = reader.start_backend(language, program)
    archived = reader.archived if language == "python" else lambda: [line.strip() for line in backend.lines if line.startswith("room:")]
    online = lambda: [reader.call("GET", reader.backend, f"/online/{org}").json() for org in ("acme", "globex")]
    assert reader.call("POST", reader.backend, "/authorize", json={}).status_code == 401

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

    assert reader.call("DELETE", reader.backend, f"/members/{ROOM}/bob").json() == {"checked": 1, "ended": 1}
    assert [frame.get("data", frame.get("code")) for frame in (receive(bob) for _ in range(3))] == ["one", "two", 4403]
    assert ask(bob, op="publish", channel=ROOM, data="three")["code"] == "may-not-send"
    eventually(lambda: online() == [["ada", "bob"], []], online)

    if language == "python":
        backend.stop()
        reader.start_backend(language, program)
        reader.output(reader.terminal("wrs --config wrs.toml recheck --user bob"))
        assert reader.user("bob", "acme", ROOM)[1] == ["may-not-receive"], "a restart does not bring back a removed member"


def test_validated_messages(stack, binary, project):
    assert [len(examples("backend.md", language)) for language in ("python", "js")] == [5, 1], "every sample is run"
    reader = Reader(stack, binary, project, has_tenants=True)
    program, route = reader.samples("backend.md", TENANTS, "python")
    program = program.replace("rooms_of(asked.user)", 'rooms_of(asked.user), may=["receive"]')
    reader.start_backend("python", program.replace("if __name__", f"{route}if __name__"))
    ada, _ = reader.user("ada", "acme", ROOM)
    assert ask(ada, op="publish", channel=ROOM, data="direct")["code"] == "may-not-send"
    attempts = [("eve", "hello"), ("bob", "see http://example.com"), ("bob", "hello"), ("bob", "hello"), ("ada", "hi")]
    statuses = [reader.call("POST", reader.backend, f"/say/{ROOM}?user={user}", json={"id": 1, "text": text}).status_code for user, text in attempts]
    assert statuses == [403, 422, 200, 200, 200]
    assert [value for key, value in receive(ada).items() if key in ("data", "user")] == ["hello", "bob"]
    eventually(lambda: reader.archived() == [f"{ROOM} bob hello", f"{ROOM} ada hi"], reader.archived)
    accented = reader.call("POST", reader.backend, f"/say/{ROOM}?user=ada", json={"id": "é:1", "text": "hi"})
    assert accented.status_code == 200, "the parts of a key are escaped"
