"""Lists, pauses and cancels the groups of a queue."""

from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlencode

from ._errors import RelayError
from ._http import Http, channel_path, present

# The server responds to a cancel only after its last step.
CANCEL_SECONDS = 600


@dataclass(frozen=True, kw_only=True)
class GroupInfo:
    """The tasks of one group, in all and by state. The due tasks of a paused group are `blocked`."""

    group: str
    tasks: int = 0
    ready: int = 0
    delayed: int = 0
    blocked: int = 0
    leased: int = 0
    dead: int = 0
    bytes: int = 0
    is_full: bool = False
    """Whether a publish gets `group-full`."""
    is_paused: bool = False
    paused_until: int | None = None
    """The end of a timed pause in Unix milliseconds."""


class Groups(list[GroupInfo]):
    """Groups of a queue, the largest first."""

    is_complete = True
    """False while the server still counts the tasks that an older release has stored."""


async def load_groups(http: Http, queue: str, limit: int | None, group: str | None, *, paused: bool) -> Groups:
    path = _with_query(channel_path(queue, "groups"), limit=limit, group=group, paused="true" if paused else None)
    try:
        data = (await http.request("GET", path, needs="data"))["data"]
    except RelayError as error:
        # A namespace's queue exists only after its first task.
        if error.code != "no-channel":
            raise
        return Groups([] if group is None else [GroupInfo(group=group)])
    groups = Groups(map(_parse_group, data["groups"]))
    groups.is_complete = data["complete"]
    return groups


def _parse_group(fields: dict[str, Any]) -> GroupInfo:
    return GroupInfo(
        **{name: fields[name] for name in ("group", "tasks", "ready", "delayed", "blocked", "leased", "dead", "bytes")},
        is_full=fields["full"],
        is_paused=fields["paused"],
        paused_until=fields["pausedUntil"],
    )


async def control(http: Http, queue: str, action: str, group: str | None, body: Any = None) -> None:
    """Pauses or resumes a group, or without one the whole queue."""
    await http.request("POST", _with_query(channel_path(queue, action), group=group), body)


async def cancel_group(http: Http, queue: str, group: str) -> int:
    path = _with_query(channel_path(queue, "tasks", "all", "cancel"), group=group)
    try:
        # A second attempt would not count the tasks that the first has deleted.
        response = await http.retry(
            lambda: http.send("POST", path, needs="data", timeout=CANCEL_SECONDS), repeatable=False
        )
    except RelayError as error:
        # A namespace's queue exists only after its first task.
        if error.code != "no-channel":
            raise
        return 0
    return int(response["data"]["count"])


def _with_query(path: str, **parameters: object) -> str:
    # The server refuses a plus sign for the space in a user's id.
    query = urlencode(present(parameters), quote_via=quote)
    return f"{path}?{query}" if query else path
