"""Reads the messages of a stream in order, and stores the position of a consumer."""

import asyncio
import dataclasses
import time
import urllib.parse
from collections import deque
from collections.abc import AsyncGenerator, Callable, Generator, Mapping
from datetime import datetime
from typing import Any, NamedTuple

from .._core import in_daemon_thread, in_thread, log
from .._errors import WindlassError, is_transient
from .._quantities import time_of
from .._transport import Connection, Retries, segment
from .polling import from_view

#: The interval at which a consumer stores its position, in seconds.
_STORE_INTERVAL = 1.0
#: How long one request waits for a message, in seconds.
_WAIT = 20.0
_PAGE_MESSAGES = 1_000


@dataclasses.dataclass(frozen=True, slots=True)
class StreamMessage:
    """A message of a stream, as `Stream.read` yields it."""

    offset: int
    """The position in the stream. Offsets rise, but can have gaps."""
    id: str
    """The id that the message was published with."""
    time: datetime
    """When the message was stored, in UTC."""
    exchange: str
    """The exchange that it was published to."""
    topic: str
    """Its topic, or routing key."""
    kind: str
    """The topic, unless the publisher chose another kind."""
    payload: Any
    """Plain JSON values. Other content, and JSON that Python cannot parse, is `{"content_type": ..., "base64": ...}`."""
    headers: dict[str, str]
    """The headers that it was published with."""


class Consumer(NamedTuple):
    """The name of a consumer, and the path at which its position is stored."""

    name: str
    path: str


class Reader:
    """The state of one loop over a stream. `selection` has the query parameters `topic` and `filter`."""

    def __init__(
        self,
        server: Connection,
        stream: str,
        consumer: Consumer | None,
        start: int | str,
        selection: Mapping[str, Any],
        follows: bool,
    ) -> None:
        self._server, self._stream, self._consumer = server, stream, consumer
        self._start, self._selection, self._follows = start, selection, follows
        #: The messages of the current page that are not done, and the offset after that page.
        self._messages: deque[StreamMessage] = deque()
        self._next = 0
        #: The offset before which all messages are done, or `None` until the server has resolved the start.
        self._position: int | None = None
        #: The offset at which a reader that does not follow ends.
        self._end: int | None = None
        #: The position that the server has for the consumer, and when it was stored.
        self._stored: int | None = None
        self._stored_at = 0.0
        #: The incarnation of the first page, which makes the server refuse our offsets in a stream that was created
        #: again. It is empty until then.
        self._incarnation: dict[str, int] = {}
        warning = f"the stream {stream} cannot be read, and the reader keeps trying"
        self._retries = Retries(lambda error: follows and is_transient(error), warning=warning)

    def read(self) -> Generator[StreamMessage, None, None]:
        try:
            while not self._has_ended():
                if self._needs_request():
                    self._step()
                else:
                    yield self._messages[0]
                    self._finish_message()
        except BaseException:
            self._store_or_warn()
            raise
        self._store(self._server.request)

    async def aread(self) -> AsyncGenerator[StreamMessage, None]:
        try:
            while not self._has_ended():
                if self._needs_request():
                    # A long poll must neither delay the exit of the process nor block other requests.
                    await asyncio.wrap_future(in_daemon_thread(self._step))
                else:
                    yield self._messages[0]
                    self._finish_message()
        except BaseException:
            if self._has_progress():
                await in_thread(self._store_or_warn)
            raise
        await in_thread(self._store, self._server.request)

    def _has_ended(self) -> bool:
        return self._end is not None and self._position == self._end

    def _has_progress(self) -> bool:
        return self._stored is not None and self._stored != self._position

    def _time_until_store(self) -> float:
        return self._stored_at + _STORE_INTERVAL - time.monotonic() if self._has_progress() else _WAIT

    def _needs_request(self) -> bool:
        return not self._messages or self._time_until_store() <= 0

    def _finish_message(self) -> None:
        self._messages.popleft()
        self._update_position()

    def _update_position(self) -> None:
        self._position = self._messages[0].offset if self._messages else self._next

    def _step(self) -> None:
        """Sends the request that is due. A following reader only pauses after a transient error."""
        try:
            if self._consumer is not None and self._stored is None:
                offset = self._request("PUT", self._consumer.path, {"offset": self._start, "if_new": True})["offset"]
                self._position, self._stored, self._stored_at = offset, offset, time.monotonic()
            elif self._time_until_store() <= 0:
                self._store(self._request)
            else:
                self._read_page()
            self._retries.failures = 0
        except WindlassError as error:
            time.sleep(self._retries.pause_after(error))

    def _request(self, method: str, path: str, body: Any = None, wait: float = 0) -> Any:
        if self._follows:
            # The loop repeats the request, so that the retries end when the loop is cancelled.
            return self._server.send(method, path, body, self._server.settings.timeout, wait=wait)
        return self._server.request(method, path, body)

    def _read_page(self) -> None:
        # The first page turns the start into an offset. Repeating a long wait at `next` would skip messages.
        wait = max(self._time_until_store(), 0) if self._follows and self._position is not None else 0
        parameters = {
            **self._selection,
            **self._origin(),
            "limit": _PAGE_MESSAGES,
            "wait_ms": int(wait * 1000) + 1 if wait else 0,
            "skip_deleted": "false" if self._consumer is None else "true",
        }
        path = f"/streams/{segment(self._stream)}/messages?{urllib.parse.urlencode(parameters, doseq=True)}"
        page = self._request("GET", path, wait=wait)
        self._incarnation = self._incarnation or {"incarnation": page["incarnation"]}
        if page["missed"]:
            log.warning("the stream %s deleted %d messages before they were read", self._stream, page["missed"])
        if not self._follows and self._end is None:
            self._end = page["end"]
        self._next = page["next"] if self._end is None else min(page["next"], self._end)
        self._messages = deque(_message_of(view) for view in page["messages"] if view["offset"] < self._next)
        self._update_position()

    def _origin(self) -> dict[str, Any]:
        """Returns the query parameters that say where the next page begins."""
        if self._incarnation:
            return {"from": self._position, **self._incarnation}
        # The server looks up the position, because the stream may have been created again since it was returned.
        return {"from": self._start} | ({} if self._consumer is None else {"consumer": self._consumer.name})

    def _store(self, request: Callable[[str, str, Any], object]) -> None:
        if self._consumer is not None and self._has_progress():
            position = self._position
            request("PUT", self._consumer.path, {"offset": position, **self._incarnation})
            self._stored, self._stored_at = position, time.monotonic()

    def _store_or_warn(self) -> None:
        """Logs a failure, because raising it would hide the reason why the loop has ended."""
        try:
            self._store(self._server.request)
        except WindlassError as error:
            log.warning("the position in the stream %s was not stored, so messages may repeat: %s", self._stream, error)


def _message_of(view: Mapping[str, Any]) -> StreamMessage:
    return from_view(StreamMessage, view, time=time_of(view["time"]))
