"""Simulated thermometers. Each publishes to a channel of its own, such as `device:oslo:17`."""

import itertools
import math
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from wrs_client import Relay, RelayError

# The usual temperature at each site, in degrees Celsius.
SITES = {"austin": 26, "cairo": 29, "lagos": 27, "lima": 20, "osaka": 21, "oslo": 14, "perth": 24, "quebec": 16}
REPORT_SECONDS = 5
TICK_SECONDS = 0.2
REPLACE_EVERY_TICKS = 15
CONCURRENT_REPORTS = 8
DELETE_ATTEMPTS = 30


class Fleet:
    def __init__(self, relay: Relay, size: int) -> None:
        self._relay = relay
        self._pool = ThreadPoolExecutor(CONCURRENT_REPORTS)
        self._numbers = itertools.count(1)
        self._names = [self._new_name(site) for site, _ in zip(itertools.cycle(SITES), range(size))]
        self._readings: dict[str, dict[str, float]] = {}
        self._is_paused = False
        self._lock = threading.Lock()
        self._report_all(self._names)

    def set_paused(self, is_paused: bool) -> dict[str, dict[str, float]]:
        """Waits for the current tick, and returns the last reading of each device."""
        with self._lock:
            self._is_paused = is_paused
            return self._readings.copy()

    def run(self) -> None:
        per_tick = math.ceil(len(self._names) * TICK_SECONDS / REPORT_SECONDS)
        for tick in itertools.count(1):
            time.sleep(TICK_SECONDS)
            with self._lock:
                if self._is_paused:
                    continue
                self._report_all(random.sample(self._names, per_tick))
                if tick % REPLACE_EVERY_TICKS == 0:
                    self._replace(random.randrange(len(self._names)))

    def _new_name(self, site: str) -> str:
        return f"device:{site}:{next(self._numbers)}"

    def _replace(self, index: int) -> None:
        old = self._names[index]
        self._delete(old)
        del self._readings[old]
        self._names[index] = self._new_name(old.split(":")[1])
        self._report(self._names[index])

    def _delete(self, name: str) -> None:
        """The package does not repeat a DELETE whose outcome is unknown. Here that is safe, because names are not reused."""
        for retries_left in reversed(range(DELETE_ATTEMPTS)):
            try:
                self._relay.delete_channel(name)
                return
            except RelayError:
                if not retries_left:
                    raise
            time.sleep(1)

    def _report_all(self, names: list[str]) -> None:
        list(self._pool.map(self._report, names))

    def _report(self, name: str) -> None:
        usual = SITES[name.split(":")[1]]
        last = self._readings.get(name, {"celsius": random.gauss(usual, 3), "number": 0})
        celsius = random.gauss(0.8 * last["celsius"] + 0.2 * usual, 1.8)
        reading = self._readings[name] = {"celsius": round(celsius, 1), "number": last["number"] + 1}
        # If a node fails, the package retries on the next one, and stores nothing twice.
        self._relay.publish(name, reading)
