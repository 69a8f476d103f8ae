#!/usr/bin/env python3
"""Measures the latency of a durable publish before, during and after an erasure, and prints a Markdown table.

One node stores histories with messages of 2 KB, and shares one core with its own background work. Clients publish 200 messages a
second in all. Each latency counts from the time at which the message was due, so a stall counts for all messages that it delays.
The ratio compares the 99th percentile with that of the same time before and after. Data is stored in TMPDIR, which must be on a disk.
"""

import argparse
import contextlib
import http.client
import json
import secrets
import signal
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from statistics import quantiles

from run import ROOT
from stacks import API_TOKEN, Servers, start_wrs

CHANNELS = 100
MESSAGE_BYTES = 2_000
BATCH = 100
RATE = 200
PUBLISHERS = 8
USUAL_SECONDS = 10
NAMESPACES = {
    "jobs": {"pattern": "work-queue"},
    "room": {"pattern": "pub-sub", "durable": True, "history": {"size": 1_000_000, "bytes": "1GiB", "ttl": "7d"}},
}


def fill(servers: Servers, gigabytes: float) -> None:
    messages = [{"data": secrets.token_hex(MESSAGE_BYTES // 2)} for _ in range(BATCH)]
    bodies = [json.dumps({"messages": [each | {"channels": [f"room:{channel}"]} for each in messages]}) for channel in range(CHANNELS)]
    with ThreadPoolExecutor(4) as pool:
        requests = range(int(gigabytes * 1e9 / MESSAGE_BYTES / BATCH))
        for _ in pool.map(lambda number: len(servers.request("POST", "/messages", bodies[number % CHANNELS])), requests):
            pass

    # The merges that this has caused are not part of the usual latency.
    cpu = 0.0
    while servers.cpu() - cpu > 0.05:
        cpu = servers.cpu()
        time.sleep(2)


def run_publisher(servers: Servers, is_done: Callable[[], bool], start: float) -> list[float]:
    latencies: list[float] = []
    with contextlib.closing(http.client.HTTPConnection(servers.urls[0].removeprefix("http://"))) as connection:
        while not is_done():
            due = start + len(latencies) * PUBLISHERS / RATE
            time.sleep(max(0, due - time.perf_counter()))
            connection.request("POST", "/channels/room:live/messages", b"x" * 200, {"Authorization": f"Bearer {API_TOKEN}"})
            response = connection.getresponse()
            text = response.read()
            if response.status != 200:
                raise SystemExit(f"A publish has failed with {response.status}: {text!r}")
            latencies.append((time.perf_counter() - due) * 1e3)
    return latencies


def publish_until(servers: Servers, is_done: Callable[[], bool]) -> list[float]:
    """Returns the latencies in milliseconds."""
    starts = [time.perf_counter() + number / RATE for number in range(PUBLISHERS)]
    with ThreadPoolExecutor(PUBLISHERS) as pool:
        return [latency for latencies in pool.map(partial(run_publisher, servers, is_done), starts) for latency in latencies]


def publish_for(servers: Servers, seconds: float) -> list[float]:
    end = time.monotonic() + seconds
    return publish_until(servers, lambda: time.monotonic() >= end)


def erase(servers: Servers) -> None:
    [node] = json.loads(servers.request("POST", "/erasures"))["data"]
    while node["state"] != "finished":
        time.sleep(0.5)
        [node] = json.loads(servers.request("POST", f"/erasures/{node['id']}"))["data"]


def measure(binary: str, gigabytes: float, rounds: int) -> None:
    with contextlib.ExitStack() as cleanup:
        servers = start_wrs(cleanup, binary, 1, WRS_NAMESPACES=json.dumps(NAMESPACES), WRS_MAX_STORAGE="1024GiB")
        fill(servers, gigabytes)
        usual = publish_for(servers, USUAL_SECONDS)
        during: list[float] = []
        for number in range(rounds):
            servers.request("DELETE", f"/channels/room:{number}")
            with ThreadPoolExecutor(1) as pool:
                erasure = pool.submit(erase, servers)
                during += publish_until(servers, erasure.done)
                erasure.result()
            usual += publish_for(servers, USUAL_SECONDS)

    before, erasing = (quantiles(latencies, n=100) for latencies in (usual, during))
    cells = [f"{gigabytes:g} GB", f"{len(during) / RATE / rounds:.0f}"]
    cells += [f"{cuts[49]:.1f}, {cuts[98]:.1f}" for cuts in (before, erasing)]
    print(f"| {' | '.join(cells)} | {erasing[98] / before[98]:.2f} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("gigabytes", type=float, nargs="*", default=[1, 10], help="default: 1 10")
    parser.add_argument("--server", default=str(ROOT / "target/release/wrs"), help="default: target/release/wrs")
    parser.add_argument("--rounds", type=int, default=3, help="default: 3")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    print("| Store | Seconds | Usual median and p99, ms | While erasing | Ratio of p99 |\n|---|--:|--:|--:|--:|")
    for gigabytes in options.gigabytes:
        measure(options.server, gigabytes, options.rounds)


if __name__ == "__main__":
    main()
