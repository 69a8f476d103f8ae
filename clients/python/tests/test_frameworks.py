"""Django, Flask and Sentry around a task. Each case is a program of its own, because they are configured for a whole process."""

import json

import pytest
from support import script, tasks, unique

# SQLite stands in for a database whose connection has ended: any use of a closed handle raises.
DJANGO = """
import django
from asgiref.sync import sync_to_async
from django.conf import settings
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": os.environ["DATABASE"], "CONN_MAX_AGE": %s}})
django.setup()
from django.db import connection, transaction
from django.db.backends.sqlite3.base import DatabaseWrapper
import sqlite3

def is_usable(self):
    try:
        return bool(self.connection.execute("select 1"))
    except sqlite3.Error:
        return False

DatabaseWrapper.is_usable = is_usable
stop, handles = threading.Event(), []

def query():
    connection.cursor().execute("select 1")
    handles.append(connection.connection)

def work(handle, **options):
    if os.environ["KIND"] == "threads":
        Relay(URL, API).work(os.environ["QUEUE"], handle, stop=stop, **options)
    else:
        asyncio.run(AsyncRelay(URL, API).work(os.environ["QUEUE"], sync_to_async(handle), stop=stop, **options))
"""

both_kinds = pytest.mark.parametrize("kind", ["threads", "asyncio"])


@pytest.fixture
def run(wrs, stack, tmp_path):
    """Runs a program on a queue with one attempt. Returns its last line, and the remaining tasks."""

    def run(kind, data, code):
        jobs = unique("once")
        for each in data:
            wrs.relay.publish(jobs, each)
        program = script(stack, wrs, code, KIND=kind, QUEUE=jobs, DATABASE=str(tmp_path / "db"))
        assert program.ended() == 0, "".join(program.lines)
        return program.lines[-1].strip(), tasks(wrs, jobs)

    return run


@both_kinds
@pytest.mark.parametrize(("max_age", "handles", "left"), [(0, 4, []), (None, 2, [("dead", 1)])])
def test_a_broken_connection_fails_at_most_one_task_and_a_healthy_one_lasts_as_django_says(
    run, kind, max_age, handles, left
):
    assert run(
        kind,
        "abcd",
        DJANGO % max_age
        + """
def handle(task):
    if task.data == "d":
        stop.set()
    query()
    if task.data == "a":
        connection.connection.close()
work(handle)
print(len(set(handles)))
""",
    ) == (str(handles), left)


@both_kinds
def test_a_connection_is_not_closed_inside_atomic(run, kind):
    assert run(
        kind,
        "ab",
        DJANGO % 0
        + """
def handle(task):
    if task.data == "a":
        transaction.atomic().__enter__()
    else:
        stop.set()
    query()
work(handle)
print(len(set(handles)))
""",
    ) == ("1", [])


def test_an_asyncio_task_does_not_close_the_cursor_of_another(run):
    assert run(
        "asyncio",
        "abc",
        DJANGO % 0
        + """
async def main():
    opened, other_has_ended = asyncio.Event(), asyncio.Event()
    async def handle(task):
        if task.data == "a":
            cursor = await sync_to_async(lambda: connection.cursor().execute("select 7"))()
            opened.set()
            await other_has_ended.wait()
            stop.set()
            print(await sync_to_async(cursor.fetchone)())
        else:
            await opened.wait()
            if task.data == "c":
                other_has_ended.set()
    await AsyncRelay(URL, API).work(os.environ["QUEUE"], handle, concurrency=2, stop=stop)
asyncio.run(main())
""",
    ) == ("(7,)", [])


