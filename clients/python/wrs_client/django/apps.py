"""The app that provides `manage.py wrs_worker` and the table of markers."""

from collections.abc import Iterable
from typing import Any

from django.apps import AppConfig
from django.db import connections
from django.db.migrations import Migration
from django.db.migrations.state import ProjectState
from django.db.models.signals import pre_migrate


class WrsConfig(AppConfig):
    name = "wrs_client.django"
    # The default label would be "django".
    label = "wrs_client"

    def ready(self) -> None:
        pre_migrate.connect(_create_table_first, sender=self)


def _create_table_first(sender: AppConfig, using: str, plan: Iterable[tuple[Migration, bool]] = (), **_: Any) -> None:
    """The data migration of another app may enqueue a task. With `run_before`, Django would refuse a database that has already applied it."""
    for migration, is_backwards in plan:
        if migration.app_label == sender.label and migration.initial and not is_backwards:
            with connections[using].schema_editor() as editor:
                migration.apply(ProjectState(), editor)
