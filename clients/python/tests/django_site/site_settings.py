"""The settings of the cases, and of the workers that they start."""

import os

SECRET_KEY = "the first key"
ROOT_URLCONF = "site_urls"
DATABASES = {alias: {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"} for alias in ("default", "other")}
INSTALLED_APPS = ["wrs_client.django"]
TASKS = {
    "default": {
        "BACKEND": "wrs_client.django.Backend",
        "QUEUES": ["default", "ocr"],
        "OPTIONS": {
            "URL": os.environ.get("RELAY_URL"),
            "TOKEN": os.environ.get("RELAY_TOKEN"),
            "SCHEDULES": {"nightly": "site_tasks.describe"},
        },
    }
}
