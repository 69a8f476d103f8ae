"""Tests the application against a real wrs that has its namespaces."""

import pathlib
import time
from collections.abc import Callable, Iterator
from typing import Any

import generator
import pytest
from app import FAILURES, PROMPTS, create_app
from fastapi.testclient import TestClient
from wrs_client import Relay, RelayError
from wrs_client.testing import Server


@pytest.fixture
def server() -> Iterator[Server]:
    with Server(config=pathlib.Path(__file__).with_name("wrs.toml")) as server:
        yield server


@pytest.fixture
def browser(server: Server, monkeypatch: pytest.MonkeyPatch) -> Iterator[TestClient]:
    monkeypatch.setattr(generator, "TOKEN_SECONDS", 0.001)
    with TestClient(create_app(server.url, server.api_token, server.jwt_secret)) as client:
        yield client


def ask(browser: TestClient, prompt: str) -> Any:
    return browser.post("/answers", json={"prompt": prompt}).json()


def read(browser: TestClient, channel: str) -> list[Any]:
    """Waits for the end of an answer, with the token of the page."""
    with Relay(**browser.post("/token").json()) as relay:
        return [event.json() for event in relay.follow(channel, since="all") if event.kind == "message"]


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


@pytest.mark.parametrize(("prompt", "attempt"), [("Why?", 1), ("flaky", 2)])
def test_an_answer_arrives_whole(browser: TestClient, prompt: str, attempt: int) -> None:
    messages = read(browser, ask(browser, prompt)["channel"])
    assert "".join(message.get("text", "") for message in messages if message["attempt"] == attempt) == "".join(generator.words(prompt))
    assert (messages[-1]["attempt"], messages[-1]["end"]) == (attempt, "done")


def test_an_answer_fails_after_its_last_attempt(browser: TestClient) -> None:
    end = read(browser, ask(browser, "broken")["channel"])[-1]
    assert (end["attempt"], end["end"], end["error"]) == (3, "failed", "The model is not available.")


def test_an_answer_fails_if_its_last_attempt_could_not_end_it(server: Server) -> None:
    server.relay.publish(PROMPTS, {"channel": "answer:ada:1", "prompt": "Why?"})
    [task] = server.relay.request("POST", f"/channels/{PROMPTS}/leases", {"wait": "30s"})["data"]
    server.relay.request("POST", f"/channels/{PROMPTS}/leases/{task['lease']}/nack", {"dead": True})
    with TestClient(create_app(server.url, server.api_token, server.jwt_secret)):
        assert next(server.relay.follow("answer:ada:1", since="all")).json() == {"end": "failed", "error": "The answer was interrupted."}


@pytest.mark.usefixtures("browser")
def test_an_outdated_report_changes_nothing(server: Server) -> None:
    retried, discarded = (server.relay.publish(PROMPTS, {"channel": "answer:ada:1"}, delay=3600).cursor for _ in range(2))
    server.relay.cancel(PROMPTS, str(discarded))
    for cursor in (retried, discarded):
        server.relay.publish(FAILURES, {"cursor": cursor})

    def is_empty() -> bool:
        counts = server.relay.request("GET", f"/channels/{FAILURES}")["data"]
        return all(counts[state] == 0 for state in ("ready", "delayed", "leased", "dead"))

    wait_until(is_empty)
    assert not server.relay.history("answer:ada:1").is_closed


def test_a_refused_worker_is_logged_and_starts_again(server: Server, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    monkeypatch.setattr("app.RESTART_SECONDS", 0.01)
    with TestClient(create_app(server.url, "outdated-token", server.jwt_secret)):
        wait_until(lambda: caplog.text.count(f"The worker of {PROMPTS} was refused") >= 2)


def test_a_stopped_answer_makes_room_for_the_next(browser: TestClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(generator, "TOKEN_SECONDS", 0.5)
    stopped = ask(browser, "Why?")
    browser.post(f"/answers/{stopped['id']}/stop")
    assert not any("end" in message for message in read(browser, stopped["channel"]))
    monkeypatch.setattr(generator, "TOKEN_SECONDS", 0.001)
    assert read(browser, ask(browser, "Why not?")["channel"])[-1]["end"] == "done"


def test_another_user_cannot_read_an_answer(browser: TestClient) -> None:
    channel = ask(browser, "Why?")["channel"]
    browser.cookies.clear()
    with pytest.raises(RelayError) as refused:
        read(browser, channel)
    assert refused.value.code == "may-not-receive"