@both_kinds
@pytest.mark.parametrize("has_default_integrations", [True, False])
def test_sentry_gets_each_exception_once_with_the_scope_of_its_own_task(run, kind, has_default_integrations):
    events, _ = run(
        kind,
        ["a", "nack", "b"],
        f"""
import json, sentry_sdk
events, stop = [], threading.Event()

class Transport(sentry_sdk.transport.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            events.append([event["exception"]["values"][0]["value"], sorted(event["tags"]), event["contexts"]["wrs"]["attempt"]])

sentry_sdk.init("http://key@127.0.0.1/1", transport=Transport, default_integrations={has_default_integrations}, auto_enabling_integrations=False)
sentry_sdk.set_tag("service", "mail")

def handle(task):
    sentry_sdk.set_tag(task.data, "yes")
    if task.data == "b":
        stop.set()
    raise Nack() if task.data == "nack" else ValueError(task.data)

running = (Relay if os.environ["KIND"] == "threads" else AsyncRelay)(URL, API).work(os.environ["QUEUE"], handle, stop=stop)
running and asyncio.run(running)
print(json.dumps(events))
""",
    )
    assert json.loads(events) == [["a", ["a", "service"], 1], ["b", ["b", "service"], 1]]


@both_kinds
def test_each_task_has_its_own_flask_context_with_the_values_of_g(run, kind):
    assert run(
        kind,
        "ab",
        """
import flask
app, stop, seen, closed = flask.Flask("shop"), threading.Event(), [], []
app.teardown_appcontext(lambda error: closed.append((dict(vars(flask.g)), type(error).__name__)))

def handle(task):
    seen.append(dict(vars(flask.g)))
    flask.g.session = task.data
    if task.data == "b":
        stop.set()
        raise Nack("declined")

with app.app_context():
    flask.g.tenant = "acme"
    working = (Relay if os.environ["KIND"] == "threads" else AsyncRelay)(URL, API).work(os.environ["QUEUE"], handle, stop=stop)
    if working:
        asyncio.run(working)
    assert seen == [vars(flask.g)] * 2 == [{"tenant": "acme"}] * 2, seen
    assert closed == [({"session": "a"}, "NoneType"), ({"session": "b"}, "Nack")], closed
print("done")
""",
    ) == ("done", [("dead", 1)])


@both_kinds
def test_a_flask_application_can_push_contexts_and_fill_g_itself(run, kind):
    assert run(
        kind,
        "ab",
        """
import flask, itertools
app, stop, numbers, seen = flask.Flask("shop"), threading.Event(), itertools.count(), []

@flask.appcontext_pushed.connect_via(app)
def connect(_):
    flask.g.connection = next(numbers)

def handle(task):
    seen.append(flask.g.connection)
    if task.data == "b":
        stop.set()
        app.app_context().push()

with app.app_context():
    working = (Relay if os.environ["KIND"] == "threads" else AsyncRelay)(URL, API).work(os.environ["QUEUE"], handle, stop=stop)
    if working:
        asyncio.run(working)
print(seen)
""",
    ) == ("[1, 2]", [])


FLASK_SQLALCHEMY = """
import flask, flask_sqlalchemy
app, stop = flask.Flask("shop"), threading.Event()
app.config["SQLALCHEMY_DATABASE_URI"] = "sqlite:///" + os.environ["DATABASE"]
db = flask_sqlalchemy.SQLAlchemy(app)

class Counter:
    id = db.Column(db.Integer, primary_key=True)
    sent = db.Column(db.Integer, default=0)

class Campaign(Counter, db.Model): pass
class Account(Counter, db.Model): pass

def work(handle, **options):
    working = (Relay if os.environ["KIND"] == "threads" else AsyncRelay)(URL, API).work(os.environ["QUEUE"], handle, stop=stop, **options)
    if working:
        asyncio.run(working)

app.app_context().push()
db.create_all()
db.session.add_all([campaign := Campaign(), account := Account()])
db.session.commit()
"""


