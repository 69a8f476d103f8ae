"""Creates the table of markers."""

from typing import Any

from django.db import connections, migrations, models

IN_ANOTHER_SCHEMA = """
SELECT 1 FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
WHERE pg_class.oid = to_regclass('wrs_client_marker') AND nspname <> current_schema()
"""


class CreateModelEverywhere(migrations.CreateModel):
    """Any database can have an open transaction, so routers do not apply. Django treats its table of migrations in the same way."""

    def allow_migrate_model(self, connection_alias: Any, model: object) -> bool:
        """A tenant uses the shared table if that is on its search path, because workers look there first."""
        connection = connections[connection_alias]
        if connection.vendor != "postgresql":
            return True
        with connection.cursor() as cursor:
            cursor.execute(IN_ANOTHER_SCHEMA)
            return cursor.fetchone() is None

    def database_forwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:
        """`migrate` has usually created the table already, in `pre_migrate`."""
        if schema_editor.collect_sql or "wrs_client_marker" not in schema_editor.connection.introspection.table_names():
            super().database_forwards(app_label, schema_editor, from_state, to_state)


class Migration(migrations.Migration):
    initial = True

    operations = (
        CreateModelEverywhere(
            name="Marker",
            fields=[
                ("id", models.CharField(max_length=32, primary_key=True, serialize=False)),
                ("backend", models.CharField(max_length=255)),
                ("queue", models.CharField(max_length=195)),
                ("queue_id", models.CharField(max_length=64)),
                ("cursor", models.CharField(max_length=64)),
                ("created_at", models.BigIntegerField()),
                ("check_at", models.BigIntegerField(db_index=True)),
            ],
            options={"default_permissions": ()},
        ),
    )
