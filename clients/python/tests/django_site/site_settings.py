"""The settings of the cases, and of the workers that they start."""

import os

SECRET_KEY = "the first key"
ROOT_URLCONF = "site_urls"

if host := os.environ.get("POSTGRES_HOST"):
    server = {"ENGINE": "django.db.backends.postgresql", "HOST": host, "USER": "test"}
    DATABASES = {"default": server | {"NAME": "postgres"}, "other": server | {"NAME": "other"}}
    read_only = {"OPTIONS": {"options": "-c default_transaction_read_only=on"}}
else:
    DATABASES = {
        alias: {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{os.environ['SQLITE_FOLDER']}/{alias}"}
        for alias in ("default", "other")
    }
    read_only = {"NAME": f"file:{DATABASES['other']['NAME']}?mode=ro"}
# It never has the rows of `default`, like a replica that lags.
DATABASES["replica"] = DATABASES["other"] | read_only


class Router:
    def db_for_read(self, model, **hints):
        return "replica"

    def db_for_write(self, model, **hints):
        return "default"

    def allow_migrate(self, db, app_label, **hints):
        return db == "default"


DATABASE_ROUTERS = [Router()]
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
