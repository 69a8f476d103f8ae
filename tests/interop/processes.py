"""Programs that a test starts: any command with its output, and a NATS or Redis server."""

import os
import pathlib
import re
import shutil
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack

import pytest

ROOT = pathlib.Path(__file__).resolve().parents[2]
PATIENCE = 60
# Nodes that work correctly never drop a message of another node or of their store.
DROPPED = re.compile(r"\b(message-(undecodable|unknown|unsendable)|storage-undecodable)\b")


def installed(program: str) -> str:
    path = shutil.which(program)
    if path is None:
        pytest.skip(f"{program} is not installed")
    return path


def unshared(*options: str) -> list[str]:
    """The command that runs a program with its own users, mounts and network. It needs no root, and root takes the same path."""
    command = [installed("unshare"), "--user", "--mount", "--net", *options]
    done = subprocess.run([*command, "mount", "-t", "tmpfs", "none", "/run"], capture_output=True, text=True, check=False)
    if done.returncode:
        pytest.skip(f"This system restricts user namespaces (see tests/README.md): {done.stderr}")
    return command


def released(script: str) -> str:
    """Runs `build-released` or `extract-released`, and returns the path of the last release's server or source.

    The build takes minutes and replaces the current server meanwhile, so a test that needs it has the marker `nightly`.
    """
    done = subprocess.run([ROOT / "scripts" / script], stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode == 3:
        pytest.skip("This clone does not have the released commit.")
    done.check_returncode()
    return done.stdout.strip()


def eventually(condition: Callable[[], object], describe: Callable[[], object], patience: float = PATIENCE) -> None:
    deadline = time.monotonic() + patience
    while not condition():
        assert time.monotonic() < deadline, describe()
        time.sleep(0.03)


class Process:
    """A program that ends with the test, and the lines of its output."""

    def __init__(self, stack: ExitStack, command: list[str], settings: Mapping[str, str] | None = None) -> None:
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("WRS_")}
        self.lines: list[str] = []
        self.process = subprocess.Popen(
            command,
            env=inherited | dict(settings or {}),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )
        self.reader = threading.Thread(target=self.read)
        self.reader.start()
        stack.callback(self.stop)

    def read(self) -> None:
        assert self.process.stdout
        with self.process.stdout as output:
            for line in output:
                self.lines.append(line)

    def logged(self, pattern: str, patience: float = PATIENCE) -> re.Match[str]:
        eventually(lambda: re.search(pattern, "".join(self.lines)), lambda: f"no {pattern} in {self.lines}", patience)
        found = re.search(pattern, "".join(self.lines))
        assert found
        return found

    def stop(self, how: int = signal.SIGKILL) -> None:
        if self.process.poll() is None:
            os.killpg(self.process.pid, how)
        self.process.wait(PATIENCE)
        self.reader.join()
        assert not [line for line in self.lines if DROPPED.search(line)]


def reserve_port(stack: ExitStack) -> str:
    """While it is bound, no outgoing connection takes the port. It does not listen, so a server can bind it too."""
    reservation = stack.enter_context(socket.socket())
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    return str(reservation.getsockname()[1])


class Broker:
    """A NATS or Redis server that keeps its port across restarts."""

    def __init__(self, stack: ExitStack, system: str, *arguments: str, config: os.PathLike[str] | None = None) -> None:
        self.stack, self.port = stack, reserve_port(stack)
        self.url = f"{system}://127.0.0.1:{self.port}"
        own = ["--addr", "127.0.0.1"] if system == "nats" else ["--bind", "127.0.0.1", "--save", ""]
        more = [argument.replace("PORT", self.port) for argument in arguments]
        self.command = [installed(f"{system}-server"), *([os.fspath(config)] if config else []), *own, "--port", self.port, *more]
        self.start()

    def start(self) -> None:
        self.server = Process(self.stack, self.command)
        self.server.logged("Server is ready|Ready to accept connections|Sentinel ID is")
