"""Sends one table of publishes through a single POST, a batch and `/connect`, which must agree on each outcome.

With WRS_TEST_OUTCOMES=FILE, it also writes every outcome to that file, so that two builds can be compared with `diff`.
"""

import base64
import contextlib
import datetime
import itertools
import json
import os
import pathlib
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

import jwt
import pytest
import requests
from durable_node import API_TOKEN, DurableNode
from processes import PATIENCE
from websockets.sync.client import connect

type Json = dict[str, Any]

SECRET = "a secret of at least thirty-two bytes"
TRACE = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
TOMORROW = (datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=1)).isoformat(timespec="seconds")
MESSAGE_BYTES_MAX = 100_000
OK = "200"
MALFORMED, NEEDS_QUEUE, FORBIDDEN = "400 malformed", "409 needs-queue", "403 forbidden"
TOO_LARGE, QUEUE_FULL, GROUP_FULL = "413 too-large", "503 queue-full", "429 group-full"
OTHER_USER, PIPELINE_FAILED = "403 other-user", "424 pipeline-failed"
# Over HTTP, an error has no code if its status says enough. On `/connect` it has one of these.
DEFAULT_CODES = {400: "malformed", 401: "token-invalid", 403: "forbidden", 404: "no-channel", 413: "too-large"}


def namespace(name: str, pattern: str, **settings: object) -> Json:
    allow = [{"channels": f"{name}:*", "may": ["send"]}]
    return {name: {"pattern": pattern, "allow": allow, "maxMessageRate": 100_000} | settings}


NAMESPACES = (
    namespace("live", "pub-sub")
    | namespace("room", "pub-sub", history=True, closable=True)
    | namespace("log", "pub-sub", history=True, durable=True)
    | namespace("jobs", "work-queue")
    | namespace("push", "push-pull")
    | namespace("rpc", "req-repl")
    | namespace("echo", "echo")
    | namespace("small", "pub-sub", history=True, maxMessageSize=10)
    | namespace("slow", "pub-sub", history=True, maxMessageRate=1)
    | {"private": {"pattern": "pub-sub", "history": True}, "feed": {"allow": [{"channels": "feed:*", "may": ["send"]}]}}
)


@dataclass(frozen=True)
class Credential:
    """`bearer` belongs to the request or the connection. `token` is a channel token, which JSON has in each message."""

    bearer: str | None = None
    token: str | None = None

    @property
    def headers(self) -> dict[str, str]:
        return {"Authorization": f"Bearer {self.bearer}"} if self.bearer else {}

    def add_to(self, message: Json) -> Json:
        return message | ({"token": self.token} if self.token else {})


@dataclass(frozen=True)
class Outcome:
    status: int
    code: str | None
    receipt: Json

    def __str__(self) -> str:
        return OK if self.status == 200 else f"{self.status} {self.code or DEFAULT_CODES.get(self.status)}"


@dataclass
class Relay:
    """The server, and the outcomes so far."""

    node: DurableNode
    http: requests.Session
    lines: list[str] = field(default_factory=list)
    numbers: Iterator[int] = field(default_factory=itertools.count)

    def manage(self, method: str, path: str, body: Json | None = None) -> Json:
        response = self.http.request(method, self.node.url + path, json=body, headers=Credential(API_TOKEN).headers, timeout=PATIENCE)
        assert response.ok, response.text
        return dict(response.json())

    def create(self, prefix: str, settings: Json | None = None) -> tuple[str, str]:
        """Returns the name and the token of a new channel."""
        name = f"{prefix}:n{next(self.numbers)}"
        return name, self.manage("PUT", f"/channels/{name}", settings or {})["token"]

    def record(self, case: str, entrance: str, outcomes: list[Outcome]) -> None:
        self.lines.append(f"{case} | {entrance} | {', '.join(f'{each.status} {each.code}' for each in outcomes)}\n")


