"""The backend for Django's tasks. Its cases run in a process of their own, because configuring Django changes every worker of a process."""

import os
import subprocess
import sys

from support import PACKAGE, PATIENCE


def test_the_cases_in_a_django_site(binary, tmp_path):
    site = PACKAGE / "tests/django_site"
    variables = {
        "WRS_BIN": binary,
        "DJANGO_SETTINGS_MODULE": "site_settings",
        "SQLITE_FOLDER": str(tmp_path),
        "PYTHONPATH": os.pathsep.join(map(str, [PACKAGE, site])),
    }
    command = [sys.executable, "-m", "pytest", "-p", "site_fixtures", *sorted(site.glob("*_cases.py"))]
    subprocess.run(command, env=os.environ | variables, check=True, timeout=10 * PATIENCE)


def test_the_rest_of_the_package_needs_no_django():
    code = "import sys; sys.modules['django'] = None; import wrs_client, wrs_client.testing"
    subprocess.run([sys.executable, "-c", code], cwd=PACKAGE, check=True, timeout=PATIENCE)
