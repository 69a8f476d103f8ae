"""A real wrs server for tests and development. It runs `wrs test-server`."""

import asyncio
import base64
import contextvars
import inspect
import json
import os
import secrets
import shutil
import subprocess
import sysconfig
import tempfile
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from typing import IO, Any, Self, cast

from ._blocking import Relay
from ._events import Task
from ._outbox_watch import OutboxWatch
from ._signing import sign_token
from ._values import Duration, Id, optional, refusal, to_finite_seconds, to_flag, to_text
from ._work.drain import drain
from ._work.options import check_handler

__all__ = ["Server", "ServerError"]

# Longer than the server's own limit, whose error is more precise.
START_SECONDS = 90
STOP_SECONDS = 3


class ServerError(RuntimeError):
    """The server could not be started. The text includes its log."""


class Server:
    """Runs wrs inside a `with` block, on free loopback ports and with new secrets and a temporary data directory.

    It has the namespaces of the file `config` and none of its other settings. The default is the file of `wrs init`.
    With `outbox`, it forwards the outbox of the PostgreSQL database at that URL.
    """

    url: str
    relay: Relay
    """A client with the API token."""

    def __init__(self, config: str | os.PathLike[str] | None = None, *, outbox: str | None = None) -> None:
        if not isinstance(config, str | os.PathLike | None):
            raise refusal("config", "a path", config)
        if outbox == "":
            raise ValueError("outbox must not be empty.")
        # The secrets are made here rather than by the server, because callers may use them before `start`.
        self.api_token = secrets.token_hex(32)
        self.jwt_secret = secrets.token_hex(32)
        self.authorize_secret = f"whsec_{base64.b64encode(secrets.token_bytes(32)).decode()}"
        self._config = config
        self._outbox_url = optional(to_text, "outbox", outbox)
        self._outbox: OutboxWatch | None = None
        self._cleanup = ExitStack()
        self._process: _Process | None = None
        self._owner_pid: int | None = None

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> Self:
        """Returns when the server is ready."""
        if self._owner_pid is not None:
            raise RuntimeError("The server is already running.")
        self._binary = _find_binary()
        config = [] if self._config is None else ["--config", os.fspath(self._config)]
        announcement = self._launch(["--port-api", "0", *config])
        self._owner_pid = os.getpid()
        self.url = announcement["url"]
        self._directory = announcement["dir"]
        self._cleanup.callback(shutil.rmtree, self._directory, ignore_errors=True)
        self.relay = self._cleanup.enter_context(Relay(self.url, self.api_token))
        if self._outbox_url:
            # An unusable database must fail a test quickly.
            self._outbox = OutboxWatch(self._cleanup.enter_context(Relay(self.url, self.api_token, retry_for=2)))
        return self

    def stop(self) -> None:
        """Ends the server, and deletes its data."""
        # A forked child may leave its parent's `with` block.
        if self._process and self._owner_pid == os.getpid():
            self._owner_pid = None
            # A killed server would keep the lease of its outbox from the next one.
            if self._outbox:
                self._process.shut_down()
            self._process.kill()
            self._cleanup.close()

    def restart(self, *, downtime: Duration = 0) -> None:
        """Kills the server as a crash would, and starts it again after `downtime`, with the same address and data."""
        seconds = to_finite_seconds("downtime", downtime)
        if self._process:
            self._process.kill()
        time.sleep(seconds)
        self._launch(["--dir", self._directory])

    def reset(self) -> None:
        """Deletes all channels, lifts all revocations, and forgets cached rights. It first waits for the rows of an outbox."""
        if self._outbox:
            self._outbox.reset(lambda: self.relay.request("DELETE", "/reset"))
        else:
            self.relay.request("DELETE", "/reset")

    def forward_outbox(self) -> None:
        """Waits until the committed rows of the outbox are forwarded. Raises once for a row that is refused or has no channel."""
        if not self._outbox:
            raise RuntimeError("This needs a running server with an outbox, as in Server(outbox=URL).")
        self._outbox.forward()

    def drain(self, queue: str, handler: Callable[[Task], object], *, delayed: bool = False) -> int:
        """Runs the ready tasks and those that they add, one at a time in this thread, and returns the number of attempts.

        If the handler raises, its attempt fails as in a worker, and this raises the same exception. With `delayed`, the tasks that wait
        for a time or a retry run too, in the order of their times. An async handler gets an event loop of its own.
        With an outbox, it waits for the committed rows before each task, and raises like `forward_outbox`.
        """
        check_handler(handler)
        with closing(asyncio.Runner(loop_factory=asyncio.new_event_loop)) as loop:

            def handle(task: Task) -> object:
                result = handler(task)
                return loop.run(result, context=contextvars.copy_context()) if inspect.iscoroutine(result) else result

            return drain(self.relay, queue, handle, delayed=to_flag("delayed", delayed), outbox=self._outbox)

    def token(
        self,
        user: Id,
        *,
        ttl: Duration = 300,
        receive: Sequence[str] | None = None,
        send: Sequence[str] | None = None,
        info: Any = None,
        claims: Mapping[str, Any] | None = None,
    ) -> str:
        """A JWT that this server accepts. The options are those of `sign_token`."""
        return sign_token(self.jwt_secret, user, ttl=ttl, receive=receive, send=send, info=info, claims=claims)

    @property
    def log(self) -> str:
        """The output of the server since it was last started."""
        return self._process.log if self._process else ""

    def _launch(self, flags: list[str]) -> dict[str, str]:
        variables = {
            "TMPDIR": tempfile.gettempdir(),
            "WRS_TEST_API_TOKEN": self.api_token,
            "WRS_TEST_JWT_SECRET": self.jwt_secret,
            "WRS_TEST_AUTHORIZE_SECRET": self.authorize_secret,
            "WRS_TEST_OUTBOX": self._outbox_url or "",
        }
        self._process = _Process(self._binary, flags, variables)
        return self._process.wait_until_ready()