@pytest.fixture(scope="module")
def relay(binary: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Relay]:
    settings = {
        "WRS_JWT_SECRET": SECRET,
        "WRS_MAX_MESSAGE_SIZE": str(MESSAGE_BYTES_MAX),
        "WRS_SCHEDULES": json.dumps({"tick": {"queue": "jobs:scheduled", "cron": "0 0 1 1 *"}}),
    }
    with contextlib.ExitStack() as stack:
        node = DurableNode(stack, binary, tmp_path_factory.mktemp("publish"), NAMESPACES, **settings)
        relay = Relay(node, stack.enter_context(requests.Session()))
        yield relay
    if path := os.environ.get("WRS_TEST_OUTCOMES"):
        pathlib.Path(path).write_text("".join(relay.lines))


# The entrances. A message has the fields of a batch's entry.


def post(relay: Relay, channel: str, credential: Credential, messages: list[Json]) -> list[Outcome]:
    header_names = {"name": "WRS-Name", "user": "WRS-User", "key": "Idempotency-Key", "traceparent": "traceparent"}
    outcomes = []
    for message in messages:
        query = credential.add_to(message)
        headers = credential.headers | {header: query.pop(name) for name, header in header_names.items() if name in query}
        body = query.pop("data").encode()
        if query.pop("type", None) == "binary":
            body, headers["Content-Type"] = base64.b64decode(body), "application/octet-stream"
        url = f"{relay.node.url}/channels/{channel}/messages"
        response = relay.http.post(url, params=query | {"keys": "strict"}, headers=headers, data=body, timeout=PATIENCE)
        # An echo channel responds with the message.
        content = response.json() if "json" in response.headers["Content-Type"] else {}
        outcomes.append(Outcome(response.status_code, content.get("code"), content.get("data", {})))
    return outcomes


def batch(relay: Relay, channel: str, credential: Credential, messages: list[Json]) -> list[Outcome]:
    body = {"messages": [credential.add_to(message) | {"channels": [channel]} for message in messages]}
    response = relay.http.post(f"{relay.node.url}/messages?keys=strict", headers=credential.headers, json=body, timeout=PATIENCE)
    if not response.ok:
        return [Outcome(response.status_code, response.json().get("code"), {})] * len(messages)
    return [Outcome(result["status"], result.get("code"), result) for result in response.json()["data"]]


def multiplex(relay: Relay, channel: str, credential: Credential, messages: list[Json]) -> list[Outcome]:
    url = f"{relay.node.url.replace('http', 'ws', 1)}/connect?keys=strict"
    outcomes: dict[int, Outcome] = {}
    with connect(url, additional_headers=credential.headers, proxy=None) as socket:
        # An invalid JWT gets an error in the place of `hello`.
        if (event := json.loads(socket.recv(PATIENCE)))["event"] == "error":
            return [Outcome(event["status"], event["code"], {})] * len(messages)
        for number, message in enumerate(messages):
            socket.send(json.dumps(credential.add_to(message) | {"op": "publish", "id": number, "channel": channel}))
        while len(outcomes) < len(messages):
            event = json.loads(socket.recv(PATIENCE))
            if "id" in event:
                outcomes[event["id"]] = Outcome(event.get("status", 200), event.get("code"), event)
    return [outcomes[number] for number in range(len(messages))]


def pipeline(relay: Relay, channel: str, credential: Credential, messages: list[Json]) -> list[Outcome]:
    return multiplex(relay, channel, credential, [message | {"pipeline": 1} for message in messages])


ENTRANCES: dict[str, Callable[[Relay, str, Credential, list[Json]], list[Outcome]]] = {"post": post, "batch": batch, "connect": multiplex}


def user(name: str, lifetime: int = 3600, secret: str = SECRET) -> Credential:
    now = int(time.time())
    return Credential(jwt.encode({"sub": name, "iat": now - 7200, "exp": now + lifetime}, jwt.Key.load(secret, "HS256")))


def scoped(relay: Relay, channel: str, right: str) -> Credential:
    return Credential(token=relay.manage("POST", f"/channels/{channel}/tokens", {"may": [right]})["token"])


