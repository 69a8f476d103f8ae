"""How wrs reaches the database of its outbox: URLs and TLS, another table, outages, `wrs check`, and its memory."""

import pathlib
import re
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import UTC, datetime

import pytest
import trustme
from outbox_setup import IS_NIGHTLY, PASSWORD, Database, Deployment, Node, unique
from postgres import Postgres, program
from processes import PATIENCE, eventually, reserve_port


@pytest.fixture(scope="module")
def postgres() -> Iterator[Postgres]:
    with ExitStack() as stack:
        yield Postgres(stack, tcp=True)


@pytest.fixture
def db(postgres: Postgres, binary: str) -> Database:
    return Database(postgres).create_tables(binary)


def check(binary: str, url: str, **settings: str) -> tuple[int, str]:
    done = subprocess.run([binary, "check"], env={"WRS_OUTBOX": url} | settings, capture_output=True, text=True, check=False, timeout=PATIENCE)
    assert PASSWORD not in done.stdout + done.stderr
    return done.returncode, done.stdout + done.stderr


def assert_forwards(db: Database, node: Node) -> None:
    db.insert(channel := unique("log"), "forwarded")
    db.wait_until_empty()
    assert node.stored(channel) == ["forwarded"]


def test_the_urls_of_providers_work_as_they_are(binary: str, db: Database) -> None:
    queries = {
        "RDS": f"sslmode=verify-full&sslrootcert={db.postgres.ca}",
        "Supabase": "",
        "Supabase's pooler": "pgbouncer=true&connection_limit=1",
        "Supabase on Vercel": "sslmode=require&supa=base-pooler.x",
        "Neon": "sslmode=require&channel_binding=require",
        "Neon without SNI": "sslmode=require&options=-c%20neon.endpoint%3Dep-cool-darkness-123456",
    }
    for provider, query in queries.items():
        status, output = check(binary, db.url(query).replace("postgres:", "postgresql:"))
        assert status == 0 and '"wrs_outbox" is usable' in output, (provider, output)


def test_verify_full_verifies_the_authority_and_the_name(binary: str, db: Database, tmp_path: pathlib.Path) -> None:
    trustme.CA().cert_pem.write_to_path(other := tmp_path / "other.pem")
    for query, host, is_usable in [
        (f"verify-full&sslrootcert={db.postgres.ca}", "127.0.0.1", False),
        (f"verify-full&sslrootcert={other}", "localhost", False),
        ("verify-full", "localhost", False),
        (f"verify-ca&sslrootcert={db.postgres.ca}", "127.0.0.1", True),
        (f"verify-ca&sslrootcert={other}", "localhost", False),
    ]:
        status, output = check(binary, db.url(f"sslmode={query}", host))
        assert (status, "certificate" in output) == ((0, False) if is_usable else (1, True)), (query, host, output)


def test_check_names_what_is_wrong(stack: ExitStack, binary: str, db: Database) -> None:
    for url, settings, status, cause in [
        (db.url(port=reserve_port(stack)), {}, 1, "refused"),
        (db.url().replace(PASSWORD, f"{PASSWORD}0"), {}, 1, "password"),
        (db.url(), {"WRS_OUTBOX_TABLE": "missing"}, 1, "does not exist"),
        (db.url("sslmode=verify-all"), {}, 2, "sslmode"),
        (db.url().replace("postgres:", "mysql:"), {}, 2, "postgres://"),
    ]:
        actual, output = check(binary, url, **settings)
        assert actual == status and cause in output, output
    for right in "SELECT ON wrs_outbox", "UPDATE ON wrs_outbox", "DELETE ON wrs_outbox", "INSERT ON wrs_outbox_lease", "UPDATE ON wrs_outbox_lease":
        db.query(f"REVOKE {right} FROM {db.role}")
        actual, output = check(binary, db.url())
        assert actual == 1 and "permission denied" in output, (right, output)
        db.query(f"GRANT {right} TO {db.role}")
    db.insert("log:check", "stays")
    assert check(binary, db.url())[0] == 0
    assert db.query("SELECT data FROM wrs_outbox WHERE error IS NULL") == ["stays"]


def test_rows_that_a_policy_hides_are_not_taken_for_an_empty_table(binary: str, db: Database) -> None:
    db.query("ALTER TABLE wrs_outbox ENABLE ROW LEVEL SECURITY")
    status, output = check(binary, db.url())
    assert status == 1 and "row-level security" in output and "BYPASSRLS" in output, output


