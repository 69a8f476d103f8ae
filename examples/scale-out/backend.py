"""Publishes 1, 2, 3 and so on through the load balancer, each number exactly once. Usage: backend.py URL"""

import itertools
import os
import sys
import time

from wrs_client import Relay

INTERVAL_SECONDS = 0.02
# Less than the five minutes for which wrs remembers an idempotency key.
RETRY_SECONDS = 240


def main(url: str) -> None:
    with Relay(url, os.environ["WRS_AUTH_TOKEN"], retry_for=RETRY_SECONDS) as relay:
        print(f"Publishing to {url}", flush=True)
        for number in itertools.count(1):
            # A relay can die after storing the message and before responding. The retry has the same key, so it stores no duplicate.
            relay.publish("counter:demo", str(number))
            time.sleep(INTERVAL_SECONDS)


if __name__ == "__main__":
    main(*sys.argv[1:])
