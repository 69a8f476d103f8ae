"""Every argument of every call, with every kind of value. The npm package runs the same table."""

import asyncio
import contextlib
import enum
import inspect
import json
import math
import re
import threading
from annotationlib import Format
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from urllib.parse import unquote, unquote_plus
from uuid import UUID
from zoneinfo import ZoneInfo

import httpx
import jwt
import pytest
from mock_network import mock_network
from support import PACKAGE, PATIENCE, both_clients, unique, work
from wrs_client import (
    AsyncRelay,
    AuthorizeRequest,
    Nack,
    Relay,
    RelayError,
    Release,
    outbox_cancel_group,
    outbox_recheck,
    outbox_row,
    segment,
    sign_token,
)
from wrs_client._cancellation import Cancellation
from wrs_client._events import parse_task
from wrs_client._work.threads import call_handler

TABLE = json.loads((PACKAGE.parent / "arguments.json").read_text(encoding="utf-8"))
CALLS = {
    call: {name: kind for name, kind in kinds.items() if f"{call}.{name}" not in TABLE["only"]["node"]}
    for call, kinds in TABLE["calls"].items()
}
OTHERS = {
    "Relay": Relay,
    "Nack": Nack,
    "Release": Release,
    "sign_token": sign_token,
    "grant": AuthorizeRequest("ada", {}, ["room:a", "room:b"]).grant,
    "segment": segment,
    "outbox_row": outbox_row,
    "outbox_cancel_group": outbox_cancel_group,
    "outbox_recheck": outbox_recheck,
}
TIME = datetime(2020, 1, 1, microsecond=123_000, tzinfo=UTC)


class LibraryDuration:
    def __float__(self):
        return 2000.0

    def __str__(self):
        return "2s"


MADE = {
    "NaN": math.nan,
    "large integer": 2**53 + 1,
    "Decimal": Decimal(2),
    "enumeration": enum.Enum("Colour", {"RED": "red"}, type=str).RED,
    "duration": timedelta(seconds=2),
    "duration of a library": LibraryDuration(),
    "time": TIME,
    "time in a zone": TIME.astimezone(ZoneInfo("Asia/Tokyo")),
    "time without a zone": TIME.replace(tzinfo=None),
    "day": date(2020, 1, 1),
    "UUID": UUID("12345678-1234-5678-1234-567812345678"),
    "ZoneInfo": ZoneInfo("Europe/Berlin"),
    "UTC": UTC,
    "fixed offset": timezone(timedelta(hours=1)),
    "exception": ValueError("RangeError: busy"),
    "bytes": b"2s",
    "set": {"room:b"},
}
REQUIRED = dict.fromkeys(["channel", "name", "queue", "feed", "cursor", "group", "user", "id"], "a:a") | {
    "url": "http://wrs.invalid",
    "secret": "secret",
    "data": "text",
    "cron": "@daily",
    "method": "POST",
    "path": "/channels",
    "channels": ["room:a"],
    "handler": print,
    "messages": [{"channel": "a:a", "data": "text"}],
}
# Some options have an effect only beside another.
BESIDE = {
    "publish.tracestate": {"traceparent": "parent"},
    "outbox_row.tracestate": {"traceparent": "parent"},
    "outbox_row.replace": {"group": "a"},
    "Release.pause": {"delay": 60},
    "work.max_tasks_per_process": {"processes": 1},
}


def parameters(call, kind=Relay):
    # The blocking `publish` passes its options on.
    function = OTHERS.get(call) or getattr(AsyncRelay if call == "publish" else kind, call)
    signature = inspect.signature(function, annotation_format=Format.STRING)
    return [each for each in signature.parameters.values() if each.name != "self"]


def test_the_table_has_every_call_and_every_argument():
    methods = {name for name in dir(Relay) if not name.startswith("_")} - {"close"}
    assert set(CALLS) == methods | set(OTHERS)
    for call, kinds in CALLS.items():
        assert set(kinds) == {each.name for each in parameters(call) if each.kind != each.VAR_KEYWORD}, call
        shared = [each for each in parameters(call) if f"{call}.{each.name}" not in TABLE["only"]["python"]]
        assert parameters(call, AsyncRelay) == shared or call == "work"


def test_the_manual_shows_the_signatures():
    def declared(call):
        names = {
            kind: [each.name for each in parameters(call) if each.kind == kind]
            for kind in type(inspect.Parameter.KEYWORD_ONLY)
        }
        keywords = names[inspect.Parameter.KEYWORD_ONLY]
        listed = [*names[inspect.Parameter.POSITIONAL_OR_KEYWORD], *(["*", *keywords] if keywords else [])]
        return f"{call}({', '.join(listed + [f'**{name}' for name in names[inspect.Parameter.VAR_KEYWORD]])})"

    page = (PACKAGE.parents[1] / "docs/packages.md").read_text(encoding="utf-8")
    section = page.partition("\n## Signatures\n")[2].partition("\n## ")[0]
    assert re.findall(r"^\| `(.*)` \| `.*` \|$", section, re.MULTILINE) == list(map(declared, CALLS))