def test_a_changed_table_is_refused_with_its_column(binary: str, postgres: Postgres) -> None:
    for change, cause in {
        "ALTER id DROP IDENTITY": "column id",
        "ALTER id SET CACHE 20": "CACHE 1",
        "ALTER xact SET DEFAULT 0": "column xact",
        "ALTER inserted TYPE timestamp": "column inserted",
        "ALTER data TYPE jsonb USING data::jsonb": "column data",
        'ALTER lane TYPE text COLLATE "default"': "column lane",
        "DROP CONSTRAINT wrs_outbox_pkey, ADD PRIMARY KEY (id)": "PRIMARY KEY (lane, id)",
        "DROP sent": "column sent",
        "SET UNLOGGED": "unlogged",
        "ADD note text, ALTER channel TYPE varchar(300), ALTER inserted SET DEFAULT CURRENT_TIMESTAMP": "is usable",
    }.items():
        db = Database(postgres).create_tables(binary)
        db.query(f"ALTER TABLE wrs_outbox {change}")
        status, output = check(binary, db.url())
        assert (status, cause in output) == (int(cause != "is usable"), True), (change, output)


def test_the_schema_revokes_default_grants(binary: str, postgres: Postgres) -> None:
    db = Database(postgres)
    db.query("""
        CREATE ROLE anon; CREATE ROLE "Back up";
        ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO anon, "Back up", PUBLIC;
        ALTER DEFAULT PRIVILEGES GRANT ALL ON SEQUENCES TO anon, "Back up";
    """)
    db.create_tables(binary)
    rights = "SELECT DISTINCT grantee::regrole || ' ' || privilege_type FROM pg_class, aclexplode(relacl) WHERE relname LIKE 'wrs_outbox%%' AND grantee NOT IN (relowner, %s::regrole)"
    assert db.query(rights, db.role) == ['"Back up" SELECT']
    # psql continues after an error.
    schema = subprocess.check_output([binary, "outbox", "schema"], env={}, text=True)
    again = subprocess.run([program("psql"), f"{postgres.url}&dbname={db.name}"], input=schema, capture_output=True, text=True, check=False)
    assert "already exists" in again.stderr and check(binary, db.url())[0] == 0


def test_a_client_certificate_and_the_schema_of_prisma(stack: ExitStack, binary: str, tmp_path: pathlib.Path) -> None:
    db, authority = Database(Postgres(stack, tcp=True)), trustme.CA()
    db.query(f"CREATE SCHEMA app; {subprocess.check_output([binary, 'outbox', 'schema'], env={'WRS_OUTBOX': db.url('schema=app')}, text=True)}")
    db.query(f"GRANT USAGE ON SCHEMA app TO {db.role}; GRANT ALL ON app.wrs_outbox, app.wrs_outbox_lease TO {db.role}")
    authority.cert_pem.write_to_path(db.postgres.folder / "clients.pem")
    (db.postgres.folder / "pg_hba.conf").write_text("local all all trust\nhostssl all all 127.0.0.1/32 cert\n")
    with db.connect(autocommit=True) as connection:
        connection.execute("ALTER SYSTEM SET ssl_ca_file = 'clients.pem'")
        connection.execute("SELECT pg_reload_conf()")
    authority.issue_cert("client.example", common_name=db.role).private_key_and_cert_chain_pem.write_to_path(both := tmp_path / "client.pem")
    eventually(lambda: "client certificate" in check(binary, db.url("schema=app"))[1], lambda: check(binary, db.url("schema=app")))
    status, output = check(binary, db.url(f"schema=app&sslcert={both}&sslkey={both}"))
    assert status == 0 and '"app"."wrs_outbox" is usable' in output, output


def test_an_expired_certificate_is_refused_although_it_is_listed(stack: ExitStack, binary: str) -> None:
    db = Database(Postgres(stack, tcp=True)).create_tables(binary)
    expired = trustme.CA().issue_cert("localhost", not_before=datetime(2020, 1, 1, tzinfo=UTC), not_after=datetime(2021, 1, 1, tzinfo=UTC))
    expired.cert_chain_pems[0].write_to_path(listed := db.postgres.folder / "server.crt")
    expired.private_key_pem.write_to_path(db.postgres.folder / "server.key")
    db.query("SELECT pg_reload_conf()")
    url = db.url(f"sslmode=verify-full&sslrootcert={listed}")
    eventually(lambda: "has expired" in check(binary, url)[1], lambda: check(binary, url))
    assert check(binary, db.url("sslmode=require"))[0] == 0


