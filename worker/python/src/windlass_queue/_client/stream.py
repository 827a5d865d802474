"""Defines the handle of a stream. `_stream_reader` reads its messages."""

import dataclasses
from collections.abc import AsyncGenerator, Generator, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, TypedDict

from typing_extensions import Unpack

from .._core import async_form, check_flag, check_string, queue_name, refuse_unknown
from .._quantities import Duration, encode_settings, milliseconds, names, time_of, timestamp_ms
from .._transport import segment
from .client import Client
from .polling import from_view
from .stream_reader import Consumer, Reader, StreamMessage

StreamStart = int | datetime | timedelta | str


class StreamSettings(TypedDict, total=False):
    """The arguments of `Stream.set`. An absent one stays as it is, and `None` removes a limit."""

    topics: str | Sequence[str]
    max_age: Duration | None
    max_bytes: int | str | None
    consumer_expiry: Duration | None


class ReadOptions(TypedDict, total=False):
    """The arguments of `Stream.read`."""

    consumer: str | None
    start: StreamStart
    topics: str | Sequence[str]
    where: str
    follow: bool


@dataclasses.dataclass(frozen=True)
class StreamConsumer:
    """A consumer of a stream, or a queue that subscribes to it."""

    name: str
    """The name of the consumer or queue."""
    is_queue: bool
    """Whether it is a subscribed queue."""
    offset: int
    """The next message to read."""
    lag: int
    """The number of retained messages from `offset` on, whether or not they match."""
    missed: int
    """The number of messages that retention has deleted before they were read."""
    waits_because: str = ""
    """Why a subscribed queue gets no messages now, or an empty text."""
    problem: str = ""
    """Why the reader needs an operator, or an empty text."""


@dataclasses.dataclass(frozen=True)
class StreamStatus:
    """The settings, offsets and readers of a stream at one moment."""

    name: str
    """The stream's name."""
    topics: list[str]
    """The topic patterns whose messages it keeps."""
    max_age: timedelta | None
    """How long it keeps a message, or `None` for no limit."""
    max_bytes: int | None
    """How many bytes it keeps, or `None` for no limit."""
    first: int
    """The offset of the oldest retained message."""
    end: int
    """The offset that the next message will have."""
    bytes: int
    """The stored size of the retained messages."""
    oldest_at: datetime | None
    """The time of the oldest retained message, or `None`."""
    newest_at: datetime | None
    """The time of the newest retained message, or `None`."""
    consumers: list[StreamConsumer]
    """The readers, with the highest lag first. `Windlass.streams` returns only the first 20."""
    consumer_count: int
    """The number of all readers, including those that `consumers` leaves out."""
    consumer_expiry: timedelta | None = None
    """The time after which a consumer that leaves messages unread is deleted, or `None` for never."""


