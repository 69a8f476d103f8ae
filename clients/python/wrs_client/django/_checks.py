"""What `manage.py check` reports about an entry of TASKS. It sends no request, because it also runs where wrs is unreachable."""

import sys
from collections.abc import Iterator, Mapping
from typing import Any

from django.apps import apps
from django.core import checks

from .._connections import Address
from .._http import node_urls
from .._work.options import signature_of
from ._invocation import QUEUE_NAME, import_task
from ._markers import MISSING_APP

KEYS = ("BACKEND", "QUEUES", "OPTIONS")
OPTIONS = ("URL", "TOKEN", "RETRY_FOR", "SCHEDULES")


def check_backend(alias: str, params: Mapping[str, Any]) -> Iterator[checks.CheckMessage]:
    where = f"TASKS[{alias!r}]"
    options = params.get("OPTIONS", {})
    problems = {"E001": _key_problems(params, options), "E002": _queue_problems(params.get("QUEUES", []))}
    if isinstance(options, Mapping):
        problems |= {"E003": connection_problems(options), "E004": _schedule_problems(options.get("SCHEDULES", {}))}
    for code, texts in problems.items():
        for text in texts:
            yield checks.Error(text, obj=where, id=f"wrs.{code}")
    if not apps.is_installed("wrs_client.django"):
        yield checks.Error(MISSING_APP, obj=where, id="wrs.E005")
    if "django_tasks" in sys.modules:
        text = "Import django.tasks instead of django_tasks. The backend uses Django's own signals and exceptions."
        yield checks.Warning(text, obj=where, id="wrs.W002")


def connection_problems(options: Mapping[str, Any]) -> Iterator[str]:
    """The texts leave out the values, which can be secrets."""
    if not _are_urls(options.get("URL")):
        yield "The option URL must be an address such as http://127.0.0.1:8080, or a list of them."
    token = options.get("TOKEN")
    if not (isinstance(token, str) and token.strip()):
        yield "The option TOKEN must be the API token of wrs."
    retry_for = options.get("RETRY_FOR", 0)
    if isinstance(retry_for, bool) or not (isinstance(retry_for, int | float) and retry_for >= 0):
        yield "The option RETRY_FOR must be a number of seconds, at least 0."


def _are_urls(value: Any) -> bool:
    try:
        return all(map(Address, node_urls(value)))
    except ValueError, TypeError, AttributeError:
        return False


def _key_problems(params: Mapping[str, Any], options: Any) -> Iterator[str]:
    for key in params:
        if key not in KEYS:
            yield (
                f"{key} belongs in OPTIONS."
                if key in OPTIONS
                else f"The key {key!r} is unknown. The keys are {', '.join(KEYS)}."
            )
    if not isinstance(options, Mapping):
        yield "OPTIONS must be a dictionary."
        return
    for key in options:
        if key not in OPTIONS:
            yield (
                f"{key} belongs outside OPTIONS."
                if key in KEYS
                else f"The option {key!r} is unknown. The options are {', '.join(OPTIONS)}."
            )


def _queue_problems(queues: Any) -> Iterator[str]:
    if isinstance(queues, str):
        yield "QUEUES must be a list of names."
        return
    yield from filter(None, map(queue_name_problem, queues))


def queue_name_problem(name: Any) -> str | None:
    if isinstance(name, str) and QUEUE_NAME.fullmatch(name):
        return None
    return f"The queue name {name!r} is invalid. Use 1 to 195 of the characters A-Z a-z 0-9 _ - . @ | = + ~, without the prefix 'jobs:'."


def _schedule_problems(schedules: Any) -> Iterator[str]:
    if not isinstance(schedules, Mapping) or not all(
        isinstance(each, str) for pair in schedules.items() for each in pair
    ):
        yield "The option SCHEDULES must map the names of schedules to the dotted paths of tasks."
        return
    for name, path in schedules.items():
        try:
            task = import_task(path)
        except ImportError as error:
            yield f"Cannot import the task of the schedule {name}: {error}"
            continue
        try:
            signature_of(task.func).bind(*([None] if task.takes_context else []))
        except TypeError as error:
            yield f"The schedule {name} calls {path} without arguments: {error}"