def test_a_table_of_another_schema_is_a_quoted_identifier(stack: ExitStack, binary: str, postgres: Postgres, tmp_path: pathlib.Path) -> None:
    db, settings, quoted = Database(postgres), {"WRS_OUTBOX_TABLE": "My App.Out\"; box's"}, '"My App"."Out""; box\'s{}"'
    db.query('CREATE SCHEMA "My App"')
    db.query(subprocess.check_output([binary, "outbox", "schema"], env=settings, text=True, timeout=PATIENCE))
    db.query(f'GRANT USAGE ON SCHEMA "My App" TO {db.role}; GRANT ALL ON {quoted.format("")}, {quoted.format("_lease")} TO {db.role}')
    [node] = Deployment(stack, binary, tmp_path, WRS_OUTBOX=db.url(), **settings).nodes
    db.query(f"INSERT INTO {quoted.format('')} (channel, data) VALUES ('log:1', 'forwarded')")
    db.wait_for(f"SELECT data FROM {quoted.format('')}", [])
    assert node.stored("log:1") == ["forwarded"]


def test_the_server_serves_without_its_database_or_table(stack: ExitStack, binary: str, postgres: Postgres, tmp_path: pathlib.Path) -> None:
    db = Database(postgres)
    (tmp_path / "url").write_text(db.url() + "\n")
    postgres.crash()
    try:
        [node] = Deployment(stack, binary, tmp_path, WRS_OUTBOX_FILE=str(tmp_path / "url"), WRS_LOG_LEVEL="debug").nodes
        node.server.logged("outbox-unavailable.*refused")
        assert node.request("POST", "/channels/log:1/messages", data="served").ok
        assert node.metric("connected") == 0
        assert (listed := node.request("GET", "/outbox")).status_code == 503 and "refused" in listed.json()["detail"]
    finally:
        postgres.start()
    node.server.logged("outbox-unavailable.*does not exist")
    # PostgreSQL counts the failed attempts.
    db.wait_for("SELECT xact_rollback >= 2 FROM pg_stat_database WHERE datname = current_database()", [True])
    assert db.query("SELECT count(*) FROM pg_tables WHERE schemaname = 'public'") == [0]
    assert [len([line for line in node.events("outbox-unavailable") if cause in line]) for cause in ("refused", "does not exist")] == [1, 1]

    db.create_tables(binary)
    assert_forwards(db, node)
    node.wait_for_metrics(connected=1, forwarding=1, published_total=1)
    assert db.query("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = %s", db.role)
    assert_forwards(db, node)
    assert PASSWORD not in "".join(node.server.lines) + node.request("GET", "/metrics").text


def test_a_delete_that_keeps_failing_is_logged_once_and_repeats_nothing(stack: ExitStack, binary: str, db: Database, tmp_path: pathlib.Path) -> None:
    db.query(f"""
        CREATE SEQUENCE attempts;
        GRANT USAGE ON attempts TO {db.role};
        CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM nextval('attempts'); RAISE 'No deletes.'; END $$;
        CREATE TRIGGER refuse BEFORE DELETE ON wrs_outbox FOR EACH ROW EXECUTE FUNCTION refuse();
    """)
    db.insert("log:1", *(texts := [str(number) for number in range(1500)]))
    [node] = Deployment(stack, binary, tmp_path, WRS_OUTBOX=db.url()).nodes
    db.wait_for("SELECT last_value >= 4 FROM attempts", [True])
    assert len(node.events("No deletes.")) == 1
    # Only so many rows are in flight that a channel remembers their keys.
    assert 0 < len(node.stored("log:1")) <= 1000
    db.query("DROP TRIGGER refuse ON wrs_outbox")
    db.wait_until_empty()
    assert node.stored("log:1") == texts


