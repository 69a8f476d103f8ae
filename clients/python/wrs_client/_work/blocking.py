"""`Relay.work`: starts a worker, and waits for it in the caller's thread."""

import inspect
import sys
import threading

from .._connections import Connections
from .._http import Http
from .._signals import Stop, signals
from .handlers import Handlers
from .options import Handler, Options, check_handler
from .threads import ThreadHandlers
from .worker import Worker

# Most programs do not need `multiprocessing`, which takes time to import.
lazy from .processes import ProcessHandlers

# A signal that reaches another thread, or any on Windows, does not end a wait. Its handler runs only after that.
SIGNAL_CHECK_SECONDS = 0.1


def work(http: Http, connections: Connections, handler: Handler, options: Options, stop: Stop | None) -> None:
    if inspect.iscoroutinefunction(handler):
        raise TypeError("An async handler needs AsyncRelay.")
    check_handler(handler)
    ended = threading.Event()

    def wait() -> None:
        while not ended.wait(SIGNAL_CHECK_SECONDS):
            pass

    with signals.unless(stop) as stopping:
        worker = Worker(http, connections, _handlers(handler, options), options, stopping)
        worker.start(ended.set)
        try:
            wait()
        except BaseException as interruption:
            # The program's own signal handler may exit. That is the same request as the one to stop.
            if isinstance(interruption, SystemExit | KeyboardInterrupt) and stopping.is_set():
                worker.stop()
            else:
                worker.abort()
            # A second interruption ends only this wait. The worker continues to clean up.
            wait()
            raise
        worker.raise_error()


def _handlers(handler: Handler, options: Options) -> Handlers:
    if options.processes is None:
        return ThreadHandlers(handler, options)
    if (monkey := sys.modules.get("gevent.monkey")) and monkey.is_module_patched("socket"):
        raise ValueError(
            "processes does not work with gevent's monkey patching. Use concurrency, or do not patch this program."
        )
    return ProcessHandlers(handler, options.processes, options.max_tasks_per_process, options.results)
