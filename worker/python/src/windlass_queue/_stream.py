"""Defines the handle of a stream. `_stream_reader` reads its messages."""

from __future__ import annotations

import dataclasses
from collections.abc import AsyncGenerator, Generator, Mapping, Sequence
from datetime import datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Any, TypedDict

from typing_extensions import Unpack

from ._http import in_thread, segment
from ._options import refuse_unknown
from ._quantities import Duration, milliseconds, names, size_bytes, timestamp_ms
from ._rules import queue_name
from ._stream_reader import Consumer, Reader, StreamMessage, time_of
from ._versions import needs_0_1_2

if TYPE_CHECKING:
    from ._app import Windlass

#: An offset, a time, an age, `"first"`, `"last"`, `"next"`, or a text such as `"2h"` or `"2030-01-31T09:30:00Z"`.
StreamStart = int | datetime | timedelta | str


class StreamSettings(TypedDict, total=False):
    """The arguments of `Stream.set`. An absent one stays as it is, and `None` removes a limit."""

    topics: str | Sequence[str]
    max_age: Duration | None
    max_bytes: int | str | None
    #: Deletes a consumer that has left messages unread for this long. The default is never. Needs a server of 0.1.2.
    consumer_expiry: Duration | None


class ReadOptions(TypedDict, total=False):
    """The arguments of `Stream.read`."""

    #: The name under which the position is stored.
    consumer: str | None
    #: Defaults to `"next"`. A consumer uses it only the first time.
    start: StreamStart
    #: Topic patterns, one of which a message must match.
    topics: str | Sequence[str]
    #: A filter such as `args.total>100`.
    where: str
    #: Whether to wait for new messages, which is the default. Otherwise the reader ends with those it found at first.
    follow: bool


@dataclasses.dataclass(frozen=True)
class StreamConsumer:
    """A consumer of a stream, or a queue that subscribes to it."""

    name: str
    is_queue: bool
    #: The next message to read.
    offset: int
    #: The number of retained messages from `offset` on, whether or not they match.
    lag: int
    #: The number of messages that retention has deleted before they were read.
    missed: int
    #: Why a subscribed queue gets no messages now, or an empty text. Servers before 0.1.2 do not report it.
    waits_because: str = ""
    #: Why the reader needs an operator, or an empty text. Servers before 0.1.2 do not report it.
    problem: str = ""


@dataclasses.dataclass(frozen=True)
class StreamStatus:
    """The settings, offsets and readers of a stream at one moment."""

    name: str
    topics: list[str]
    max_age: timedelta | None
    max_bytes: int | None
    #: The offset of the oldest retained message, and the offset that the next message will have.
    first: int
    end: int
    #: The stored size of the retained messages.
    bytes: int
    oldest_at: datetime | None
    newest_at: datetime | None
    #: The readers, with the highest lag first. `Windlass.streams` returns only the first 20.
    consumers: list[StreamConsumer]
    consumer_count: int
    #: The time after which a consumer that leaves messages unread is deleted, or `None` for never.
    consumer_expiry: timedelta | None = None


