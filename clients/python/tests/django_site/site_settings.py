"""The settings of the cases, and of the workers that they start."""

import os

SECRET_KEY = "the first key"
INSTALLED_APPS = ["wrs_client.django"]
TASKS = {
    "default": {
        "BACKEND": "wrs_client.django.Backend",
        "QUEUES": ["default", "ocr"],
        "OPTIONS": {"URL": os.environ.get("RELAY_URL"), "TOKEN": os.environ.get("RELAY_TOKEN"), "SCHEDULES": {"nightly": "site_tasks.describe"}},
    }
}