@pytest.mark.parametrize("statement", ["SELECT FROM wrs_outbox WHERE {} FOR SHARE", "UPDATE wrs_outbox SET data = data WHERE {}"], ids=["lock", "update"])
def test_a_locked_row_holds_up_only_its_channel_and_repeats_nothing(stack: ExitStack, binary: str, db: Database, tmp_path: pathlib.Path, statement: str) -> None:
    # The locked rows are published, have to wait, are refused, and are retried. The last holder of the lease has claimed them all.
    db.insert("log:published", "before", "locked", *(later := [str(number) for number in range(1000)]))
    db.insert("log2:waiting", "locked", "after")
    db.insert("log:refused", "locked", name="not a name")
    db.query("INSERT INTO wrs_outbox (channel, data, lane) VALUES ('log:retried', 'locked', 'error'), ('log:left', 'locked', 'wait log:left')")
    db.insert("log:left", "after")
    db.query("INSERT INTO wrs_outbox_lease (holder, expires, claimed, first_lane, first_id, last_lane, last_id) VALUES ('', now(), now(), '', 1, '', 2000)")
    locker = stack.enter_context(db.connect())
    locker.execute(statement.format("data = 'locked'"))
    wrs = Deployment(stack, binary, tmp_path, WRS_OUTBOX=db.url())
    [node] = wrs.nodes
    node.server.logged("outbox-rows-waiting")
    db.insert("log:other", "passes")
    db.wait_for("SELECT data FROM wrs_outbox WHERE channel = 'log:other' OR data = 'before'", [])
    node.wait_for_metrics(refused_rows=1)
    assert (node.stored("log:other"), node.stored("log:published")[:2]) == (["passes"], ["before", "locked"])

    locker.commit()
    wrs.add_history_namespace("log2")
    db.wait_for("SELECT channel FROM wrs_outbox WHERE error IS NOT NULL OR channel <> 'log:refused'", ["log:refused"])
    expected = {"log:published": ["before", "locked", *later], "log2:waiting": ["locked", "after"], "log:retried": ["locked"], "log:left": ["locked", "after"]}
    assert {channel: node.stored(channel) for channel in expected} == expected
    # A history would hide a repetition, but this counter does not.
    node.wait_for_metrics(published_total=1 + sum(map(len, expected.values())))
    assert not node.events("outbox-unavailable")


@pytest.mark.parametrize("encoding", ["SQL_ASCII", "WIN1252"])
def test_a_row_that_is_no_text_is_refused(stack: ExitStack, binary: str, postgres: Postgres, tmp_path: pathlib.Path, encoding: str) -> None:
    db = Database(postgres, f"ENCODING '{encoding}' LOCALE 'C' TEMPLATE template0").create_tables(binary)
    byte = f"convert_from('\\x81', '{encoding}')"
    db.query(f"INSERT INTO wrs_outbox (channel, data) VALUES ('log:1', {byte}), ({byte}, '')")
    # The error of this one has an ellipsis, and the row's own letters.
    db.insert("jobs:1", "", group="Müller und Söhne Maschinenbau GmbH & Co. KG")
    db.insert("log:1", "Grüße")
    db.query("INSERT INTO wrs_outbox (channel, data, options, inserted) VALUES ('log:1', 'timeless', '{}', 'infinity')")
    [node] = Deployment(stack, binary, tmp_path, WRS_OUTBOX=db.url()).nodes
    db.wait_for("SELECT error IS NOT NULL FROM wrs_outbox", [True] * 3)
    assert node.stored("log:1") == ["Grüße", "timeless"]
    assert not node.events("outbox-unavailable")


def test_waiting_rows_that_are_copied_into_the_table_are_published(stack: ExitStack, binary: str, db: Database, tmp_path: pathlib.Path) -> None:
    [node] = Deployment(stack, binary, tmp_path, WRS_OUTBOX=db.url()).nodes
    assert_forwards(db, node)
    db.query("INSERT INTO wrs_outbox (channel, data, lane) VALUES ('log:copied', 'copied', 'wait log:copied')")
    db.wait_until_empty()
    assert node.stored("log:copied") == ["copied"]


def test_a_new_holder_logs_why_rows_wait(stack: ExitStack, binary: str, db: Database, tmp_path: pathlib.Path) -> None:
    db.query("INSERT INTO wrs_outbox (channel, data, lane) VALUES ('log2:left', '', 'wait log2:left')")
    [node] = Deployment(stack, binary, tmp_path, WRS_OUTBOX=db.url()).nodes
    node.server.logged("outbox-rows-waiting.*log2:left.*no-channel")