class Stream:
    """A stream, which need not exist yet. `Windlass.stream` returns one. A client with `spread` refuses streams.

    ```python
    orders = jobs.stream("orders")

    def record_orders() -> None:
        orders.set(topics=["orders.#"], max_age="30d", max_bytes=None)
        jobs.publish_many([("orders.eu.created", {"total": 120}), ("orders.us.created", {"total": 80})])

    def audit_orders() -> list[int]:
        return [message.payload["total"] for message in orders.read(consumer="audit", start="first", follow=False)]
    ```
    """

    def __init__(self, app: Client, name: str) -> None:
        self._app, self.name = app, _name("stream", name).strip()
        self._path = f"/streams/{segment(self.name)}"

    def __repr__(self) -> str:
        return f"<Stream {self.name}>"

    def set(self, **settings: Unpack[StreamSettings]) -> StreamStatus:
        """Creates the stream, or changes the settings that are given. `None` removes a limit.

        - `topics`: the topic patterns whose messages it keeps.
        - `max_age`: how long it keeps a message. A new stream has 7 days.
        - `max_bytes`: how much it keeps, as a number of bytes or a string. A new stream has 1 GiB.
          Unlike these two defaults, a limit that you set also deletes what a subscribed queue has yet to get.
        - `consumer_expiry`: deletes a consumer that has left messages unread for this long. The default is never.
        """
        refuse_unknown(settings, StreamSettings)
        body = encode_settings(settings)
        return status_of(self._app.server.request("PUT", self._path, body))

    aset = async_form(set)

    def get(self) -> StreamStatus:
        """Returns the stream's status, or raises `WindlassError` with the code `not_found`."""
        return status_of(self._app.server.request("GET", self._path))

    aget = async_form(get)

    def delete(self) -> int:
        """Deletes the stream with its consumers and subscriptions, and returns the number of its messages."""
        return int(self._app.server.request_once("DELETE", self._path)["count"])

    adelete = async_form(delete)

    def seek(self, consumer: str, start: StreamStart) -> StreamConsumer:
        """Moves or creates a consumer. Stop its readers first, because they would overwrite the position."""
        body = {"offset": _position(start)}
        return from_view(StreamConsumer, self._app.server.request("PUT", self._consumer_path(consumer), body))

    aseek = async_form(seek)

    def delete_consumer(self, consumer: str) -> None:
        """Deletes the position of a consumer."""
        self._app.server.request_once("DELETE", self._consumer_path(consumer))

    adelete_consumer = async_form(delete_consumer)

    def subscribe(
        self, queue: str, *, topics: str | Sequence[str] = (), filter: str = "", start: StreamStart = "next"
    ) -> None:
        """Makes each matching message a job in `queue`, in place of its topics. `start` counts only the first time.

        Without `topics`, all messages match. A handler with `Windlass.subscribe` for this queue then sets its topics,
        and the queue keeps the stream. The worker fails at its start if the stream cannot receive a new topic.
        """
        body = {"stream": self.name, "topics": names(topics), "filter": filter, "from": _position(start)}
        self._app.server.request("PUT", f"/subscriptions/{segment(queue_name(queue))}", body)

    asubscribe = async_form(subscribe)

    def read(self, **options: Unpack[ReadOptions]) -> Generator[StreamMessage, None, None]:
        """Yields the messages in order. The first request is sent when the loop begins, and resolves `start`.

        - `consumer`: the name under which the position is stored. By default it is not stored.
        - `start`: a `StreamStart`, by default `"next"`. A consumer uses it only the first time.
        - `topics`: topic patterns, one of which a message must match.
        - `where`: a filter such as `args.total>100`.
        - `follow`: whether to wait for new messages, which is the default. The reader then logs a warning and keeps
          trying while the server is unreachable. Otherwise it raises `Unreachable` after the timeout of the `Windlass`,
          and ends with the messages that the stream had at its first read.

        A message counts as done when the loop asks for the next one. After an exception, `break` or `return` in the
        loop's body, a consumer therefore gets that message again. To go on after it, call
        `seek(consumer, message.offset + 1)` once the iterator is closed.

        The position is stored once a second between messages, and when the iterator is closed. Leaving a `for` loop
        closes it, unless a variable still refers to it.

        If the stream is deleted, the loop raises `WindlassError` with the code `not_found`, or `conflict` once it has
        been created again. The old position is not stored in the new stream.
        """
        return self._reader(options).read()

    def aread(self, **options: Unpack[ReadOptions]) -> AsyncGenerator[StreamMessage, None]:
        """Like `read`, for `async for`.

        After the loop, Python closes the iterator in the background. Use `contextlib.aclosing` to wait until the
        position is stored, or the next loop can repeat messages and a `seek` can be undone.

        ```python
        import contextlib

        async def follow_orders() -> None:
            reader = orders.aread(consumer="search", topics="orders.eu.*", where="args.total>100")
            async with contextlib.aclosing(reader):
                async for message in reader:
                    print(message.offset, message.time, message.topic, message.payload)
        ```
        """
        return self._reader(options).aread()

    def _reader(self, options: ReadOptions) -> Reader:
        refuse_unknown(options, ReadOptions)
        name, follow = options.get("consumer"), options.get("follow", True)
        check_flag("follow", follow)
        selection = {"topic": names(options.get("topics", ())), "filter": options.get("where") or ""}
        consumer = None if name is None else Consumer(name, self._consumer_path(name))
        start = _position(options.get("start", "next"))
        return Reader(self._app.server, self.name, consumer, start, selection, follow)

    def _consumer_path(self, consumer: str) -> str:
        return f"{self._path}/consumers/{segment(_name('consumer', consumer))}"


def _name(what: str, name: str) -> str:
    check_string(f"the name of a {what}", name)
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


def status_of(view: Mapping[str, Any]) -> StreamStatus:
    return from_view(
        StreamStatus,
        view,
        max_age=None if view["max_age_ms"] is None else timedelta(milliseconds=view["max_age_ms"]),
        oldest_at=None if view["oldest_at"] is None else time_of(view["oldest_at"]),
        newest_at=None if view["newest_at"] is None else time_of(view["newest_at"]),
        consumers=[from_view(StreamConsumer, consumer) for consumer in view["consumers"]],
        consumer_expiry=None if (expiry := view.get("consumer_expiry_ms")) is None else timedelta(milliseconds=expiry),
    )
