"""A private PostgreSQL server, which a test can crash and start again, and a PgBouncer in front of it."""

import os
import pathlib
import shutil
import signal
import subprocess
import tempfile
from contextlib import ExitStack

import trustme
from processes import PATIENCE, Process, installed, reserve_port

NOBODY = 65534


def program(name: str) -> str:
    """Debian keeps the server's programs out of PATH."""
    return str(max(pathlib.Path("/usr/lib/postgresql").glob(f"*/bin/{name}"), default="") or installed(name))


def as_user() -> list[str]:
    """PostgreSQL and PgBouncer refuse to run as root."""
    return [installed("setpriv"), f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"] if os.geteuid() == 0 else []


def hand_over(path: pathlib.Path) -> pathlib.Path:
    """Makes a file or a folder private to the user of `as_user`."""
    path.chmod(0o700 if path.is_dir() else 0o600)
    if os.geteuid() == 0:
        shutil.chown(path, NOBODY)
    return path


def private_folder(stack: ExitStack) -> pathlib.Path:
    """Another user cannot enter pytest's folders, and their paths can be too long for a socket."""
    return hand_over(pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="wrs-postgres-", dir="/tmp"))))


class Postgres:
    """`url` is that of a superuser on a Unix socket.

    With `tcp`, it also listens on `port`, where it requires a password and offers TLS. The file `ca` vouches for its name `localhost`.
    """

    def __init__(self, stack: ExitStack, *, tcp: bool = False) -> None:
        self.folder = folder = private_folder(stack)
        options = ["--username=test", "--auth-local=trust", "--auth-host=scram-sha-256", "--encoding=UTF8", "--no-locale", "--no-sync"]
        subprocess.run([*as_user(), program("initdb"), *options, folder], cwd=folder, check=True, timeout=PATIENCE)
        self.port = reserve_port(stack) if tcp else "5432"
        self.url = f"postgresql://test@/postgres?host={folder}&port={self.port}"
        self._stack = stack
        # Only processes crash here, so the kernel keeps what they have written.
        self._command = [*as_user(), program("postgres"), "-D", str(folder), "-k", str(folder), f"--port={self.port}", "--fsync=off"]
        self._command += ["--listen_addresses=127.0.0.1", "--ssl=on"] if tcp else ["--listen_addresses="]
        if tcp:
            authority, self.ca = trustme.CA(), folder / "ca.pem"
            issued = authority.issue_cert("localhost")
            for name, pem in ("ca.pem", authority.cert_pem), ("server.crt", issued.cert_chain_pems[0]), ("server.key", issued.private_key_pem):
                pem.write_to_path(folder / name)
                hand_over(folder / name)
        self.start()

    def start(self) -> None:
        self._server = Process(self._stack, self._command)
        self._stack.callback(self.crash)
        self._server.logged("ready to accept connections")

    def crash(self) -> None:
        """Aborts all server processes without a checkpoint. SIGKILL would leave the backends and their shared memory behind."""
        self._server.stop(signal.SIGQUIT)


def start_pgbouncer(stack: ExitStack, postgres: Postgres, user: str, password: str) -> str:
    """Starts a pooler in transaction mode, and returns its port."""
    folder, port = private_folder(stack), reserve_port(stack)
    (folder / "users").write_text(f'"{user}" "{password}"\n')
    # A client's transactions take turns on the connections, and each finds its session reset. So whatever needs a session fails at once.
    (folder / "pgbouncer.ini").write_text(f"""
[databases]
* = host=127.0.0.1 port={postgres.port}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = scram-sha-256
auth_file = {hand_over(folder / "users")}
pool_mode = transaction
server_round_robin = 1
server_reset_query_always = 1
server_login_retry = 1
""")
    Process(stack, [*as_user(), installed("pgbouncer"), str(hand_over(folder / "pgbouncer.ini"))]).logged("process up")
    return port
