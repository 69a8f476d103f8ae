"""Publishes 1, 2, 3 and so on through the load balancer, each number exactly once. Usage: backend.py URL"""

import http.client
import itertools
import os
import sys
import time
import urllib.error
import urllib.request
import uuid

INTERVAL_SECONDS = 0.02
TIMEOUT_SECONDS = 5
# Less than the five minutes for which wrs remembers an idempotency key.
RETRY_SECONDS = 240
# Ignores http_proxy, because the load balancer is on this machine.
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def publish(url: str, message: str) -> None:
    """A relay can die after storing the message and before responding. With the same key, a retry on any relay stores no duplicate."""
    headers = {
        "Authorization": f"Bearer {os.environ['WRS_AUTH_TOKEN']}",
        "Content-Type": "text/plain",
        "Idempotency-Key": str(uuid.uuid4()),
    }
    request = urllib.request.Request(f"{url}/channels/counter:demo/messages", message.encode(), headers)
    deadline = time.monotonic() + RETRY_SECONDS
    while True:
        try:
            with OPENER.open(request, timeout=TIMEOUT_SECONDS):
                return
        except (OSError, http.client.HTTPException) as error:
            is_refused = isinstance(error, urllib.error.HTTPError) and error.code < 500
            if is_refused or time.monotonic() > deadline:
                raise
        time.sleep(INTERVAL_SECONDS)


def main(url: str) -> None:
    print(f"Publishing to {url}", flush=True)
    for number in itertools.count(1):
        publish(url, str(number))
        time.sleep(INTERVAL_SECONDS)


if __name__ == "__main__":
    main(*sys.argv[1:])
