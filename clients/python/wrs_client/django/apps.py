"""The app that provides `manage.py wrs_worker` and the table of markers."""

from django.apps import AppConfig


class WrsConfig(AppConfig):
    name = "wrs_client.django"
    # The default label would be "django".
    label = "wrs_client"
