"""Simulated thermometers. Each publishes to a channel of its own, such as `device:oslo:17`."""

import http.client
import itertools
import json
import math
import random
import sys
import threading
import time
from typing import Any
from urllib.parse import urlsplit

# The usual temperature at each site, in degrees Celsius.
SITES = {"austin": 26, "cairo": 29, "lagos": 27, "lima": 20, "osaka": 21, "oslo": 14, "perth": 24, "quebec": 16}
REPORT_SECONDS = 5
TICK_SECONDS = 0.2
REPLACE_EVERY_TICKS = 15
BATCH_MAX = 250
TIMEOUT_SECONDS = 15


class Cluster:
    """Repeats a request on the next node for as long as it fails temporarily."""

    def __init__(self, urls: list[str], token: str) -> None:
        self._hosts = itertools.cycle(urlsplit(url).netloc for url in urls)
        self._host = next(self._hosts)
        self._headers = {"Authorization": f"Bearer {token}"}

    def call(self, method: str, path: str, body: Any = None) -> None:
        while True:
            connection = http.client.HTTPConnection(self._host, timeout=TIMEOUT_SECONDS)
            try:
                connection.request(method, path, body and json.dumps(body), self._headers)
                response = connection.getresponse()
                result = json.load(response)
                # A repeated DELETE gets 404.
                if response.status in (200, 404) and not result.get("failed"):
                    return
                problem = result["message"]
            except (OSError, http.client.HTTPException) as error:
                problem = str(error)
            finally:
                connection.close()
            print(f"Retrying {method} {path}: {problem}", file=sys.stderr)
            self._host = next(self._hosts)
            time.sleep(0.5)


class Fleet:
    def __init__(self, cluster: Cluster, size: int) -> None:
        self._cluster = cluster
        self._numbers = itertools.count(1)
        self._names = [self._new_name(site) for site, _ in zip(itertools.cycle(SITES), range(size))]
        self._readings: dict[str, dict[str, float]] = {}
        self._is_paused = False
        self._lock = threading.Lock()
        for start in range(0, size, BATCH_MAX):
            self._report(self._names[start : start + BATCH_MAX])

    def set_paused(self, is_paused: bool) -> dict[str, dict[str, float]]:
        """Waits for the current tick, and returns the last reading of each device."""
        with self._lock:
            self._is_paused = is_paused
            return self._readings.copy()

    def run(self) -> None:
        per_tick = min(BATCH_MAX, math.ceil(len(self._names) * TICK_SECONDS / REPORT_SECONDS))
        for tick in itertools.count(1):
            time.sleep(TICK_SECONDS)
            with self._lock:
                if self._is_paused:
                    continue
                self._report(random.sample(self._names, per_tick))
                if tick % REPLACE_EVERY_TICKS == 0:
                    self._replace(random.randrange(len(self._names)))

    def _new_name(self, site: str) -> str:
        return f"device:{site}:{next(self._numbers)}"

    def _replace(self, index: int) -> None:
        old = self._names[index]
        self._cluster.call("DELETE", f"/channels/{old}")
        del self._readings[old]
        self._names[index] = self._new_name(old.split(":")[1])
        self._report([self._names[index]])

    def _report(self, names: list[str]) -> None:
        messages = []
        for name in names:
            usual = SITES[name.split(":")[1]]
            last = self._readings.get(name, {"celsius": random.gauss(usual, 3), "number": 0})
            celsius = random.gauss(0.8 * last["celsius"] + 0.2 * usual, 1.8)
            reading = self._readings[name] = {"celsius": round(celsius, 1), "number": last["number"] + 1}
            # With the key, a retry stores nothing twice.
            messages.append({"channels": [name], "data": reading, "key": f"reading-{reading['number']}"})
        self._cluster.call("POST", "/messages", {"messages": messages})
