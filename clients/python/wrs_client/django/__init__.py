"""A backend for Django's Tasks API. It needs Django 6.1 or later."""

from ._backend import Backend
from ._handler import TaskContext

__all__ = ["Backend", "TaskContext"]
