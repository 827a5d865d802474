"""Sends an enqueue as a frame on an upgraded connection, and reads the response.

A request is its length and the JSON of a job or of a list of jobs. A response is its length, an HTTP status and the
body that the HTTP route returns.
"""

import asyncio
import math
import re
import socket
import ssl
import struct
from collections.abc import Callable

from .failures import connection_error, response_error
from .idle import is_readable
from .node import Exchange, Node
from .response import ProtocolError
from .settings import Settings

#: The server's limit for the JSON of a request.
REQUEST_BYTES_MAX = 16 * 1024
#: The response to the largest batch is far smaller.
_RESPONSE_BYTES_MAX = 1024 * 1024
#: How long `confirmation` waits, in seconds. Against a longer wait, the time that it saves does not matter.
QUICK_WAIT = 0.1

_HEAD = struct.Struct("<IH")
_LENGTH_BYTES = 4
#: The whole response for one new job: 47 bytes with the status 201.
_CREATED = re.compile(rb'/\0\0\0\xc9\0\{"id":"([0-9a-f-]{36})"\}')
#: Python allocates a buffer of this size faster than a larger one.
_QUICK_RECEIVE_BYTES = 256
#: The errors of a non-blocking socket that is not ready.
WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


class FrameExchange(Exchange):
    """One enqueue on a non-blocking connection. Creating it begins to send the request, and never blocks.

    Unless `confirmation` returns an id, the caller must `close` it or pass it to `Connection.request`, which treats it
    as the first try. `keep` gets the connection after a complete response.
    """

    def __init__(
        self,
        node: Node,
        connection: socket.socket,
        data: bytes,
        settings: Settings,
        keep: Callable[[socket.socket], None],
    ) -> None:
        frame = len(data).to_bytes(_LENGTH_BYTES, "little") + data
        try:
            self._unsent = frame[connection.send(frame) :]
        except OSError:
            self._unsent = frame  # `_receive` tries again, and reports the error.
        super().__init__(node, connection, "POST", 0)
        #: The settings with whose token the connection was opened.
        self.settings = settings
        self._keep = keep

    def confirmation(self) -> str | None:
        """Returns the job's id if the server promptly reports one new job, which is the usual response."""
        try:
            is_ready = not self._unsent and is_readable(self._connection, QUICK_WAIT)
        except BaseException:
            self.close()
            raise
        return self._created_id() if is_ready else None

    async def aconfirmation(self) -> str | None:
        """Like `confirmation`. The event loop watches the socket only during this call, so any loop can use it next."""
        if self._unsent:
            return None
        loop, descriptor = asyncio.get_running_loop(), self._connection.fileno()
        ready = loop.create_future()
        try:
            loop.add_reader(descriptor, _wake, ready)
        except NotImplementedError:
            return None  # The default loop of Windows cannot watch a socket.
        timer = loop.call_later(QUICK_WAIT, _wake, ready)
        try:
            await ready
        finally:
            timer.cancel()
            loop.remove_reader(descriptor)
        return self._created_id()

    def _created_id(self) -> str | None:
        try:
            self._received = self._connection.recv(_QUICK_RECEIVE_BYTES)
        except OSError:
            return None  # `read` waits for the data, or finds the connection closed.
        if (created := _CREATED.fullmatch(self._received)) is None:
            return None
        self._keep(self._connection)
        return created[1].decode()

    def _receive(self, timeout: float) -> bytes:
        try:
            while self._unsent:
                self._connection.settimeout(timeout)
                self._unsent = self._unsent[self._connection.send(self._unsent) :]
        except OSError as error:
            raise ProtocolError(str(error) or type(error).__name__) from error
        return super()._receive(timeout)

    def read(self, write: Callable[[bytes], object] | None = None) -> bytes:
        try:
            status, body = self._read_frame()
        except BaseException as error:
            self.close()
            if isinstance(error, ProtocolError):
                raise connection_error(self.node.url, error) from None
            raise
        self._connection.setblocking(False)
        self._keep(self._connection)
        if status >= 300:
            raise response_error(self.node.url, status, body)
        return body

    def _read_frame(self) -> tuple[int, bytes]:
        size, status = math.inf, 0
        while True:
            if len(self._received) >= _HEAD.size:
                length, status = _HEAD.unpack_from(self._received)
                size = _LENGTH_BYTES + length
                # Surplus bytes would be taken for the response to the next request.
                if not len(self._received) <= size <= _RESPONSE_BYTES_MAX or not 200 <= status < 600:
                    raise ProtocolError(f"the response is not a valid frame: {self._received[:40]!r}")
            if len(self._received) == size:
                return status, self._received[_HEAD.size :]
            if not (data := self._receive(self.timeout)):
                raise ProtocolError("the connection was closed before the response was complete")
            self._received += data


def _wake(ready: asyncio.Future[None]) -> None:
    if not ready.done():
        ready.set_result(None)
