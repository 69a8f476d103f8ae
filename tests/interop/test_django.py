"""Follows docs/django.md, and runs its application on PostgreSQL with the package's wheel.

WRS_TEST_PYTHON selects the application's interpreter, and thereby its version of Django.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import zipfile
from contextlib import ExitStack, contextmanager

import psycopg
import pytest
import requests
from postgres import Postgres
from processes import PATIENCE, ROOT, Process, eventually, installed
from reader import Reader
from wrs_client import Relay, RelayError

PYTHON = os.environ.get("WRS_TEST_PYTHON", sys.executable)
PACKAGE = ROOT / "clients/python"
IMPORTS = "jobs:imports"

LOG_IN = """
from django.contrib.auth.models import User
from django.test import Client
client = Client()
client.force_login(User.objects.create(username="josé"))
print(client.cookies["sessionid"].value)
"""
CRASHING_TASK = """
import os, signal
from .tasks import task

@task(queue_name="imports", takes_context=True)
def run(context):
    if context.attempt == 1:
        os.kill(os.getpid(), signal.SIGKILL)
"""
NEW_TASK = """
from .tasks import task

@task
def run():
    return "new"
"""
# It prints the progress bar and the text when the page shows an end.
DOCUMENT = """
const elements = { progress: {}, output: { set value(end) { console.log(elements.progress.value, end); process.exit(); } } };
globalThis.document = Object.assign(new EventTarget(), { querySelector: (name) => elements[name] });
globalThis.localStorage = { getItem: () => null, setItem() {} };
"""


class Site:
    """The project with its database, its wrs node, its web server and a user who has logged in."""

    def __init__(self, stack, folder, binary, wheel):
        self.folder, self.database = folder, Postgres(stack)
        self._variables = {"PATH": f"{os.path.dirname(PYTHON)}:{os.environ['PATH']}", "PYTHONPATH": str(wheel), "WRS_BIN": binary}
        reader = Reader(stack, binary, folder)
        self.url, self._address = reader.url, f"http://127.0.0.1:{reader.backend_port}/"
        self.relay = stack.enter_context(Relay(reader.url, reader.token))
        self._exports = ""
        with reader.follow("django") as guide:
            self.run(guide.next("startproject"))
            self._exports = guide.next("export RELAY_URL")
            self._use_postgres()
            self.run(guide.next("migrate"))
            self.worker = guide.next("wrs_worker")
            self._cookies = {"sessionid": self.shell(LOG_IN)}
            self.start(stack, f"python -u manage.py runserver --noreload {reader.backend_port}").logged("Quit the server")
            with ExitStack() as terminal:
                self.start(terminal, self.worker)
                self.succeeded(self.upload("first"))
            reader.add_to_configuration(guide.next("[schedules.cleanup]").replace("0 3 * * *", "* * * * *"))
            self.test, self.deployed_worker = guide.next("manage.py test"), guide.next("--processes")

    def _use_postgres(self):
        host = psycopg.conninfo.conninfo_to_dict(self.database.url)["host"]
        # Only a persistent connection can be broken by a restart between two tasks.
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "test", "HOST": host, "CONN_MAX_AGE": None}
        with (self.folder / "mysite/settings.py").open("a") as file:
            file.write(f"DATABASES['default'] = {database!r}\n")

    def _bash(self, stack, commands, folder):
        return Process(stack, ["env", f"--chdir={folder or self.folder}", "bash", "-ec", self._exports + commands], self._variables)

    def start(self, stack, command, folder=None):
        return self._bash(stack, f"exec {command}", folder)

    def run(self, commands, folder=None):
        with ExitStack() as stack:
            program = self._bash(stack, commands, folder)
            status = program.process.wait(3 * PATIENCE)
        assert status == 0, "".join(program.lines)
        return "".join(program.lines).strip()

    def shell(self, code, folder=None):
        return self.run(f"python manage.py shell --no-imports -c '{code}'", folder)

    def enqueue_from(self, module, source, folder=None):
        """Adds a module to the application, and returns the cursor of its task."""
        ((folder or self.folder) / f"contacts/{module}.py").write_text(source)
        return self.shell(f"from contacts.{module} import run; print(run.enqueue().id)", folder).split(":")[1]

    def request(self, method, **form):
        """Each request has a new connection, because runserver keeps a database connection for each."""
        response = requests.request(method, self._address, data=form, cookies=self._cookies, timeout=PATIENCE)
        self._cookies.update(response.cookies)
        response.raise_for_status()
        return response.text

    def upload(self, *names):
        """Submits the form, and returns the cursor of its task."""
        csrf_token = re.search(r'"csrfmiddlewaretoken" value="(\w+)"', self.request("GET"))[1]
        self.relay.pause(IMPORTS)
        self.request("POST", csrfmiddlewaretoken=csrf_token, text="\r\n".join(f"{name}@example.com,{name}" for name in names))
        [task] = self.tasks(IMPORTS, "ready")
        self.relay.resume(IMPORTS)
        return task["cursor"]

    @contextmanager
    def blocked_import(self, name):
        """Yields the cursor of an import that waits for a lock inside the context."""
        connection = psycopg.connect(self.database.url)
        try:
            connection.execute("LOCK contacts_contact")
            cursor = self.upload(name)
            eventually(lambda: connection.execute("SELECT 1 FROM pg_locks WHERE NOT granted").fetchone(), lambda: self.relay.task(IMPORTS, cursor))
            yield cursor
        finally:
            connection.close()

    def tasks(self, queue, state):
        return self.relay.request("GET", f"/channels/{queue}/tasks?state={state}")["data"]

    def succeeded(self, cursor, queue=IMPORTS):
        eventually(lambda: self.relay.task(queue, cursor).state == "succeeded", lambda: self.relay.task(queue, cursor))
        return self.relay.task(queue, cursor)

    def wait_for_error(self, cursor, text, queue=IMPORTS):
        eventually(lambda: text in (self.relay.task(queue, cursor).error or ""), lambda: self.relay.task(queue, cursor))

    def count(self, name):
        with psycopg.connect(self.database.url) as connection:
            return connection.execute("SELECT count(*) FROM contacts_contact WHERE name = %s", [name]).fetchone()[0]


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    """A folder with the contents of the wheel."""
    folder = tmp_path_factory.mktemp("wheel")
    subprocess.run([sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", "wheel", "--no-deps", PACKAGE], cwd=folder, check=True)
    with zipfile.ZipFile(*folder.glob("*.whl")) as archive:
        archive.extractall(folder)
    return folder


@pytest.fixture(scope="module")
def site(binary, wheel, tmp_path_factory):
    with ExitStack() as stack:
        yield Site(stack, tmp_path_factory.mktemp("project"), os.path.abspath(binary), wheel)


def test_the_wheel_has_every_module(wheel):
    packed, written = ({path.relative_to(folder) for path in folder.glob("wrs_client/**/*.py")} for folder in (wheel, PACKAGE))
    assert packed == written


def test_the_sample_of_a_test(site):
    output = site.run(site.test)
    assert "Ran 1 test" in output and "no issues" in output


def test_the_page_shows_an_import(site, stack):
    site.start(stack, site.worker)
    assert site.succeeded(site.upload("ada", "bob")).result == 2
    script = re.search(r'<script type="module">(.*)</script>', site.request("GET"), re.DOTALL)[1]
    (site.folder / "wrs.mjs").write_bytes(requests.get(f"{site.url}/wrs.js", timeout=PATIENCE).content)
    (site.folder / "page.mjs").write_text(DOCUMENT + script.replace(f"{site.url}/wrs.js", "./wrs.mjs"))
    assert (site.run(f"{installed('node')} page.mjs"), site.count("ada")) == ("1 done", 1)


def test_one_worker_through_a_restart_of_the_database_a_crash_and_a_deployment(site, stack, tmp_path):
    # The deployment must not depend on how quickly the new worker starts.
    worker = site.start(stack, site.deployed_worker.replace("--stop-timeout 15", "--stop-timeout 600"))
    with site.blocked_import("beside-crash") as healthy:
        crashed = site.succeeded(site.enqueue_from("crashing", CRASHING_TASK))
    assert (crashed.attempts, "SIGKILL" in crashed.error, site.succeeded(healthy).attempts) == (2, True, 1)

    with site.blocked_import("during-restart") as interrupted:
        site.database.crash()
    site.wait_for_error(interrupted, "OperationalError")
    site.database.start()
    site.succeeded(interrupted)
    assert site.count("during-restart") == 1

    release = shutil.copytree(site.folder, tmp_path / "release", symlinks=True, ignore=shutil.ignore_patterns("data"))
    with site.blocked_import("during-deployment") as running:
        attempts = site.relay.task(IMPORTS, running).attempts
        new = site.enqueue_from("added", NEW_TASK, release)
        site.wait_for_error(new, "ModuleNotFoundError", "jobs:default")
        worker.process.terminate()
        worker.logged("Stopping")
        site.start(stack, site.worker, release)
        assert site.succeeded(new, "jobs:default").result == "new"
    assert (worker.process.wait(PATIENCE), site.succeeded(running).attempts, site.count("during-deployment")) == (0, attempts, 1)


def test_a_hung_task_is_killed_and_retried(site, stack):
    worker = site.start(stack, "python manage.py wrs_worker imports --processes 1 --time-limit 3")
    with site.blocked_import("hung") as cursor:
        worker.logged("Its process is killed")
        site.wait_for_error(cursor, "time limit of 3 seconds")
    assert (site.succeeded(cursor).result, site.count("hung")) == (1, 1)


def test_only_wrs_and_managers_start_the_task_of_a_schedule(site, stack):
    site.start(stack, site.worker)

    def sender(queue):
        site.relay.request("PUT", f"/channels/{queue}", {})
        token = site.relay.request("POST", f"/channels/{queue}/tokens", {"may": ["send"]})["token"]
        return stack.enter_context(Relay(site.url, token))

    with pytest.raises(RelayError) as refused:
        sender("jobs:default").publish("jobs:default", {"due": 0}, name="cleanup", group="schedule:cleanup")
    elsewhere = sender(IMPORTS).publish(IMPORTS, {"due": 0}, name="cleanup", group="schedule:cleanup").cursor
    site.wait_for_error(elsewhere, "wrs has no schedule cleanup for this queue")
    assert (refused.value.status, site.relay.task(IMPORTS, elsewhere).state) == (403, "dead")

    def runs():
        return [task for task in site.tasks("jobs:default", "finished") if (task.get("name"), task["state"]) == ("cleanup", "succeeded")]

    eventually(runs, lambda: site.relay.request("GET", "/schedules"), 60 + PATIENCE)
    run = runs()[0]
    code = f'from contacts import tasks; result = tasks.delete_old_uploads.get_result("default:{run["cursor"]}")'
    assert site.shell(f"{code}; print(result.return_value, result.task.run_after.timestamp())") == f"0 {json.loads(run['data'])['due'] / 1000}"
