"""Tasks whose previous lease was lost, from a mocked server. tests/interop/test_misbehaving_handlers.py crashes real workers."""

import json
import threading

import httpx
import pytest
import respx
from mock_network import mock_network
from support import PATIENCE, until, working
from wrs_client import Relay

URL = "http://127.0.0.1:1"


class Queues:
    """Leases each of `pages` once, and records the requests and the starts of handlers."""

    def __init__(self):
        self.relay = Relay(URL)
        self.pages = {}
        self.steps = []
        self.polls = []
        self.finish = threading.Event()

    def respond(self, request):
        _, _, queue, _, *rest = request.url.path.split("/")
        body = json.loads(request.content)
        if rest:
            self.steps.append((rest[1], rest[0], "delay" in body))
            return httpx.Response(200, json={"message": "Success: done."})
        self.polls.append(body)
        page = self.pages.pop(queue, []) if body["limit"] else []
        if not page and "wait" in body:
            self.finish.wait(0.05)
        return httpx.Response(200, json={"data": page, "acks": [{"type": "ok"} for _ in body.get("acks", ())]})

    def handle(self, task):
        self.steps.append(("start", task.cursor))
        self.finish.wait(PATIENCE)


def task(name, attempt, **more):
    return {"lease": name, "cursor": name, "attempt": attempt, "type": "text", "data": "", **more}


@pytest.fixture
def queues(monkeypatch):
    monkeypatch.setattr("wrs_client._work.worker.EXTENSION_SECONDS", PATIENCE)
    queues = Queues()
    with mock_network():
        respx.route().mock(side_effect=queues.respond)
        yield queues


def test_one_crash_and_ordinary_failures_do_not_serialize_the_work(queues):
    queues.pages["a"] = [
        task("1", 2, leaseLost=True),
        task("2", 2, leaseLost=True),
        task("3", 5),
        task("4", 5),
        task("5", 3, leaseLost=True),
    ]
    with working(Relay, queues, "a", queues.handle, concurrency=5, lease=3600):
        until(lambda: sorted(queues.steps), [("start", name) for name in "12345"])
        queues.finish.set()


def test_a_process_runs_one_suspect_and_first_releases_the_others(queues, monkeypatch):
    monkeypatch.setattr("wrs_client._work.suspects.QUIET_SECONDS", 0)
    queues.pages["a"] = [task(name, 3, leaseLost=True) for name in "123"]
    with working(Relay, queues, "a", queues.handle, concurrency=3, lease=3600):
        until(lambda: queues.steps[2:], [("start", "1")])
        assert sorted(queues.steps[:2]) == [("release", "2", True), ("release", "3", True)]
        queues.pages["b"] = [task("4", 4, leaseLost=True), task("5", 1)]
        with working(Relay, queues, "b", queues.handle, concurrency=2, lease=3600):
            until(lambda: sorted(queues.steps[3:]), [("release", "4", True), ("start", "5")])
            assert not any("wait" in poll for poll in queues.polls[1:])
            queues.finish.set()
            until(lambda: "wait" in queues.polls[-1], True)
            queues.pages["b"] = [task("4", 4, leaseLost=True)]
            until(lambda: queues.steps[-1], ("start", "4"))


def test_nothing_is_leased_while_a_suspect_starts(queues):
    queues.pages["a"] = [task("1", 3, leaseLost=True)]
    seen = []

    def handle(_task):
        queues.finish.wait(0.3)
        seen.append(len(queues.polls))

    with working(Relay, queues, "a", handle, concurrency=2, lease=3600):
        until(lambda: seen, [1])
