"""Django's Tasks API, from Django itself or from its backport."""

# mypy: disable-error-code="import-untyped"

from typing import TYPE_CHECKING

import django
from django.core.exceptions import ImproperlyConfigured

IS_BUILT_IN: bool = django.VERSION >= (6, 0)

# Only the backport has type annotations.
if TYPE_CHECKING or not IS_BUILT_IN:
    try:
        # Importing `checks` registers them, so the backport need not be in INSTALLED_APPS.
        from django_tasks import checks, exceptions, signals, task_backends  # noqa: F401
    except ImportError as error:
        raise ImproperlyConfigured(
            "Before Django 6, wrs_client.django needs the package django-tasks, version 0.12 or later."
        ) from error
    from django_tasks.backends.base import BaseTaskBackend
    from django_tasks.base import (
        Task,
        TaskContext,
        TaskError,
        TaskResult,
        TaskResultStatus,
    )
    from django_tasks.utils import normalize_json
else:
    from django.tasks import exceptions, signals, task_backends
    from django.tasks.backends.base import BaseTaskBackend
    from django.tasks.base import (
        Task,
        TaskContext,
        TaskError,
        TaskResult,
        TaskResultStatus,
    )
    from django.utils.json import normalize_json

# Version 0.12 of the backport has another name for it.
InvalidTask: type[Exception] = getattr(exceptions, "InvalidTask", None) or exceptions.InvalidTaskError
TaskResultDoesNotExist = exceptions.TaskResultDoesNotExist

__all__ = [
    "IS_BUILT_IN",
    "BaseTaskBackend",
    "InvalidTask",
    "Task",
    "TaskContext",
    "TaskError",
    "TaskResult",
    "TaskResultDoesNotExist",
    "TaskResultStatus",
    "normalize_json",
    "signals",
    "task_backends",
]