def stored(relay: Relay, channel: str, outcome: Outcome) -> Json:
    """What a publish has left in its queue or history, and what its receipt repeats."""
    cursor = outcome.receipt.get("cursor")
    message: Json = {}
    if cursor and channel.startswith("jobs:"):
        message = relay.manage("GET", f"/channels/{channel}/tasks/{cursor}")["data"]
    elif cursor:
        [message] = relay.manage("GET", f"/channels/{channel}/messages?since=-1")["data"]
        assert message["cursor"] == cursor
    repeated = {f"receipt's {name}": outcome.receipt.get(name) for name in ["group", "at"]}
    return repeated | {name: message.get(name) for name in ["data", "type", "name", "user", "group", "traceparent"]}


def assert_agreement(relay: Relay, case: str, channel: str, credential: Credential, options: Json, expected: str) -> None:
    """Publishes one message through each entrance that has its options. UNIQUE in the channel or the key stands for a new number."""
    statuses, wanted, effects = {}, {}, []
    for entrance, send in ENTRANCES.items():
        if entrance == "connect" and options.keys() & {"user", "traceparent"}:
            continue
        message = {"data": "x"} | options
        # The publisher of a numbered key has 22 characters.
        number = f"{next(relay.numbers):022}"
        if "key" in message:
            message["key"] = message["key"].replace("UNIQUE", number)
        name = channel.replace("UNIQUE", number)
        [outcome] = send(relay, name, credential, [message])
        relay.record(case, entrance, [outcome])
        statuses[entrance], wanted[entrance] = str(outcome), expected
        effects.append(stored(relay, name, outcome))
    # Permitted by docs/api.md#warnings: to a single POST, a task's option on another channel is a parameter in the wrong place.
    if expected == NEEDS_QUEUE:
        wanted["post"] = MALFORMED
    assert statuses == wanted, case
    assert effects == [effects[0]] * len(effects), case


@dataclass(frozen=True)
class Row:
    """The options of a message, and their outcomes."""

    options: Json
    # With the API token, on a work queue and on any other channel.
    queue: str = OK
    other: str = OK
    # On a work queue, if it differs from that of the API token: with the queue's own token, a scoped token, and the JWT of "ada".
    own_token: str | None = None
    scoped_token: str | None = None
    user: str | None = None


def invalid(**options: object) -> Row:
    return Row(options, MALFORMED, MALFORMED)


