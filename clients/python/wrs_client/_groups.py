"""Lists, pauses and cancels the groups of a queue."""

from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlencode

from ._errors import RelayError
from ._http import Http, channel_path, log, present
from ._responses import confirmation, ignored_option, may_need_upgrade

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
    response = await http.request("POST", _with_query(channel_path(queue, action), group=group), body)
    if group is not None and confirmation(response, "group") != group:
        raise ignored_option(f"The server has applied {action} to all of {queue}", "group")


async def cancel_group(http: Http, queue: str, group: str) -> int:
    path = channel_path(queue, "tasks", "all", "cancel")

    async def in_one_request() -> int | None:
        try:
            response = await http.send("POST", _with_query(path, group=group), needs="data", timeout=CANCEL_SECONDS)
            return int(response["data"]["count"])
        except RelayError as error:
            if not may_need_upgrade(error):
                raise
            return None

    try:
        # A second attempt would not count the tasks that the first has deleted.
        count = await http.retry(in_one_request, repeatable=False)
        if count is None:
            count = await _cancel_by_state(http, path, group)
            log.warning(
                "%s may still run tasks of the cancelled group %s: those that were running, or have changed their state"
                " meanwhile. Upgrade all nodes to wrs 0.12.",
                queue,
                group,
            )
    except RelayError as error:
        # A namespace's queue exists only after its first task.
        if error.code != "no-channel":
            raise
        return 0
    return count


async def _cancel_by_state(http: Http, path: str, group: str) -> int:
    """The most that a cluster with a node of 0.11 can do."""
    count = 0
    # Cancelling any other task activates a blocked one, which a worker could then lease.
    for state in ("blocked", "delayed", "ready"):
        count += (await http.request("POST", _with_query(path, state=state, group=group), needs="data"))["data"][
            "count"
        ]
    return count


def _with_query(path: str, **parameters: object) -> str:
    # The server refuses a plus sign for the space in a user's id.
    query = urlencode(present(parameters), quote_via=quote)
    return f"{path}?{query}" if query else path
