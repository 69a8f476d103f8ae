"""Creates the table of markers."""

from django.db import migrations, models


class CreateModelEverywhere(migrations.CreateModel):
    """Any database can have an open transaction, so routers do not apply. Django treats its table of migrations in the same way."""

    def allow_migrate_model(self, connection_alias: object, model: object) -> bool:
        return True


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