def report_of(create, caplog):
    """Returns the outcome of a handler that raises what `create` returns. If the worker logs a fault, this raises that."""

    def handle(_):
        raise create()

    caplog.clear()
    task = parse_task({"type": "text", "data": "", "cursor": "a-1", "attempt": 1, "time": 0})
    outcome = call_handler(handle, task, Cancellation(), stores_result=False)
    if not caplog.records:
        return outcome._replace(stack=None, error=outcome.error and outcome.error.removeprefix("Nack: "))
    assert (outcome.kind, outcome.delay, outcome.at) == ("nack", None, None)
    record = caplog.records[0]
    raise TypeError(record.exc_info[1] if record.exc_info else record.getMessage())


async def finish(result):
    if inspect.isawaitable(result):
        return await result
    async with result:
        pass


@pytest.fixture
def effect_of(caplog, monkeypatch):
    """Makes a call, and returns its requests or its result as text. A call that raises for its arguments must send nothing."""
    monkeypatch.setattr("wrs_client._work.worker.ROUND_SECONDS", 0.005)
    requests = []

    def refuse(request):
        body = re.sub(r'"key":"~.*?"|"(writer|worker)":".*?"', "", request.content.decode())
        requests.append([request.method, unquote_plus(str(request.url)), request.headers.get("Authorization"), body])
        return httpx.Response(403, json={"message": "No."}, headers={"Content-Type": "application/problem+json"})

    def run(kind, call, arguments):
        if call in ("Nack", "Release"):
            return report_of(lambda: OTHERS[call](**arguments), caplog)
        if call == "sign_token":
            claims = jwt.decode(sign_token(**arguments), options={"verify_signature": False})
            return claims.pop("exp") - claims.pop("iat"), claims | {"sub": str(claims["sub"])}
        if call == "segment":
            return unquote(segment(**arguments).replace("!", "%"))
        if call == "grant" or call.startswith("outbox_"):
            return OTHERS[call](**arguments)
        if call == "Relay":
            result = kind(**arguments).resume("a:a")
        else:
            result = getattr(kind(REQUIRED["url"], "token"), call)(**arguments)
        if kind is AsyncRelay:
            return asyncio.run(finish(result))
        with result:
            pass

    def effect_of(kind, call, **given):
        required = {
            each.name: REQUIRED[each.name]
            for each in parameters(call)
            if each.name in REQUIRED and each.default is each.empty
        }
        requests.clear()
        try:
            effect = run(kind, call, required | given)
        except (TypeError, ValueError) as error:
            assert not requests, f"{call} has raised {error!r} after a request"
            raise
        except RelayError:
            effect = requests
        text = json.dumps(effect).replace(".123000+00:00", ".123Z")
        # The first request asks for as many tasks as processes have started by then.
        return re.sub(r'(limit\\":)\d+', r"\g<1>1", text) if given.get("processes") else text

    with mock_network() as mock:
        mock.route(host="wrs.invalid").mock(side_effect=refuse)
        mock.route(host="127.0.0.1").pass_through()
        yield effect_of


@pytest.mark.parametrize(
    ("client", "call", "name"),
    [
        (client, call, name)
        for call, kinds in CALLS.items()
        for name, kind in kinds.items()
        for client in [Relay, AsyncRelay]
        if kind != "any"
        and (client is Relay or not (call in OTHERS.keys() - {"Relay"} or f"{call}.{name}" in TABLE["only"]["python"]))
    ],
)
def test_an_argument_understands_or_refuses_each_value(effect_of, client, call, name):
    declared, label = CALLS[call][name], f"{call}.{name}"
    kind = declared.removesuffix("?")

    def effect(*value):
        return effect_of(client, call, **BESIDE.get(label, {}), **({name: value[0]} if value else {}))

    plain = effect()
    for case in TABLE["values"]:
        if case.get("only") == "node" or kind not in case.get("for", [kind]):
            continue
        value = MADE[case["make"]] if "make" in case else case["value"]
        if type(value) is str and label in TABLE["checked"]:
            continue
        if value is None and declared.endswith("?"):
            assert effect(None) == plain
        elif type(value) is str and kind in TABLE["textual"]:
            assert (actual := effect(value)) != plain and value in actual
        elif kind in case.get("means", {}):
            assert (actual := effect(value)) == effect(case["means"][kind]), value
            assert (actual == plain) == (label in TABLE["local"]), value
        else:
            named = {"name": "path segment", "channels": "path segment|channels"}.get(kind, rf"\b{name}s?\b")
            with pytest.raises((TypeError, ValueError), match=f"(?i){named}"):
                pytest.fail(f"{value!r} has the effect {effect(value)}")


