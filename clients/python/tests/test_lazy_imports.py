"""The workers in a program whose imports are all lazy."""

import pytest
from support import eventually, script, unique

DJANGO = """
import django
from django.conf import settings
from django.db import connection
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
django.setup()
connection.cursor()
"""
WORKERS = {
    "threads": "Relay(URL, API).work(QUEUE, repr, stop=stop)",
    "processes": "Relay(URL, API).work(QUEUE, repr, processes=1, stop=stop)",
    "asyncio": "asyncio.run(AsyncRelay(URL, API).work(QUEUE, lambda _: asyncio.sleep(0), stop=stop))",
}


@pytest.mark.parametrize("worker", WORKERS)
def test_a_task_succeeds_beside_django(stack, wrs, worker):
    queue = unique("kept")
    cursor = wrs.relay.publish(queue, "data").cursor
    code = f"""{DJANGO}
QUEUE, stop = {queue!r}, threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stop.set())
{WORKERS[worker]}
print("mode", sys.get_lazy_imports())
"""
    program = script(stack, wrs, code, PYTHON_LAZY_IMPORTS="all")
    eventually(
        lambda: (
            program.process.poll() is not None or program.lines or wrs.relay.task(queue, cursor).state == "succeeded"
        ),
        lambda: program.lines,
    )
    program.process.terminate()
    assert (program.ended(), program.lines, wrs.relay.task(queue, cursor).state) == (0, ["mode all\n"], "succeeded")
