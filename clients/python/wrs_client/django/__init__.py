"""A backend for Django's Tasks API. It needs Django 6, or Django 5.2 with the package django-tasks."""

from ._backend import Backend
from ._handler import TaskContext

__all__ = ["Backend", "TaskContext"]
