"""The tasks of the cases."""

import asyncio
import os
import sys
from typing import TYPE_CHECKING

from django.apps import apps
from django.db import connection
from django.tasks import task
from wrs_client import Nack, Release

if TYPE_CHECKING:
    from wrs_client.django import TaskContext


class Refused(Exception):
    pass


@task
def echo(*args, **kwargs):
    return [args, kwargs]


@task
async def sleep(seconds):
    await asyncio.sleep(seconds)
    return seconds


@task(takes_context=True)
def describe(context):
    result = context.task_result
    due = result.task.run_after and result.task.run_after.timestamp()
    return {"id": result.id, "attempt": context.attempt, "due": due, "pid": os.getpid(), "is_ready": apps.ready}


@task
def fail(kind):
    raise {
        "builtin": KeyError("x"),
        "own": Refused("no\nValueError: a line"),
        "dead": Nack("hopeless", dead=True),
        "release": Release(),
        "pause": Release(30, pause=True),
        "at": Release(at="2020-01-01T00:00:00Z"),
    }[kind]


@task(takes_context=True)
def annotated(context: TaskContext) -> None:
    pass


@task
def return_a_set():
    return {1}


@task
def count_down(number):
    if number:
        count_down.using(queue_name=["default", "ocr"][number % 2]).enqueue(number - 1)


@task(takes_context=True)
def fail_in_stream(context):
    with context.stream("stream:job"):
        raise Refused


@task(takes_context=True)
def wait_for_cancellation(context):
    print("waiting", flush=True)
    context.wrs_task.cancelled.wait()


@task
def has_urlconf():
    return "site_urls" in sys.modules


@task
def write():
    with connection.cursor() as cursor:
        cursor.execute("UPDATE django_migrations SET name = name || ''")
        return cursor.rowcount


@task
def crash():
    os._exit(3)


@task
def größe_of_a_function_whose_path_is_longer_than_the_name_of_a_message():
    pass


def undecorated():
    pass
