"""Stands in for ssh, scp and systemctl. Usage: machines.py FOLDER PROGRAM ARGUMENT...

A machine is a loopback address, and a directory with that name in FOLDER, which holds its /etc, /usr/local and /var/lib.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path


def relocate(root: Path, text: str) -> str:
    return re.sub(r"/etc/|/usr/local/|/var/lib/", lambda found: f"{root}{found[0]}", text)


def ssh(folder: Path, target: str, *command: str) -> int:
    root = folder / target.removeprefix("root@")
    environment = os.environ | {"WRS_BIND": root.name, "PATH": f"{root}/usr/local/bin:{os.environ['PATH']}"}
    return subprocess.call(["bash", "--norc", "-c", relocate(root, " ".join(command))], cwd=root, env=environment)


def scp(folder: Path, *arguments: str) -> int:
    host, path = arguments[-1].removeprefix("root@").split(":")
    return subprocess.call(["cp", *arguments[:-1], relocate(folder / host, path)])


def start(root: Path) -> None:
    """Runs the unit's ExecStart with its credentials and variables."""
    unit = relocate(root, (root / "etc/systemd/system/wrs.service").read_text())
    unit = unit.replace("%d", f"{root}/credentials").replace("%S", f"{root}/var/lib").replace("%H", root.name)
    (root / "credentials").mkdir(exist_ok=True)
    for name, source in re.findall(r"^LoadCredential=(.*?):(.*)$", unit, re.MULTILINE):
        shutil.copy(source, root / "credentials" / name)
    variables = dict(pair.split("=") for line in re.findall(r"^Environment=(.*)$", unit, re.MULTILINE) for pair in line.split())
    [command] = re.findall(r"^ExecStart=(.*)$", unit, re.MULTILINE)
    # The service's user cannot read the original secrets, so they are hidden until it listens.
    secrets = root / "etc/wrs/secrets"
    hidden = secrets.rename(root / "hidden")
    log = root / "log"
    with log.open("w") as output:
        node = subprocess.Popen(command.split(), env=os.environ | variables, stdout=output, stderr=output)
    while "listening on" not in log.read_text():
        if node.poll() is not None:
            sys.exit(log.read_text())
        time.sleep(0.05)
    hidden.rename(secrets)
    with (root / "pids").open("a") as pids:
        print(node.pid, file=pids)


def stop(root: Path) -> None:
    pid = int((root / "pids").read_text().split()[-1])
    os.kill(pid, signal.SIGTERM)
    # Not every build of Python has `os.pidfd_open`. An ended process has no executable, even before it is reaped.
    while Path(f"/proc/{pid}/exe").exists():
        time.sleep(0.05)


def systemctl(_folder: Path, *arguments: str) -> int:
    steps = {"enable --now wrs": [start], "start wrs": [start], "stop wrs": [stop], "restart wrs": [stop, start]}
    for step in steps[" ".join(arguments)]:
        step(Path.cwd())
    return 0


if __name__ == "__main__":
    match sys.argv[2]:
        case "ssh":
            sys.exit(ssh(Path(sys.argv[1]), *sys.argv[3:]))
        case "scp":
            sys.exit(scp(Path(sys.argv[1]), *sys.argv[3:]))
        case _:
            sys.exit(systemctl(Path(sys.argv[1]), *sys.argv[3:]))