@pytest.mark.parametrize("name", CALLS["publish"])
def test_a_message_of_a_list_takes_the_same_values_as_publish(effect_of, name):
    def effect(call, **arguments):
        try:
            [[*_, body]] = json.loads(effect_of(Relay, call, **arguments))
        except (TypeError, ValueError) as error:
            return type(error), str(error).removeprefix("messages[0]: ")
        # The key has left a comma behind.
        return json.loads(re.sub(r",(?=[,}])", "", body))

    for case in TABLE["values"]:
        if case.get("only") != "node":
            value = MADE[case["make"]] if "make" in case else case["value"]
            message = {"channel": "a:a", "data": "text", **BESIDE.get(f"publish.{name}", {}), name: value}
            assert effect("publish_many", messages=[message]) == effect("publish", **message), value


@pytest.mark.parametrize("name", [name for name in CALLS["outbox_row"] if name != "channel"])
def test_an_outbox_row_has_the_message_that_publish_sends(effect_of, name):
    def message_of(call, arguments):
        try:
            effect = json.loads(effect_of(Relay, call, **arguments))
        except (TypeError, ValueError) as error:
            return type(error), str(error)
        if call == "outbox_row":
            channel, data, options = effect
            return {"channels": [channel], "data": data, **json.loads(options)}
        return json.loads(re.sub(r",(?=[,}])", "", effect[0][-1]))["messages"][0]

    for case in TABLE["values"]:
        if case.get("only") != "node":
            value = MADE[case["make"]] if "make" in case else case["value"]
            # Only the server refuses these in a publish.
            if isinstance(value, str) and f"outbox_row.{name}" in TABLE["checked"]:
                continue
            if (name, value) == ("delay", -2) or (name in ("delay", "priority") and value is MADE["large integer"]):
                continue
            arguments = BESIDE.get(f"outbox_row.{name}", {}) | {name: value}
            assert message_of("outbox_row", arguments) == message_of("publish", arguments), value


@pytest.mark.parametrize("text", ["a\0b", "a\ud83d"], ids=ascii)
def test_an_outbox_row_has_only_text_that_postgresql_can_store(text):
    with pytest.raises(ValueError, match="PostgreSQL cannot store"):
        outbox_row("a:a", text)
    assert json.loads(outbox_row("a:a", [text])[1].encode()) == [text]
    assert outbox_row("a:a", b"\0\xff") == ("a:a", "AP8=", '{"type":"binary"}')


@pytest.mark.parametrize(("text", "seconds"), TABLE["durations"])
def test_a_text_is_a_duration_only_with_its_units(effect_of, text, seconds):
    with pytest.raises(ValueError, match="^seconds must be") if seconds is None else contextlib.nullcontext():
        effect = effect_of(Relay, "pause", seconds=text)
    assert seconds is None or f'"{round(seconds * 1000)}ms' in effect


def test_a_duration_that_is_sent_must_be_finite(effect_of):
    for call, name in ("pause", "seconds"), ("sign_token", "ttl"):
        with pytest.raises(ValueError, match=f"{name} must be finite"):
            effect_of(Relay, call, **{name: math.inf})


@both_clients
def test_the_durations_that_stay_in_the_client_take_effect(wrs, kind):
    queue, stop = unique("once"), threading.Event()
    cursor = wrs.relay.publish(queue, "task").cursor
    with pytest.raises(TimeoutError, match="after 0.05 seconds"):
        wrs.relay.result(queue, cursor, "50ms")

    def handle(task):
        stop.set()
        return task.cancelled.wait(PATIENCE) if kind is Relay else asyncio.sleep(PATIENCE)

    work(kind, wrs, queue, handle, time_limit=timedelta(milliseconds=50), stop_timeout="1h", stop=stop)
    assert "0.05" in wrs.relay.task(queue, cursor).error


def test_the_settings_of_a_feed_take_a_timedelta(effect_of):
    effect = effect_of(Relay, "create_feed", timeout=timedelta(hours=1), history={"ttl": timedelta(seconds=2)})
    assert ("3600000ms" in effect, "2000ms" in effect) == (True, True)


def test_an_integer_stays_a_number_in_a_token():
    assert jwt.decode(sign_token("s" * 32, 1), options={"verify_signature": False})["sub"] == 1


@pytest.mark.parametrize("error", [404, b"gone", {"error": "gone"}, KeyError("gone")], ids=repr)
def test_any_value_can_describe_a_failure(error, caplog):
    outcome = report_of(lambda: Nack(error, dead=True), caplog)
    assert outcome.dead and outcome.error == str(error)