ROWS = {
    "plain": Row({}),
    "empty": Row({"data": ""}),
    "binary": Row({"data": "AP8=", "type": "binary"}),
    "almost too large": Row({"data": "x" * (MESSAGE_BYTES_MAX - 1)}),
    "too large": Row({"data": "x" * (MESSAGE_BYTES_MAX + 1)}, TOO_LARGE, TOO_LARGE),
    "name": Row({"name": "ship"}),
    "name with a space": invalid(name="a b"),
    "reserved name": invalid(name="wrs.gap"),
    "user": Row({"user": "bob"}, own_token=OTHER_USER, scoped_token=OTHER_USER, user=OTHER_USER),
    "long user": invalid(user="u" * 1000),
    "key": Row({"key": "UNIQUE"}),
    "numbered key": Row({"key": "~UNIQUE.1.1"}),
    "long key": invalid(key="k" * 129),
    "resent": Row({"key": "UNIQUE", "resent": 5}),
    "resent without a key": invalid(resent=5),
    "resent as a word": invalid(key="UNIQUE", resent="soon"),
    "resent too late": Row({"key": "UNIQUE", "resent": 86_400_000}, "409 outcome-unknown", "409 outcome-unknown"),
    "trace": Row({"traceparent": TRACE}),
    "invalid trace": Row({"traceparent": "none"}),
    "delay": Row({"delay": "1h"}, other=NEEDS_QUEUE, user=FORBIDDEN),
    "delay of 0": Row({"delay": 0}),
    "delay without a unit": invalid(delay=600),
    "long delay": invalid(delay="367d"),
    "at": Row({"at": TOMORROW}, other=NEEDS_QUEUE, user=FORBIDDEN),
    "past at": Row({"at": "2020-01-01T00:00:00Z"}, other=NEEDS_QUEUE, user=FORBIDDEN),
    "distant at": Row({"at": "2999-01-01T00:00:00Z"}, MALFORMED, NEEDS_QUEUE, user=FORBIDDEN),
    "at without an offset": invalid(at="2030-01-01T00:00:00"),
    "delay and at": invalid(delay="1h", at=TOMORROW),
    "own group": Row({"group": "ada"}, other=NEEDS_QUEUE),
    "other group": Row({"group": "bob"}, other=NEEDS_QUEUE, user=FORBIDDEN),
    "numeric group": Row({"group": 42}, other=NEEDS_QUEUE, user=FORBIDDEN),
    "group with a space": Row({"group": "a b"}, MALFORMED, NEEDS_QUEUE),
    "long group": Row({"group": "g" * 1000}, MALFORMED, NEEDS_QUEUE),
    "replace": Row({"group": "ada", "replace": True}, other=NEEDS_QUEUE, scoped_token=FORBIDDEN, user=FORBIDDEN),
    "no replace": Row({"replace": False}),
    "replace without a group": invalid(replace=True),
    "replace as a word": invalid(group="ada", replace="maybe"),
    "priority": Row({"priority": -5}, other=NEEDS_QUEUE, user=FORBIDDEN),
    "priority of 0": Row({"priority": 0}),
    "priority too high": invalid(priority=101),
    "priority in an ordered group": Row({"priority": 1, "group": "ada"}, MALFORMED, NEEDS_QUEUE, user=FORBIDDEN),
    "all options": Row(
        {"name": "ship", "key": "UNIQUE", "at": TOMORROW, "group": "ada", "replace": True},
        other=NEEDS_QUEUE,
        scoped_token=FORBIDDEN,
        user=FORBIDDEN,
    ),
}


@pytest.mark.parametrize("prefix", ["live", "room", "log", "jobs", "echo"])
@pytest.mark.parametrize("exists", [True, False], ids=["existing", "absent"])
def test_every_option_on_every_kind_of_channel(relay: Relay, prefix: str, exists: bool) -> None:
    channel = relay.create(prefix)[0] if exists else f"{prefix}:UNIQUE"
    for name, row in ROWS.items():
        expected = row.queue if prefix == "jobs" else row.other
        if name == "replace without a group" and (prefix, exists) == ("live", False):
            expected = NEEDS_QUEUE
        if name == "resent too late" and (prefix == "echo" or (prefix, exists) == ("live", False)):
            # The message reaches nobody else, so its key is not looked up.
            expected = OK
        case = f"{name}, on {'an existing' if exists else 'an absent'} {prefix}"
        assert_agreement(relay, case, channel, Credential(API_TOKEN), row.options, expected)


@pytest.mark.parametrize("kind", ["own_token", "scoped_token", "user"])
def test_every_option_with_every_credential(relay: Relay, kind: str) -> None:
    queue, token = relay.create("jobs")
    credential = {"own_token": Credential(token=token), "scoped_token": scoped(relay, queue, "send"), "user": user("ada")}[kind]
    for name, row in ROWS.items():
        assert_agreement(relay, f"{name}, with {kind}", queue, credential, row.options, getattr(row, kind) or row.queue)


