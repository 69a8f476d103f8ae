"""Which messages may run a function. tests/interop/test_django.py has the cases that need a server with schedules."""

import pytest
from django.core import signing
from django.tasks import default_task_backend
from django.test import override_settings
from site_tasks import echo
from support import tasks
from wrs_client import Nack, Relay, RelayError
from wrs_client.django.testing import run_tasks

RUN = {"due": 1798768800000}


@pytest.mark.parametrize(
    ("queue", "change", "options", "reason"),
    [
        ("default", lambda text: text.replace("site_tasks.echo", "site_tasks.fail"), {}, "not signed"),
        ("default", lambda text: text.replace("[7]", "[8]"), {}, "not signed"),
        ("ocr", lambda text: text.replace('"default"', '"ocr"'), {}, "not signed"),
        ("ocr", lambda text: text, {}, "signed for the queue default"),
        ("default", lambda text: text.rpartition(":")[0], {}, "not signed"),
        ("default", lambda text: signing.Signer().sign(text.rpartition(":")[0]), {}, "not signed"),
        ("default", lambda text: f"{text}é", {}, "not signed"),
        ("default", lambda _: b"\xff", {}, "not signed"),
        ("default", lambda _: RUN, {"name": "nightly"}, "not signed"),
        ("default", lambda _: RUN, {"name": "weekly", "group": "schedule:weekly"}, "not in the option SCHEDULES"),
        ("default", lambda _: RUN, {"name": "nightly", "group": "schedule:nightly"}, "wrs has no schedule"),
        ("default", lambda _: [], {"name": "nightly", "group": "schedule:nightly"}, "no due time"),
    ],
)
def test_any_other_message_is_a_dead_letter_and_imports_nothing(
    server, monkeypatch, caplog, queue, change, options, reason
):
    cursor = echo.enqueue(7).id.split(":")[1]
    server.relay.publish(f"jobs:{queue}", change(server.relay.task("jobs:default", cursor).data), **options)
    server.relay.cancel("jobs:default", cursor)
    imported = []
    monkeypatch.setattr("wrs_client.django._invocation.import_string", imported.append)
    with pytest.raises(Nack, match=reason):
        run_tasks()
    assert (tasks(server, f"jobs:{queue}"), imported, reason in caplog.text) == ([("dead", 1)], [], True)


def test_a_stored_schedule_starts_its_task_only_in_its_queue_and_reserves_its_name(server):
    default_task_backend.relay.schedule("nightly", "jobs:default", "@yearly")
    options = {"name": "nightly", "group": "schedule:nightly"}
    cursor = server.relay.publish("jobs:default", RUN, **options).cursor
    assert (run_tasks(), server.relay.result("jobs:default", cursor, 0)["due"]) == (1, RUN["due"] / 1000)
    server.relay.publish("jobs:ocr", RUN, **options)
    with pytest.raises(Nack, match="wrs has no schedule"):
        run_tasks()
    # The worker trusts the run only because no other sender can add it.
    token = server.relay.request("POST", "/channels/jobs:default/tokens", {"may": ["send"]})["token"]
    with Relay(server.url, token) as sender, pytest.raises(RelayError) as refused:
        sender.publish("jobs:default", RUN, **options)
    assert refused.value.status == 403


def test_an_earlier_key_is_accepted_only_as_a_fallback(server):
    result = echo.enqueue()
    with override_settings(SECRET_KEY="the second key"):
        with pytest.raises(Nack, match="not signed"):
            run_tasks()
        server.relay.request("POST", "/channels/jobs:default/dead/all/retry")
        with override_settings(SECRET_KEY_FALLBACKS=["the first key"]):
            assert (run_tasks(), echo.get_result(result.id).status) == (1, "SUCCESSFUL")


def test_a_field_of_a_later_version_is_ignored(server):
    signer = signing.Signer(salt="wrs_client.django")
    _, cursor, nonce = echo.enqueue(7).id.split(":")
    text = signer.unsign(server.relay.task("jobs:default", cursor).data)
    later = server.relay.publish("jobs:default", signer.sign(text.replace("{", '{"colour":"red",', 1))).cursor
    run_tasks()
    assert echo.get_result(f"default:{later}:{nonce}").return_value == [[7], {}]


def test_a_stored_task_runs_on_every_version(server):
    stored = (
        '{"path":"site_tasks.echo","args":[7],"kwargs":{},"queue":"default","enqueued_at":1798768800000,"run_after":null,"nonce":"n"}'
        ":OxzMLcl5s-xhWUwXzzucKJJm745dpN7AjcYdBf7RvgI"
    )
    cursor = server.relay.publish("jobs:default", stored).cursor
    run_tasks()
    assert echo.get_result(f"default:{cursor}:n").return_value == [[7], {}]
