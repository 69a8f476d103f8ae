"""The app that provides `manage.py wrs_worker`."""

# mypy: disable-error-code="import-untyped", allow-subclassing-any

from django.apps import AppConfig


class WrsConfig(AppConfig):
    name = "wrs_client.django"
    # The default label would be "django".
    label = "wrs_client"