class Stream:
    """A stream, which need not exist yet. The methods that begin with `a` do not block the event loop."""

    def __init__(self, app: Windlass, name: str) -> None:
        self._app, self.name = app, _name("stream", name).strip()
        self._path = f"/streams/{segment(self.name)}"

    def __repr__(self) -> str:
        return f"<Stream {self.name}>"

    def set(self, **settings: Unpack[StreamSettings]) -> StreamStatus:
        """Creates the stream, or changes the settings that are given. `None` removes a limit."""
        refuse_unknown(settings, StreamSettings)
        body: dict[str, Any] = {}
        if "topics" in settings:
            body["topics"] = names(settings["topics"])
        if "max_age" in settings:
            body["max_age_ms"] = None if (age := settings["max_age"]) is None else milliseconds(age, "max_age")
        if "max_bytes" in settings:
            body["max_bytes"] = None if (size := settings["max_bytes"]) is None else size_bytes(size, "max_bytes")
        if "consumer_expiry" in settings:
            expiry = settings["consumer_expiry"]
            body["consumer_expiry_ms"] = None if expiry is None else milliseconds(expiry, "consumer_expiry")
        with needs_0_1_2("consumer_expiry", "consumer_expiry_ms"):
            return status_of(self._app.server.request("PUT", self._path, body))

    async def aset(self, **settings: Unpack[StreamSettings]) -> StreamStatus:
        return await in_thread(partial(self.set, **settings))

    def get(self) -> StreamStatus:
        """Returns the stream's status, or raises `WindlassError` with the code `not_found`."""
        return status_of(self._app.server.request("GET", self._path))

    async def aget(self) -> StreamStatus:
        return await in_thread(self.get)

    def delete(self) -> int:
        """Deletes the stream with its consumers and subscriptions, and returns the number of its messages."""
        count: int = self._app.server.request_once("DELETE", self._path)["count"]
        return count

    async def adelete(self) -> int:
        return await in_thread(self.delete)

    def seek(self, consumer: str, start: StreamStart) -> StreamConsumer:
        """Moves or creates a consumer. Stop its readers first, because they would overwrite the position."""
        body = {"offset": _position(start)}
        return _consumer_of(self._app.server.request("PUT", self._consumer_path(consumer), body))

    async def aseek(self, consumer: str, start: StreamStart) -> StreamConsumer:
        return await in_thread(self.seek, consumer, start)

    def delete_consumer(self, consumer: str) -> None:
        """Deletes the position of a consumer."""
        self._app.server.request_once("DELETE", self._consumer_path(consumer))

    async def adelete_consumer(self, consumer: str) -> None:
        await in_thread(self.delete_consumer, consumer)

    def subscribe(
        self, queue: str, *, topics: str | Sequence[str] = (), filter: str = "", start: StreamStart = "next"
    ) -> None:
        """Makes each matching message a job in `queue`, in place of its topics. `start` counts only the first time."""
        body = {"stream": self.name, "topics": names(topics), "filter": filter, "from": _position(start)}
        self._app.server.request("PUT", f"/subscriptions/{segment(queue_name(queue))}", body)

    async def asubscribe(
        self, queue: str, *, topics: str | Sequence[str] = (), filter: str = "", start: StreamStart = "next"
    ) -> None:
        await in_thread(partial(self.subscribe, queue, topics=topics, filter=filter, start=start))

    def read(self, **options: Unpack[ReadOptions]) -> Generator[StreamMessage, None, None]:
        """Yields the messages in order. The first request is sent when the loop begins.

        A message counts as done when the loop asks for the next one. So a consumer gets a message again if the loop
        was left while handling it, by an exception or by `break`. If the stream is deleted and created again, the loop
        raises `WindlassError` with the code `conflict`, or `not_found` if it notices the deletion first.
        """
        return self._reader(options).read()

    def aread(self, **options: Unpack[ReadOptions]) -> AsyncGenerator[StreamMessage, None]:
        """Like `read`, for `async for`. Use `contextlib.aclosing` to wait for the last position to be stored."""
        return self._reader(options).aread()

    def _reader(self, options: ReadOptions) -> Reader:
        refuse_unknown(options, ReadOptions)
        name, follow = options.get("consumer"), options.get("follow", True)
        if not isinstance(follow, bool):
            raise TypeError(f"follow must be True or False, not {follow!r}")
        selection = {"topic": names(options.get("topics", ())), "filter": options.get("where") or ""}
        consumer = None if name is None else Consumer(name, self._consumer_path(name))
        start = _position(options.get("start", "next"))
        return Reader(self._app.server, self.name, consumer, start, selection, follow)

    def _consumer_path(self, consumer: str) -> str:
        return f"{self._path}/consumers/{segment(_name('consumer', consumer))}"


def _name(what: str, name: str) -> str:
    if not isinstance(name, str):
        raise TypeError(f"the name of a {what} must be a string, not {name!r}")
    if name.strip() in ("", ".", ".."):
        raise ValueError(f"{name!r} cannot be the name of a {what}")
    return name


def _position(start: StreamStart) -> int | str:
    """Converts a start to its form in the HTTP API. The server checks a text."""
    if isinstance(start, datetime):
        return time_of(timestamp_ms(start, "start")).isoformat()
    if isinstance(start, timedelta):
        return f"{milliseconds(start, 'start')}ms"
    if isinstance(start, bool) or not isinstance(start, (int, str)):
        raise TypeError(f'start must be an offset, a datetime, a timedelta or a text such as "first", not {start!r}')
    return start


def _consumer_of(view: Mapping[str, Any]) -> StreamConsumer:
    return StreamConsumer(
        **{key: view[key] for key in ("name", "is_queue", "offset", "lag", "missed")},
        waits_because=view.get("waits_because", ""),
        problem=view.get("problem", ""),
    )


def status_of(view: Mapping[str, Any]) -> StreamStatus:
    return StreamStatus(
        **{key: view[key] for key in ("name", "topics", "max_bytes", "first", "end", "bytes", "consumer_count")},
        max_age=None if view["max_age_ms"] is None else timedelta(milliseconds=view["max_age_ms"]),
        oldest_at=None if view["oldest_at"] is None else time_of(view["oldest_at"]),
        newest_at=None if view["newest_at"] is None else time_of(view["newest_at"]),
        consumers=[_consumer_of(consumer) for consumer in view["consumers"]],
        consumer_expiry=None if (expiry := view.get("consumer_expiry_ms")) is None else timedelta(milliseconds=expiry),
    )