@both_kinds
@pytest.mark.parametrize(
    "then",
    [
        "pass",
        "db.object_session(campaign).flush()",
        "db.session.merge(account).sent += 1",
        "db.session.get(Campaign, 1).id = 2",
        "db.session.merge(campaign); db.session.commit(); campaign.sent += 1",
    ],
)
def test_a_change_that_stays_in_the_callers_flask_session_ends_the_task_and_the_worker(run, kind, then):
    assert run(
        kind,
        "ab",
        FLASK_SQLALCHEMY
        + f"""
def handle(task):
    campaign.sent += 1
    {then}
    db.session.commit()

try:
    work(handle)
except RuntimeError as error:
    print(campaign.sent > 0, str(error).split(",")[0])
""",
    ) == ("True Changes to Campaign.sent are not saved", [("ready", 0), ("dead", 1)])


@both_kinds
def test_a_task_that_saves_the_callers_row_or_leaves_it_unchanged_runs_once(run, kind):
    assert run(
        kind,
        ["read", "same", "committed", "merged", "read", "merged", "own"],
        FLASK_SQLALCHEMY
        + """
def handle(task):
    if task.data == "own":
        db.session.get(Campaign, 1).sent += 1
        stop.set()
    elif task.data == "read":
        campaign.sent
    else:
        campaign.sent += task.data != "same"
    if task.data == "merged":
        db.session.merge(campaign)
    (db.object_session(campaign) if task.data == "committed" else db.session).commit()

work(handle)
with app.app_context():
    print(db.session.get(Campaign, 1).sent)
""",
    ) == ("4", [])


def test_a_task_is_not_blamed_for_the_change_of_another(run):
    assert run(
        "threads",
        "abc",
        FLASK_SQLALCHEMY
        + """
has_changed, other_has_ended = threading.Event(), threading.Event()

def handle(task):
    if task.data == "a":
        campaign.sent += 1
        has_changed.set()
        other_has_ended.wait()
        db.session.merge(campaign)
        db.session.commit()
    elif task.data == "b":
        has_changed.wait()
    else:
        other_has_ended.set()
        stop.set()

work(handle, concurrency=2)
with app.app_context():
    print(db.session.get(Campaign, 1).sent)
""",
    ) == ("1", [])


def test_the_caller_keeps_its_own_changes_from_before_and_during_a_task(run):
    assert run(
        "asyncio",
        "a",
        FLASK_SQLALCHEMY
        + """
async def main():
    has_begun, has_changed = asyncio.Event(), asyncio.Event()
    async def handle(task):
        has_begun.set()
        await has_changed.wait()
        stop.set()
    campaign.sent = 7
    working = asyncio.create_task(AsyncRelay(URL, API).work(os.environ["QUEUE"], handle, stop=stop))
    await asyncio.wait([working, asyncio.create_task(has_begun.wait())], return_when="FIRST_COMPLETED")
    account.sent = 8
    db.session.add(Account())
    has_changed.set()
    await working
    db.session.commit()
    print(campaign.sent, account.sent, Account.query.count())
asyncio.run(main())
""",
    ) == ("7 8 2", [])


@pytest.mark.parametrize(("before", "count"), [("pass", 3), ("db.session.add(Campaign())", 1)])
def test_tasks_share_a_session_of_flask_sqlalchemy_lite_only_if_the_caller_has_used_it(run, before, count):
    assert run(
        "threads",
        "ab",
        f"""
import flask, logging, sqlalchemy.orm as orm
app, stop, sessions, errors = flask.Flask("shop"), threading.Event(), [], []
logging.getLogger("wrs_client").addFilter(lambda record: record.levelname != "ERROR" or errors.extend(record.args))

class Campaign(orm.declarative_base()):
    __tablename__ = "campaign"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)

# Stands in for the extension, which registers itself and keeps its sessions like this.
class Lite:
    session = property(lambda _: flask.g.setdefault("_sqlalchemy_sessions", dict()).setdefault("default", orm.Session()))

db = app.extensions["sqlalchemy"] = Lite()

def handle(task):
    sessions.append(db.session)
    if task.data == "b":
        stop.set()

with app.app_context():
    {before}
    names = list(flask.g)
    Relay(URL, API).work(os.environ["QUEUE"], handle, stop=stop)
    print(list(flask.g) == names, len(set([*sessions, db.session])), errors)
""",
    ) == (f"True {count} []", [])
