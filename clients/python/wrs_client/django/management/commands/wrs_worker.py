"""`manage.py wrs_worker`: runs one worker for each queue, and ends them together."""

import threading
from argparse import ArgumentParser
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError

from wrs_client._errors import RelayError
from wrs_client._signals import signals
from wrs_client._work import forced_exit
from wrs_client._work.blocking import SIGNAL_CHECK_SECONDS
from wrs_client.django._backend import Backend, get_backend
from wrs_client.django._checks import queue_name_problem
from wrs_client.django._handler import Handler
from wrs_client.django._invocation import CHANNEL_PREFIX
from wrs_client.django._sweeper import sweep_until

WORK_OPTIONS = ("concurrency", "processes", "max_tasks_per_process", "time_limit", "stop_timeout")


class Command(BaseCommand):
    help = "Runs tasks from wrs. SIGTERM or Ctrl-C lets the running tasks finish."

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("queues", nargs="*", metavar="QUEUE", help="Default: all QUEUES of the backend.")
        parser.add_argument("--backend", default="default", metavar="ALIAS", help="The entry of TASKS to use.")
        slots = parser.add_mutually_exclusive_group()
        slots.add_argument(
            "--concurrency", type=int, default=1, metavar="N", help="Run tasks in N threads for each queue. Default: 1."
        )
        slots.add_argument(
            "--processes",
            type=int,
            metavar="N",
            help="Run tasks in N processes for each queue, which isolates crashes and hangs.",
        )
        parser.add_argument("--max-tasks-per-process", type=int, metavar="N", help="Replace a process after N tasks.")
        parser.add_argument("--time-limit", type=float, metavar="SECONDS", help="Fail an attempt that runs for longer.")
        parser.add_argument(
            "--stop-timeout",
            type=float,
            metavar="SECONDS",
            help="Give back the tasks that still run this long after SIGTERM.",
        )

    def run_from_argv(self, argv: list[str]) -> None:
        try:
            super().run_from_argv(argv)
        except BaseException:
            # At exit, Python waits for the threads of libraries and of stuck tasks. This command owns its process, whoever else handles signals.
            forced_exit.schedule(lambda: "a thread still runs")
            raise

    def handle(self, *args: Any, **options: Any) -> None:
        try:
            backend = get_backend(options["backend"])
            self._work(
                backend, _select_queues(backend, options["queues"]), {name: options[name] for name in WORK_OPTIONS}
            )
        except (ImproperlyConfigured, RelayError, RuntimeError, ValueError) as error:
            raise CommandError(str(error)) from error

    def _work(self, backend: Backend, queues: list[str], options: dict[str, Any]) -> None:
        relay, stop = backend.relay, threading.Event()
        with (
            forced_exit.postponed,
            signals.unless(None) as signalled,
            ThreadPoolExecutor(len(queues), "wrs_client-queue") as threads,
        ):
            try:
                workers = [
                    threads.submit(
                        relay.work,
                        CHANNEL_PREFIX + queue,
                        Handler(backend.alias, queue),
                        stop=stop,
                        results=True,
                        **options,
                    )
                    for queue in queues
                ]
                # A database that hangs must not prevent the exit.
                threading.Thread(
                    target=sweep_until, args=(stop, backend), name="wrs_client-sweeper", daemon=True
                ).start()
                self._print(f"Waiting for tasks in {', '.join(CHANNEL_PREFIX + queue for queue in queues)}.")
                # A worker ends by itself only if it has failed. The process must then end too, so that its supervisor notices.
                while not (signalled.is_set() or wait(workers, SIGNAL_CHECK_SECONDS, FIRST_COMPLETED).done):
                    pass
            finally:
                stop.set()
            self._print("Stopping after the running tasks.")
            while wait(workers, SIGNAL_CHECK_SECONDS).not_done:
                pass
        for worker in workers:
            worker.result()

    def _print(self, line: str) -> None:
        self.stdout.write(line)
        self.stdout.flush()


def _select_queues(backend: Backend, names: list[str]) -> list[str]:
    for name in names:
        if problem := queue_name_problem(name):
            raise CommandError(problem)
        if backend.queues and name not in backend.queues:
            raise CommandError(f"The queue {name!r} is not in QUEUES, which has {', '.join(sorted(backend.queues))}.")
    if not (names or backend.queues):
        raise CommandError("QUEUES is empty, so name the queues on the command line.")
    return sorted(set(names) or backend.queues)