def test_credentials(relay: Relay) -> None:
    (private, token), (queue, _), scheduled = relay.create("private"), relay.create("jobs"), "jobs:scheduled"
    private_id = relay.manage("GET", f"/channels/{private}")["data"]["id"]
    ada, api, nobody = user("ada"), Credential(API_TOKEN), Credential()
    relay.manage("POST", f"/channels/{scheduled}/messages")
    table: dict[str, tuple[str, Credential, Json, str]] = {
        "own token": (private, Credential(token=token), {}, OK),
        "own token by id": (private_id, Credential(token=token), {}, OK),
        "token to send": (private, scoped(relay, private, "send"), {}, OK),
        "token to receive": (private, scoped(relay, private, "receive"), {}, "403 may-not-send"),
        "wrong token": (private, Credential(token="0123456789ABCDEF"), {}, "401 token-invalid"),
        "token of another channel": (queue, Credential(token=token), {}, "401 token-invalid"),
        "no token": (private, nobody, {}, "401 token-missing"),
        "no token on an absent channel": ("private:absent", nobody, {}, "401 token-missing"),
        "user without the right": (private, ada, {}, "403 may-not-send"),
        "user without the right on an absent channel": ("private:absent", ada, {}, "403 may-not-send"),
        "user on an absent channel": ("live:absent", ada, {"name": "ship"}, OK),
        "other user on an absent channel": ("live:absent", ada, {"user": "bob"}, OTHER_USER),
        "expired JWT": (queue, user("ada", lifetime=-3600), {}, "401 token-expired"),
        "JWT of another issuer": (queue, user("ada", secret=SECRET[::-1]), {}, "401 token-invalid"),
        "name of a schedule": (scheduled, api, {"name": "tick"}, OK),
        "name of a schedule from a user": (scheduled, ada, {"name": "tick"}, FORBIDDEN),
        "group of a schedule": (scheduled, api, {"group": "schedule:tick"}, OK),
        "group of a schedule with a scoped token": (scheduled, scoped(relay, scheduled, "send"), {"group": "schedule:tick"}, FORBIDDEN),
    }
    for case, (channel, credential, options, expected) in table.items():
        assert_agreement(relay, case, channel, credential, options, expected)


def test_channels_that_refuse_messages(relay: Relay) -> None:
    (closed, _), (small, _) = relay.create("room"), relay.create("small")
    relay.manage("POST", f"/channels/{closed}/close")
    feed, _ = relay.create("feed", {"pattern": "pub-sub", "history": True, "feed": {"channels": ["nothing:*"]}})
    reply = json.dumps({"type": "reply"})
    table: dict[str, tuple[str, Json, str]] = {
        "closed stream": (closed, {}, "409 closed"),
        "feed": (feed, {}, "409 feed"),
        "size of the namespace": (small, {"data": "x" * 11}, TOO_LARGE),
        "size of the namespace on an absent channel": ("small:UNIQUE", {"data": "x" * 11}, TOO_LARGE),
        "size of the queue": (relay.create("jobs", {"queue": {"bytes": 1000}})[0], {"data": "x" * 2000}, "413 task-too-large"),
        "no worker": (relay.create("push")[0], {}, "503 no-recipient"),
        "no envelope": (relay.create("rpc")[0], {}, MALFORMED),
        "reply without an origin": (relay.create("rpc")[0], {"data": reply}, MALFORMED),
        "unknown id": ("0123ABCD", {}, "404 no-channel"),
        "unknown namespace": ("unknown:a", {}, "404 no-channel"),
        "namespace without a pattern": ("feed:absent", {}, "404 no-channel"),
        "invalid name": ("room:a!b", {}, "400 bad-name"),
    }
    for case, (channel, options, expected) in table.items():
        assert_agreement(relay, case, channel, Credential(API_TOKEN), options, expected)


@dataclass(frozen=True)
class Sequence:
    """Messages that a client sends without waiting, except with single POSTs. They may be joined, refused together and repeated."""

    prefix: str
    settings: Json
    messages: list[Json]
    outcomes: list[str]
    # The messages that the channel has afterwards, by their positions.
    kept: list[int]
    # The two for the entrances that stop at a temporary failure: a batch in that group, and a pipeline altogether.
    exceptions: dict[str, tuple[list[str], list[int]]] = field(default_factory=dict)


