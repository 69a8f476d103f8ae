"""The examples of docs/feeds.md, run as printed. Only the ports are replaced."""

import json
import os
import pathlib
import subprocess
import time

import requests
from test_docs import SOON, examples, free_port, run  # noqa: F401


def test_the_examples_create_a_feed_and_read_it(binary, run, tmp_path):  # noqa: F811
    port = free_port()
    server, first_use, occupancy = (text.replace(":8080", f":{port}") for text in examples("feeds.md", "sh"))
    environment = os.environ | {"PATH": f"{pathlib.Path(binary).parent}:{os.environ['PATH']}"}
    export, start = server.splitlines()
    run("bash", "-c", f"{export}\necho $WRS_AUTH_TOKEN >token\n{start} --port-api {port} --port-node 0", env=environment)
    deadline = time.monotonic() + SOON
    while True:
        try:
            requests.get(f"http://127.0.0.1:{port}/readyz", timeout=SOON).raise_for_status()
            break
        except requests.RequestException:
            assert time.monotonic() < deadline, "the server does not start"
            time.sleep(0.1)
    environment["WRS_AUTH_TOKEN"] = (tmp_path / "token").read_text().strip()

    def shell(command):
        return subprocess.run(["bash", "-c", command], env=environment, capture_output=True, check=True, timeout=SOON).stdout

    *setup, read = first_use.splitlines()
    assert b'"feed":{"channels":["room:*"]' in shell("\n".join(setup))
    while not (copies := [record for record in json.loads(shell(read))["data"] if record["data"] == "hi"]):
        assert time.monotonic() < deadline + SOON, "the message is not copied"
    assert copies[0]["source"]["channel"] == "room:42"
    assert json.loads(shell(occupancy))["data"] == []
