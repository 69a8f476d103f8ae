"""The calls that both clients have. They consist only of requests."""

from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta, tzinfo
from typing import Any, overload
from urllib.parse import urlencode

from ._batch import Receipt
from ._errors import RelayError
from ._events import History, Occupancy, TaskInfo, parse_event
from ._follow import load_occupancy
from ._groups import Groups, cancel_group, control, load_groups
from ._http import Http, channel_path, duration, present, schedule_path
from ._publish import encode, publish_one, publish_to_each, to_destination
from ._publish_many import publish_many
from ._responses import ForeignResponse
from ._segments import check_path
from ._tasks import load_task, wait_for_result
from ._tracing import tracer
from ._values import (
    Duration,
    Id,
    Time,
    optional,
    to_count,
    to_finite_seconds,
    to_flag,
    to_id,
    to_list,
    to_seconds,
    to_text,
    to_zone,
)

HISTORY_PAGE = 1000
# An error of `None` must not turn a failure into a Stop, which would acknowledge the stream's job.
NO_ERROR: Any = object()
# A group of `None`, as from a task that has none, must not select the whole queue.
ALL_GROUPS: Any = object()


def _selected(group: object) -> str | None:
    return None if group is ALL_GROUPS else to_id("group", group)


def _setting(value: object) -> object:
    """Gives each `timedelta` in a channel's settings the form that the server reads."""
    if isinstance(value, dict):
        return {name: _setting(each) for name, each in value.items()}
    return duration(value.total_seconds()) if isinstance(value, timedelta) else value


