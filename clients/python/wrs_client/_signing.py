"""Signs tokens for users, and verifies the requests that wrs sends to a backend."""

import base64
import hmac
import json
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from ._events import Event, Task, parse_event, parse_task
from ._http import present
from ._values import Duration, Id, optional, to_fields, to_finite_seconds, to_id, to_list

CLOCK_TOLERANCE_SECONDS = 300


class SignatureError(ValueError):
    """The request is not from wrs, is too old, or is of another type than expected."""


class Headers(Protocol):
    """The request headers of any web framework."""

    def items(self) -> Iterable[tuple[str, Any]]: ...


@dataclass(frozen=True)
class AuthorizeRequest:
    """wrs asks which rights `user` has on `channels`. `claims` are those of the user's verified token."""

    user: str
    claims: dict[str, Any]
    channels: list[str]

    def grant(self, channels: Iterable[str], may: Sequence[str] = ("receive", "send")) -> dict[str, Any]:
        """The body of a response that grants `may` on `channels`, and refuses all others."""
        allowed, rights = set(to_list("channels", channels)), to_list("may", may)
        return {"may": {channel: rights for channel in self.channels if channel in allowed}}


def sign_token(
    secret: str,
    user: Id,
    *,
    ttl: Duration = 300,
    receive: Sequence[str] | None = None,
    send: Sequence[str] | None = None,
    info: Any = None,
    claims: Mapping[str, Any] | None = None,
) -> str:
    """Returns a JWT with HS256. With `receive` or `send`, these patterns are the user's only rights."""
    if not secret:
        raise ValueError("The secret is empty.")
    now = int(time.time())
    rights = present(
        {"receive": optional(to_list, "receive", receive), "send": optional(to_list, "send", send), "info": info}
    )
    payload: dict[str, Any] = {
        # A rule such as `if = { sub = 1 }` matches only a number.
        "sub": user if type(user) is int else to_id("user", user),
        "iat": now,
        "exp": now + round(to_finite_seconds("ttl", ttl)),
        **(optional(to_fields, "claims", claims) or {}),
    }
    if rights:
        # A token without a list gets all that the rules allow, so `claims` must not replace one.
        in_claims = payload.get("wrs") or {}
        for name in ("receive", "send"):
            if name in rights and name in in_claims:
                raise ValueError(f"Pass {name} as an argument or in the claim wrs, but not in both.")
        payload["wrs"] = {**in_claims, **rights}
    if payload.get("wrs") == {}:
        raise ValueError("The claim wrs is empty. To grant nothing, pass receive=[]. To apply the rules, leave it out.")
    signed = ".".join(
        _base64url(json.dumps(part, separators=(",", ":")).encode())
        for part in ({"alg": "HS256", "typ": "JWT"}, payload)
    )
    return f"{signed}.{_base64url(hmac.digest(secret.encode(), signed.encode(), 'sha256'))}"


def _base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def verify_signature(secret: str, headers: Headers, body: bytes) -> None:
    """Raises `SignatureError` unless the request is signed with `secret`. `body` must be the bytes as they arrived."""
    key = base64.b64decode(secret.removeprefix("whsec_") + "==")
    if not key:
        raise ValueError("The secret is empty.")
    values = {name.lower(): str(value) for name, value in headers.items()}
    identifier, timestamp, signatures = (values.get(f"webhook-{name}", "") for name in ("id", "timestamp", "signature"))
    signed = f"{identifier}.{timestamp}.".encode(errors="replace") + body
    expected = b"v1," + base64.b64encode(hmac.digest(key, signed, "sha256"))
    if not any(hmac.compare_digest(expected, signature) for signature in signatures.encode(errors="replace").split()):
        raise SignatureError("The signature is missing or wrong.")
    if not timestamp.isdecimal() or abs(time.time() - int(timestamp)) > CLOCK_TOLERANCE_SECONDS:
        raise SignatureError("The request is too old, or a clock is wrong.")


def _verified(secret: str, headers: Headers, body: bytes, *types: str) -> tuple[str, Any]:
    verify_signature(secret, headers, body)
    try:
        request = json.loads(body)
        if request["type"] in types:
            return request["type"], request["data"]
    except ValueError, TypeError, KeyError:
        pass
    raise SignatureError(f"Expected a JSON request of the type {' or '.join(types)}.")


def verify_webhook(secret: str, headers: Headers, body: bytes) -> list[Event]:
    """Verifies a request of a webhook in the JSON format, and returns its events."""
    kind, data = _verified(secret, headers, body, "message", "messages", "gap", "closed")
    if kind in ("gap", "closed"):
        return [Event(kind=kind, cursor=data["cursor"], lost=data.get("lost"))]
    return [parse_event(message) for message in (data if kind == "messages" else [data])]


def verify_task(secret: str, headers: Headers, body: bytes) -> Task:
    """Verifies a request of a work queue's webhook, and returns its task."""
    _, data = _verified(secret, headers, body, "task")
    return parse_task(data)


def verify_authorize(secret: str, headers: Headers, body: bytes) -> AuthorizeRequest:
    """Verifies a request for a user's rights."""
    _, data = _verified(secret, headers, body, "authorize")
    return AuthorizeRequest(data["user"], data["claims"], data["channels"])