class _Process:
    """A running `wrs test-server`. It ends with this process at the latest, because that closes its standard input."""

    def __init__(self, binary: str, flags: list[str], variables: dict[str, str]) -> None:
        self._final_log = ""
        # The server shares the file's offset. In append mode, a read cannot make it overwrite anything.
        self._log_file = tempfile.TemporaryFile("a+b", buffering=0)  # noqa: SIM115
        try:
            # In its own session, it survives Ctrl-C for long enough to delete its directory.
            self._child = subprocess.Popen(
                [binary, "test-server", *flags],
                bufsize=0,
                env=os.environ | variables,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=self._log_file,
                start_new_session=True,
            )
        except OSError as error:
            self._log_file.close()
            raise ServerError(f"Cannot run {binary}: {error}") from error
        self._input = cast(IO[bytes], self._child.stdin)
        _open_inputs.add(self._input)

    @property
    def log(self) -> str:
        if self._log_file.closed:
            return self._final_log
        self._log_file.seek(0)
        return self._log_file.read().decode(errors="replace")

    def wait_until_ready(self) -> dict[str, str]:
        """Returns the line that the server prints. After a failure, the server has ended."""
        deadline = time.monotonic() + START_SECONDS
        timer = threading.Timer(START_SECONDS, self._child.kill)
        timer.start()
        try:
            with cast(IO[bytes], self._child.stdout) as output:
                line = output.readline()
            if line:
                return cast(dict[str, str], json.loads(line))
            code = self._child.wait()
        except BaseException:
            # After Ctrl-C only the server knows its directory, so it must exit by itself.
            self._close()
            raise
        finally:
            timer.cancel()
        self._close()
        cause = (
            f"is not ready after {START_SECONDS} seconds"
            if time.monotonic() >= deadline
            else f"has exited with code {code}"
        )
        raise ServerError(f"wrs {cause}:\n{self.log}")

    def shut_down(self) -> None:
        """Asks the server to exit, and waits for a few seconds at most."""
        self._input.close()
        with suppress(subprocess.TimeoutExpired):
            self._child.wait(STOP_SECONDS)

    def kill(self) -> None:
        """Ends the server at once. Its directory remains."""
        self._child.kill()
        self._child.wait()
        self._close()

    def _close(self) -> None:
        _open_inputs.discard(self._input)
        self._input.close()
        self._final_log = self.log
        self._log_file.close()


# The pipes to the running servers. This reference keeps the garbage collector from closing one.
_open_inputs: set[IO[bytes]] = set()


def _close_inherited_inputs() -> None:
    """A forked child would keep its parent's servers running after the parent has ended."""
    while _open_inputs:
        _open_inputs.pop().close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_inherited_inputs)


def _find_binary() -> str:
    if named := os.environ.get("WRS_BIN"):
        return os.path.abspath(shutil.which(named) or named)
    # An environment's scripts folder is on the PATH only if it was activated.
    folders = [sysconfig.get_path("scripts"), sysconfig.get_path("scripts", sysconfig.get_preferred_scheme("user"))]
    for path in (folders[0], None, folders[1]):
        if found := shutil.which("wrs", path=path):
            return os.path.abspath(found)
    raise ServerError("Cannot find wrs. Install the wheel wrs-server, put wrs on the PATH, or set WRS_BIN to its path.")
