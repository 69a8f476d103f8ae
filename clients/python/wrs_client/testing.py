"""A real wrs server for tests and development."""

import atexit
import base64
import json
import os
import re
import secrets
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from ._blocking import Relay
from ._errors import RelayError
from ._signing import sign_token

if sys.version_info >= (3, 11):  # noqa: UP036
    import tomllib
else:
    import tomli as tomllib

__all__ = ["Server", "ServerError"]

START_SECONDS = 60
POLL_SECONDS = 0.02


class ServerError(RuntimeError):
    """The server could not be started. The text includes its log."""


class Server:
    """Runs wrs inside a `with` block, on free loopback ports and with new secrets and a temporary data directory.

    It has the namespaces of the file `config` and none of its other settings. The default is the file of `wrs init`.
    """

    url: str
    relay: Relay
    """A client with the API token."""

    def __init__(self, config: str | os.PathLike[str] | None = None) -> None:
        self.api_token = secrets.token_hex(32)
        self.jwt_secret = secrets.token_hex(32)
        self.authorize_secret = f"whsec_{base64.b64encode(secrets.token_bytes(32)).decode()}"
        self._config = config
        self._cleanup = ExitStack()
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> "Server":  # noqa: PYI034
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> "Server":
        """Returns when the server is ready."""
        if self._process:
            raise RuntimeError("The server is already running.")
        self._owner = os.getpid()
        atexit.register(self.stop)
        try:
            self._binary = _find_binary()
            self._folder = Path(tempfile.mkdtemp(prefix="wrs-"))
            self._cleanup.callback(shutil.rmtree, self._folder, ignore_errors=True)
            namespaces = _read_namespaces(Path(self._config) if self._config is not None else self._default_config())
            (self._folder / "namespaces.json").write_text(json.dumps(namespaces, default=str))
            self._launch(port=0)
            self.relay = self._cleanup.enter_context(Relay(self.url, self.api_token))
        except BaseException:
            self.stop()
            raise
        return self

    def stop(self) -> None:
        """Ends the server, and deletes its data."""
        atexit.unregister(self.stop)
        # A forked child runs its parent's exit handlers.
        if getattr(self, "_owner", None) == os.getpid():
            self._kill()
            self._cleanup.close()

    def restart(self, *, downtime: float = 0) -> None:
        """Kills the server as a crash would, and starts it again after `downtime` seconds, with the same address and data."""
        self._kill()
        time.sleep(downtime)
        self._launch(port=int(self.url.rpartition(":")[2]))

    def reset(self) -> None:
        """Deletes all channels."""
        self.relay.request("DELETE", "/reset")

    def token(
        self,
        user: str,
        *,
        ttl: float = 300,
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
        return (self._folder / "log").read_text(encoding="utf-8", errors="replace")

    def _spawn(self, arguments: list[str], settings: dict[str, str]) -> "subprocess.Popen[bytes]":
        environment = {name: value for name, value in os.environ.items() if not name.upper().startswith("WRS_")} | settings
        try:
            with (self._folder / "log").open("wb") as log:
                self._process = subprocess.Popen([self._binary, *arguments], cwd=self._folder, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        except OSError as error:
            raise ServerError(f"Cannot run {self._binary}: {error}") from error
        return self._process

    def _kill(self) -> None:
        process, self._process = self._process, None
        if process:
            process.kill()
            process.wait()

    def _default_config(self) -> Path:
        if self._spawn(["init", "init"], {}).wait(START_SECONDS) != 0:
            raise ServerError(f"wrs init has failed:\n{self.log}")
        return self._folder / "init" / "wrs.toml"

    def _launch(self, port: int) -> None:
        flags = f"--port-api {port} --port-node 0 --shards 1 --data-dir data --namespaces namespaces.json --auth --auth-resources manage"
        process = self._spawn(flags.split(), {"WRS_AUTH_TOKEN": self.api_token, "WRS_JWT_SECRET": self.jwt_secret, "WRS_AUTHORIZE_SECRET": self.authorize_secret})
        deadline = time.monotonic() + START_SECONDS
        while not self._is_ready():
            if process.poll() is not None:
                raise ServerError(f"wrs has exited with code {process.returncode}:\n{self.log}")
            if time.monotonic() > deadline:
                raise ServerError(f"wrs is not ready after {START_SECONDS} seconds:\n{self.log}")
            time.sleep(POLL_SECONDS)

    def _is_ready(self) -> bool:
        if not (listening := re.search(r"listening on (http://\S+:\d+)\s", self.log)):
            return False
        self.url = listening[1]
        try:
            with Relay(self.url, retry_for=0) as relay:
                relay.request("GET", "/readyz")
        except RelayError:
            return False
        return True


def _find_binary() -> str:
    if named := os.environ.get("WRS_BIN"):
        return os.path.abspath(shutil.which(named) or named)
    # An environment's scripts folder is on the PATH only if it was activated.
    folders = [sysconfig.get_path("scripts"), sysconfig.get_path("scripts", sysconfig.get_preferred_scheme("user"))]
    for path in (folders[0], None, folders[1]):
        if found := shutil.which("wrs", path=path):
            return os.path.abspath(found)
    raise ServerError("Cannot find wrs. Install the wheel wrs-server, put wrs on the PATH, or set WRS_BIN to its path.")


def _read_text(path: Path) -> str:
    """Accepts the encodings that the server accepts."""
    content = path.read_bytes()
    return content.decode("utf-16" if content[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig")


def _read_namespaces(config: Path) -> dict[str, Any]:
    """Without `shared` and `bridge`, which need other servers. Such a namespace keeps its messages in this one."""
    try:
        namespaces = tomllib.loads(_read_text(config)).get("namespaces", {})
        if isinstance(namespaces, str):
            namespaces = json.loads(namespaces if namespaces.lstrip().startswith("{") else _read_text(config.parent / namespaces))
    except (OSError, ValueError, RecursionError) as error:
        raise ServerError(f"Cannot read the namespaces of {config}: {error}") from error
    if not isinstance(namespaces, dict) or not all(isinstance(fields, dict) for fields in namespaces.values()):
        raise ServerError(f"In {config}, each namespace must be a table.")
    return {name: {key: value for key, value in fields.items() if key not in ("shared", "bridge")} for name, fields in namespaces.items()}