LARGE = "x" * 900
SEQUENCES = {
    "full queue": Sequence(
        "jobs",
        {"queue": {"size": 3}},
        [{"group": "a"}] * 5,
        [OK, OK, OK, QUEUE_FULL, QUEUE_FULL],
        [0, 1, 2],
        {"pipeline": ([OK, OK, OK, QUEUE_FULL, PIPELINE_FAILED], [0, 1, 2])},
    ),
    "full group": Sequence(
        "jobs",
        {"queue": {"groupSize": 2}},
        [{"group": group} for group in "aaabab"],
        [OK, OK, GROUP_FULL, OK, GROUP_FULL, OK],
        [0, 1, 3, 5],
        {"pipeline": ([OK, OK, GROUP_FULL] + [PIPELINE_FAILED] * 3, [0, 1])},
    ),
    "small task after one that does not fit": Sequence(
        "jobs",
        {"queue": {"bytes": 1000}},
        [{"group": "a", "data": LARGE}, {"group": "a", "data": LARGE}, {"group": "b"}, {"group": "a"}],
        [OK, QUEUE_FULL, OK, OK],
        [0, 2, 3],
        {"batch": ([OK, QUEUE_FULL, OK, QUEUE_FULL], [0, 2]), "pipeline": ([OK, QUEUE_FULL] + [PIPELINE_FAILED] * 2, [0])},
    ),
    "permanent failures in a group": Sequence(
        "jobs",
        {"queue": {"bytes": 1000}},
        [{"group": "a"}, {"group": "a", "data": LARGE * 2}, {"group": "a"}, {"group": "a b"}, {"group": "a"}],
        [OK, "413 task-too-large", OK, MALFORMED, OK],
        [0, 2, 4],
    ),
    "replacements in a full queue": Sequence("jobs", {"queue": {"size": 1}}, [{"group": "a", "replace": True}] * 4, [OK] * 4, [3]),
    "mixed options": Sequence(
        "jobs", {}, [{"group": "a"}, {"group": "a", "delay": "1h"}, {"name": "ship"}, {"group": "b", "at": TOMORROW}], [OK] * 4, [0, 1, 2, 3]
    ),
    "known key among tasks": Sequence("jobs", {}, [{"group": "a", "key": key} for key in "abcad"], [OK] * 5, [0, 1, 2, 4]),
    "known key in memory": Sequence("room", {}, [{"key": key} for key in "abcad"], [OK] * 5, [0, 1, 2, 4]),
    "known key on disk": Sequence("log", {}, [{"key": key} for key in "abcad"], [OK] * 5, [0, 1, 2, 4]),
    "one message too large": Sequence("small", {}, [{}, {}, {"data": "x" * 11}, {}], [OK, OK, TOO_LARGE, OK], [0, 1, 3]),
}


def positions(relay: Relay, channel: str) -> list[int]:
    """The positions of the messages that a channel has, in the order of their cursors."""
    paths = [f"tasks?state={state}" for state in ["ready", "delayed", "blocked"]] if channel.startswith("jobs:") else ["messages?since=all"]
    messages = [message for path in paths for message in relay.manage("GET", f"/channels/{channel}/{path}")["data"]]
    return [int(message["data"][0]) for message in sorted(messages, key=lambda message: int(message["cursor"].rpartition("-")[2]))]


@pytest.mark.parametrize("case", SEQUENCES)
def test_sequences(relay: Relay, case: str) -> None:
    sequence = SEQUENCES[case]
    messages = [message | {"data": f"{position}{message.get('data', '')}"} for position, message in enumerate(sequence.messages)]
    for entrance, send in (ENTRANCES | {"pipeline": pipeline}).items():
        channel, _ = relay.create(sequence.prefix, sequence.settings)
        outcomes = send(relay, channel, Credential(API_TOKEN), messages)
        relay.record(case, entrance, outcomes)
        expected = sequence.exceptions.get(entrance, (sequence.outcomes, sequence.kept))
        assert ([str(outcome) for outcome in outcomes], positions(relay, channel)) == expected, entrance


def test_the_rate_of_a_user(relay: Relay) -> None:
    for entrance, send in (ENTRANCES | {"pipeline": pipeline}).items():
        outcomes = send(relay, relay.create("slow")[0], user(entrance), [{"data": "x"}] * 2)
        relay.record("rate", entrance, outcomes)
        assert [str(outcome) for outcome in outcomes] == [OK, "429 rate-limit"], entrance