def test_a_row_that_gets_the_id_of_a_published_one_is_not_deleted(stack: ExitStack, binary: str, db: Database, tmp_path: pathlib.Path) -> None:
    db.insert("log:1", "old")
    locker = stack.enter_context(db.connect())
    locker.execute("DELETE FROM wrs_outbox")
    [node] = Deployment(stack, binary, tmp_path, WRS_OUTBOX=db.url()).nodes
    node.server.logged("outbox-rows-waiting")
    locker.execute("INSERT INTO wrs_outbox (id, channel, data) OVERRIDING SYSTEM VALUE VALUES (1, 'log:1', 'new')")
    locker.commit()
    db.wait_until_empty()
    assert node.stored("log:1") == ["old", "new"]


def test_a_silent_first_host_is_passed_over(stack: ExitStack, binary: str, db: Database) -> None:
    silent = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    status, output = check(binary, db.url("connect_timeout=1", f"127.0.0.1:{silent.getsockname()[1]},localhost"))
    assert status == 0, output


def test_an_idle_forwarder_is_a_good_guest(stack: ExitStack, binary: str, db: Database, tmp_path: pathlib.Path) -> None:
    db.query(f"ALTER ROLE {db.role} SET statement_timeout = '100ms'; ALTER ROLE {db.role} SET default_transaction_isolation = 'serializable'")
    [node] = Deployment(stack, binary, tmp_path, WRS_OUTBOX=db.url()).nodes
    assert_forwards(db, node)
    with db.connect(autocommit=True) as connection:
        starts, end = set(), time.monotonic() + 3
        while time.monotonic() < end:
            starts |= set(connection.execute("SELECT query_start FROM pg_stat_activity WHERE usename = %s", [db.role]))
            assert not connection.execute("SELECT FROM pg_locks WHERE mode = 'SIReadLock'").fetchall()
            time.sleep(0.01)
    assert len(starts) <= 18
    assert not node.events("outbox-unavailable")


@pytest.mark.nightly
def test_a_row_whose_key_is_forgotten_is_repeated_and_logged(stack: ExitStack, binary: str, db: Database, tmp_path: pathlib.Path) -> None:
    db.prepare_holding()
    [node] = Deployment(stack, binary, tmp_path, WRS_OUTBOX=db.url()).nodes
    with db.hold_deletes():
        db.insert("log:1", "in flight")
        db.wait_for_held_delete()
        node.server.stop()
    db.query(f"ALTER ROLE {db.role} NOLOGIN")
    node.start()
    node.wait_until_ready()
    for batch in range(11):
        messages = [{"channels": ["log:1"], "data": "other", "key": f"{batch}.{number}"} for number in range(1000)]
        assert not node.request("POST", "/messages", json={"messages": messages}).json().get("failed")
    db.query(f"ALTER ROLE {db.role} LOGIN")
    db.wait_until_empty()
    assert node.stored("log:1").count("in flight") == 2
    node.server.logged("outbox-outcome-unknown")


def test_memory_does_not_grow_with_the_rows(stack: ExitStack, binary: str, db: Database, tmp_path: pathlib.Path) -> None:
    [node] = Deployment(stack, binary, tmp_path, WRS_OUTBOX=db.url()).nodes

    def peak_mib() -> float:
        found = re.search(r"VmHWM:\s*(\d+) kB", pathlib.Path(f"/proc/{node.server.process.pid}/status").read_text())
        assert found
        return int(found[1]) / 1024

    assert_forwards(db, node)
    before = peak_mib()
    # Holding any one of these three at once would exceed the limit below.
    db.query(f"""
        INSERT INTO wrs_outbox (channel, data) VALUES ('live:1', repeat('x', 70e6::int)), (repeat('x', 70e6::int), '');
        INSERT INTO wrs_outbox (channel, data) SELECT 'live:1', repeat('x', 500000) FROM generate_series(1, {1000 if IS_NIGHTLY else 140});
    """)
    eventually(lambda: node.metric("refused_rows") == 2, lambda: node.server.lines, 5 * PATIENCE)
    db.wait_for("SELECT count(*) FROM wrs_outbox", [2], 5 * PATIENCE)
    assert peak_mib() - before < 64
