"""The worker of test_processes.py. Usage: process_worker.py QUEUE OPTIONS. A task's data names what its handler does."""

import ctypes
import json
import multiprocessing
import os
import pathlib
import signal
import subprocess
import sys
import time

from wrs_client import Nack, Relay, Release

FOLDER = pathlib.Path(os.environ["FOLDER"])
relay = Relay(os.environ["URL"], os.environ["TOKEN"])


def say(*words):
    os.write(1, (" ".join(map(str, words)) + "\n").encode())


def wait_for(name):
    while not (FOLDER / name).exists():
        time.sleep(0.02)


def start_descendant(**options):
    return subprocess.Popen([sys.executable, "-Sc", "import time; time.sleep(600)"], **options).pid


def handle(task):
    action, *arguments = task.data.split()
    say("start", action, os.getpid())
    match action:
        case "wait":
            wait_for("go")
        case "hold":
            descendants = [start_descendant(start_new_session=argument == "detached") for argument in arguments]
            say("holding", os.getpid(), *descendants)
            # Unlike `CDLL`, this keeps the GIL.
            ctypes.PyDLL(None).sleep(600)
        case "kill":
            # The fork keeps the pipes of this process open.
            if os.fork() == 0:
                say("descendant", os.getpid())
                time.sleep(600)
            wait_for("kill")
            os.kill(os.getpid(), signal.SIGKILL)
        case "exit":
            os._exit(3)
        case "raise":
            raise ValueError("no such user")
        case "nack":
            raise Nack("hopeless", dead=True)
        case "release":
            raise Release(delay=600)
        case "stream":
            with relay.stream(arguments[0], task=task) as out:
                out.write("hello")
                say("cancelled", task.cancelled.wait(600))
        case "converter":
            CONVERTER.terminate()
            say("converter", CONVERTER.wait())
        case "terminate":
            forked = multiprocessing.get_context("fork").Process(target=time.sleep, args=[600])
            forked.start()
            forked.terminate()
            forked.join()
            command = subprocess.Popen(["sleep", "600"])
            command.terminate()
            say("terminated", forked.exitcode, command.wait())
    say("end", action)


if __name__ == "__main__":
    from wrs_client._work import processes, requests

    processes.GRACE_SECONDS = float(os.environ["GRACE"])
    requests.WAIT = "100ms"
    if os.environ["START"] == "no handler":
        # The children import this file, and do not get here.
        def handle_elsewhere(task):
            handle(task)

    relay.work(sys.argv[1], globals().get("handle_elsewhere", handle), **json.loads(sys.argv[2]))
elif os.environ["START"] == "exit":
    sys.exit(7)
elif os.environ["START"] == "no memory":
    from wrs_client._work import child

    child.Task = lambda **_: os.kill(os.getpid(), signal.SIGKILL)
elif os.environ["START"] == "converter":
    CONVERTER = subprocess.Popen(["sleep", "600"])
    say("imported", CONVERTER.pid)
elif os.environ["START"] == "slow":
    say("starting", os.getpid())
    wait_for("start")