class Client:
    def __init__(self, http: Http) -> None:
        self._http = http

    # A `str` is also a `Sequence[str]`, so the second overload names the types.
    @overload
    async def publish(
        self,
        channel: str,
        data: Any,
        *,
        name: str | None = ...,
        user: Id | None = ...,
        key: Id | None = ...,
        delay: Duration | None = ...,
        at: Time | None = ...,
        group: Id | None = ...,
        replace: bool = ...,
        priority: int | None = ...,
        traceparent: str | None = ...,
        tracestate: str | None = ...,
    ) -> Receipt: ...

    @overload
    async def publish(
        self,
        channel: list[str] | tuple[str, ...],
        data: Any,
        *,
        name: str | None = ...,
        user: Id | None = ...,
        key: Id | None = ...,
        delay: Duration | None = ...,
        at: Time | None = ...,
        group: Id | None = ...,
        replace: bool = ...,
        priority: int | None = ...,
        traceparent: str | None = ...,
        tracestate: str | None = ...,
    ) -> list[Receipt]: ...

    async def publish(
        self,
        channel: str | list[str] | tuple[str, ...],
        data: Any,
        *,
        name: str | None = None,
        user: Id | None = None,
        key: Id | None = None,
        delay: Duration | None = None,
        at: Time | None = None,
        group: Id | None = None,
        replace: bool = False,
        priority: int | None = None,
        traceparent: str | None = None,
        tracestate: str | None = None,
    ) -> Receipt | list[Receipt]:
        """Publishes a message or adds a task: `str` as text, `bytes` as binary, and anything else as JSON.

        A history or a queue stores the message once, or the error has `is_uncertain`. Your own `key` also covers a second call.
        Concurrent calls share requests, and are stored in any order. `publish_many` and `stream` keep an order. For a list of channels,
        this returns a list of receipts, or raises a `RelayError` whose `failed` has the channels that remain.

        A task waits for `delay`, or until `at`, for up to 366 days. `at` is a `datetime` with a time zone, or text with an offset.

        With `replace`, the task takes the place of the last one of its `group`, if that has never started, was also added with `replace`,
        and has the same `name` and `user`. With `at`, the new time wins. With `delay`, the earlier does. If such a task has started, it
        keeps its retries. The new task then starts after it has ended, and inherits nothing from it.

        `priority` is from -100 to 100, and a higher one starts first among the due tasks of its group. The default is 0. An ordered
        queue refuses it together with a `group`.

        `traceparent` and `tracestate` reach the worker of a task. They replace the trace context that `instrument` adds.
        """
        message = encode(data, name, user, key, delay, at, group, replace, priority, traceparent, tracestate)
        destination = to_destination(channel)
        with tracer().send(destination, name) as span:
            if "traceparent" not in message:
                message |= span.trace_context()
            if not isinstance(destination, str):
                return await publish_to_each(self._http, destination, message)
            receipt = await publish_one(self._http, destination, message)
            span.set_cursor(receipt.cursor)
            return receipt

    async def publish_many(self, messages: Iterable[Mapping[str, Any]]) -> list[Any]:
        """Publishes different messages in few requests, and returns what `publish` would return for each.

        A message is a dictionary with `channel`, `data` and any option of `publish`. All are checked before any is sent.

        Each channel gets its messages in the order of the list, and none is sent after an earlier one has failed. Only a message of
        the same request can be stored after a refused one, or overtake one that is retried.

        If a message fails, this raises the first such error. Its `results` has the receipt or the error of each message.
        """
        return await publish_many(self._http, messages)

    async def history(self, channel: str, since: str | int = "all") -> History:
        """Returns the stored messages from a position, without waiting for new ones."""
        history, since = History(), to_id("since", since)
        while True:
            try:
                page = await self._http.request(
                    "GET",
                    f"{channel_path(channel, 'messages')}?{urlencode({'since': since, 'limit': HISTORY_PAGE})}",
                    needs="data",
                )
            except RelayError as error:
                if error.code != "closed":
                    raise
                history.is_closed = True
                return history
            history.has_gap |= page["resume"] == "gap" or bool(page.get("evicted"))
            if "translated" in page:
                # This page starts with messages from before the cursor.
                since = page["translated"]
                continue
            history.extend(map(parse_event, page["data"]))
            history.is_closed = bool(page.get("closed"))
            if history.is_closed or not page["more"]:
                return history
            since = page["cursor"]

    async def close_stream(self, channel: str, *, error: Any = NO_ERROR) -> None:
        """Closes a closable channel. For a stream, that means Stop. With `error`, which is any JSON value, the stream ends as `failed` instead."""
        try:
            # A second close changes nothing, so it needs no key.
            await self._http.request(
                "POST", channel_path(channel, "close"), None if error is NO_ERROR else {"end": "failed", "error": error}
            )
        except RelayError as refusal:
            if refusal.code != "closed":
                raise

    async def create_feed(
        self, /, name: str, channels: Sequence[str], *, events: Sequence[str] = ("message",), **settings: Any
    ) -> None:
        """Creates a feed unless it exists. It is a durable history, unless `settings` say otherwise."""
        feed = {"channels": to_list("channels", channels), "events": to_list("events", events)}
        body = _setting({"pattern": "pub-sub", "durable": True, **settings, "feed": feed})
        await self._http.request("PUT", channel_path(name), body, needs="data")

    async def occupancy(self, feed: str) -> Occupancy:
        """Loads the occupied sources of a feed."""
        return await load_occupancy(self._http, feed)

    async def recheck(self, *, user: Id | None = None, channel: str | None = None) -> dict[str, int]:
        """Makes wrs ask the backend for these rights again. Returns how many subscriptions were `checked` and `ended`."""
        body = present({"user": optional(to_id, "user", user), "channel": optional(to_text, "channel", channel)})
        response = await self._http.request("POST", "/rechecks", body, needs="data")
        return dict(response["data"])

    async def task(self, queue: str, cursor: str) -> TaskInfo | None:
        """Returns a task, or its record if it has finished in a queue with `keep`. Returns `None` if there is neither."""
        return await load_task(self._http, queue, cursor)

    async def result(self, queue: str, cursor: str, timeout: Duration | None = None) -> Any:
        """Waits until a task has succeeded, and returns its result. The queue needs `keep`, and its worker `results=True`.

        Raises `NoResult` as soon as the task is dead, cancelled, replaced or missing, or if its result was omitted. After `timeout`,
        this raises `TimeoutError`, and the task continues.
        """
        return await wait_for_result(self._http, queue, cursor, optional(to_seconds, "timeout", timeout))

    async def cancel(self, queue: str, cursor: str) -> bool:
        """Deletes a task, and cancels its handler at the next extension of its lease. Returns false if the task was already gone."""
        try:
            await self._http.request("POST", channel_path(queue, "tasks", cursor, "cancel"))
        except RelayError as error:
            if error.code != "no-task":
                raise
            return False
        return True

    async def cancel_group(self, queue: str, group: Id) -> int:
        """Deletes the waiting tasks of a group, including those that wait for a retry, and returns their number.

        A running task continues, and keeps its retries. Dead letters stay. The call waits up to 10 minutes, and is not retried after
        an unknown outcome, because the number would then be too low.
        """
        return await cancel_group(self._http, queue, to_id("group", group))

    async def groups(
        self, queue: str, *, limit: int | None = None, group: Id = ALL_GROUPS, paused: bool = False
    ) -> Groups:
        """Returns the `limit` groups with the most tasks, by default 20 and at most 100. With `group`, the list has exactly that one.

        With `paused`, it has paused groups instead, even those without tasks.
        """
        count = optional(to_count, "limit", limit)
        is_paused = bool(optional(to_flag, "paused", paused))
        return await load_groups(self._http, queue, count, _selected(group), paused=is_paused)

    async def pause(self, queue: str, seconds: Duration | None = None, *, group: Id = ALL_GROUPS) -> None:
        """Starts no further task of a queue, or of one `group`, until `resume` or for `seconds`.

        Running tasks continue, and tasks can still be added. This never shortens another pause.
        """
        body = None if seconds is None else {"for": duration(to_finite_seconds("seconds", seconds))}
        await control(self._http, queue, "pause", _selected(group), body)

    async def resume(self, queue: str, *, group: Id = ALL_GROUPS) -> None:
        """Ends the pause of a queue, or that of one `group`. Resuming a queue leaves its paused groups paused."""
        await control(self._http, queue, "resume", _selected(group))

    async def schedule(
        self, name: str, queue: str, cron: str, timezone: str | tzinfo | None = None, data: Any = None
    ) -> dict[str, Any]:
        """Creates or replaces a schedule, and returns it. Repeating the call changes nothing. The default `timezone` is UTC."""
        zone = optional(to_zone, "timezone", timezone)
        body = present(
            {"queue": to_text("queue", queue), "cron": to_text("cron", cron), "timezone": zone, "data": data}
        )
        return dict((await self._http.request("PUT", schedule_path(name), body, needs="data"))["data"])

    async def unschedule(self, name: str) -> bool:
        """Deletes a schedule. The tasks that it has added stay. Returns false if it was already gone."""
        try:
            await self._http.request("DELETE", schedule_path(name))
        except RelayError as error:
            if error.code != "no-schedule":
                raise
            return False
        return True

    async def delete_channel(self, channel: str) -> bool:
        """Deletes a channel with its history, on all relays if it is shared. Returns false if it was already gone."""
        try:
            await self._http.request("DELETE", channel_path(channel))
        except RelayError as error:
            # The 404 of wrs does not always have a code, and that of a mock may have nothing else.
            if error.status != 404 or (isinstance(error, ForeignResponse) and error.code != "no-channel"):
                raise
            return False
        return True

    async def request(self, method: str, path: str, body: Any = None) -> Any:
        """Calls any JSON route, and returns the response's body. After an unknown outcome, only GET and PUT are retried."""
        method, path = to_text("method", method), to_text("path", path)
        if not path.startswith("/"):
            raise ValueError("The path must start with a slash.")
        if path != "/":
            check_path(path.partition("?")[0])
        if not (method.isascii() and method.isalpha()):
            raise ValueError("Expected a method such as GET or POST.")
        return await self._http.request(method, path, body, repeatable=method.upper() in ("GET", "PUT"), needs="json")
