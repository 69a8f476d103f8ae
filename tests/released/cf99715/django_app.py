"""A Django application whose signed tasks are in `one`. It needs the project's Python package, and Django 6 or `django-tasks`.
usage: django_app.py URL TOKEN enqueue NUMBER | finish ID…   (prints an id, or runs a worker and prints the return values)"""
import json
import subprocess
import sys
import time

import django
from django.conf import settings
from django.core.management import call_command

url, token, action, *arguments = sys.argv[1:]
if __name__ == "__main__":
    settings.configure(SECRET_KEY="signs-for-nothing-but-these-archives", INSTALLED_APPS=["wrs_client.django"], TASKS={"default": {
        "BACKEND": "wrs_client.django.Backend", "QUEUES": ["django"], "OPTIONS": {"URL": url, "TOKEN": token}}})
    django.setup()
if django.VERSION >= (6,):
    from django.tasks import task
else:
    from django_tasks import task


@task(queue_name="django")
def label(number, unit):
    return f"{number} {unit}"


def main():
    if action == "enqueue":
        return print(label.enqueue(int(arguments[0]), unit="€").id)
    if action == "work":
        return call_command("wrs_worker", "django")
    worker, end = subprocess.Popen([sys.executable, "-B", __file__, url, token, "work"], stdout=subprocess.DEVNULL), time.time() + 40
    try:
        while not all(label.get_result(it).is_finished for it in arguments) and time.time() < end:
            time.sleep(0.2)
        print(json.dumps([label.get_result(it).return_value for it in arguments]))
    finally:
        worker.kill()


if __name__ == "__main__":
    __import__("django_app").main()  # A task of the main script cannot be enqueued.
