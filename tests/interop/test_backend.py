"""The samples of docs/backend.md, run together as printed. Only the ports and the location of wrs.js are replaced."""

import contextlib
import sqlite3
import sys

import requests
from processes import PATIENCE, Process, eventually
from test_docs import Line, examples, free_port


def test_the_backend_grants_rights_and_its_clients_resume(binary, stack, tmp_path):
    relay, backend = free_port(), free_port()
    (tmp_path / "wrs").symlink_to(binary)

    def sample(heading, language, port=relay):
        [text] = examples("backend.md", language, heading)
        return text.replace("8080", str(port)).replace("8000", str(backend))

    def terminal(commands):
        """A shell with the variables that the first sample has exported."""
        script = f'cd "{tmp_path}"; PATH=$PWD:$PATH; touch exported; source exported\n{commands}'
        return Process(stack, ["bash", "--norc", "-ec", script], {"WRS_API_PORT": str(relay), "WRS_NODE_PORT": "0"})

    def python(heading):
        return terminal(f"exec {sys.executable} - <<'END'\n{sample(heading, 'python')}END")

    def page(user, port):
        script = sample("Connect from the page", "js", port).replace(f"http://127.0.0.1:{port}/wrs.js", f"{tmp_path}/wrs.mjs")
        return Process(stack, ["node", "--input-type=module", "-e", script.replace("user=ada", f"user={user}")])

    def is_up(url):
        with contextlib.suppress(requests.ConnectionError):
            return requests.get(url, timeout=PATIENCE).ok

    def archived():
        with contextlib.suppress(sqlite3.OperationalError), contextlib.closing(sqlite3.connect(tmp_path / "archive.db")) as db:
            return db.execute("SELECT user, data FROM messages").fetchall()

    server = terminal(f"{sample('Start the server', 'sh')}export -p >exported; echo started; wait")
    server.logged("started\n")
    tokens = python("Issue tokens")
    urls = [f"http://127.0.0.1:{relay}/readyz", f"http://127.0.0.1:{backend}/token"]
    eventually(lambda: all(map(is_up, urls)), lambda: server.lines + tokens.lines)
    (tmp_path / "wrs.mjs").write_bytes(requests.get(f"http://127.0.0.1:{relay}/wrs.js", timeout=PATIENCE).content)

    line = Line(relay)
    ada, bob, archive = page("ada", relay), page("bob", line.port), python("Receive in the backend")
    bob.logged("may-not-send\n")
    for user in (ada, bob):
        user.logged("ada: hello\n")
    eventually(lambda: archived() == [("ada", "hello")], lambda: archive.lines)

    line.cut()
    archive.stop()
    terminal(sample("Publish from the backend", "sh")).logged("the message was sent")
    line.is_up.set()
    archive = python("Receive in the backend")
    bob.logged("backend: The talk starts")
    assert bob.lines.count("ada: hello\n") == 1
    eventually(lambda: archived() == [("ada", "hello"), (None, "The talk starts in five minutes.")], archived)

    terminal(sample("Remove a speaker", "sh")).logged("notBefore")
    server.logged(r'forced-close reason="token-revoked".* user="ada"')
