"""Opens and keeps the upgraded connections to a node, on which an enqueue takes less time than over HTTP.

No call waits for the response to an upgrade. One enqueue sends the request, and a later one finds the response.
"""

import contextlib
import math
import re
import socket
import threading
import time
import weakref

from .frames import REQUEST_BYTES_MAX, WOULD_BLOCK, FrameExchange
from .idle import IdleConnections
from .node import Node
from .response import HEAD_BYTES_MAX
from .settings import Settings

#: The number of upgraded connections. While all are in use, further requests use HTTP.
UPGRADED_MAX = 4
#: Proxies usually close a silent tunnel after 30 or 60 s.
_IDLE_SECONDS_MAX = 25.0
#: After a reload, a proxy keeps its old process and configuration for as long as a connection is open.
_AGE_SECONDS_MAX = 30.0
#: How long no connection is opened after one that has not worked, in seconds.
_REFUSAL_SECONDS = 180.0
#: How long an enqueue may spend on each step of connecting, in seconds. The node has just responded over HTTP.
_CONNECT_TIMEOUT = 0.25

_HEADERS = "Connection: Upgrade\r\nUpgrade: windlass\r\n"
#: The head with the status 101, and the frame with which the server accepts the token and the namespace.
_ACCEPTED = re.compile(rb"HTTP/1\.1 101[^\r\n]*\r\n(?:[^\r\n]+\r\n)*\r\n\x02\0\0\0e\0")
#: Enough of a response to decide: another status, or a head and the length of that frame.
_DECIDED = re.compile(rb"(?!HTTP/1\.1 101).{12}|.*?\r\n\r\n.{6}", re.DOTALL)


class Upgrades:
    """The upgraded connections to one node with one token. Threads may share it, but forked processes must not."""

    def __init__(self, node: Node, settings: Settings) -> None:
        self._node, self._settings = node, settings
        self._idle = IdleConnections(_IDLE_SECONDS_MAX)
        #: Each connection with the monotonic time at which it was opened.
        self._all: weakref.WeakKeyDictionary[socket.socket, float] = weakref.WeakKeyDictionary()
        #: The monotonic time of the last enqueue over HTTP.
        self._http_used_at = -math.inf
        #: The newest connection until it has carried a response, and the monotonic time at which it was opened.
        #: A proxy may refuse the upgrade, hang, or accept it and drop the frames. All of these leave it unproven.
        self._unproven: socket.socket | None = None
        self._opened_at = -math.inf
        #: The part of the response to the upgrade that has arrived, or `None` if no response is awaited.
        self._handshake: bytes | None = None
        #: Guards the opening of a connection. No call waits for it, because HTTP is always possible.
        self._lock = threading.Lock()

    def __del__(self) -> None:
        # No request uses the connection, because its exchange would keep this object alive.
        if self._unproven is not None:
            self._unproven.close()

    def send(self, data: bytes) -> FrameExchange | None:
        """Begins to send the JSON of a job or of a list of jobs, or returns `None` if it must go over HTTP."""
        if len(data) > REQUEST_BYTES_MAX:
            return None
        if self._handshake is not None and self._lock.acquire(blocking=False):
            try:
                self._read_handshake()
            finally:
                self._lock.release()
        if (connection := self._idle.take()) is None:
            return None
        return FrameExchange(self._node, connection, data, self._settings, self._keep)

    def open_if_useful(self, headers: str) -> None:
        """Call it after the node has stored jobs over HTTP. Rare enqueues would not use the connection."""
        previous, self._http_used_at = self._http_used_at, time.monotonic()
        if self._http_used_at - previous < _IDLE_SECONDS_MAX and self._lock.acquire(blocking=False):
            try:
                may_open = self._http_used_at >= self._opened_at + _REFUSAL_SECONDS
                if may_open and sum(it.fileno() >= 0 for it in self._all) < UPGRADED_MAX:
                    self._open(headers)
            finally:
                self._lock.release()

    def close_idle(self) -> None:
        self._idle.close()

    def _open(self, headers: str) -> None:
        self._opened_at = time.monotonic()
        with contextlib.suppress(OSError):
            self._unproven = connection = self._node.connect(_CONNECT_TIMEOUT)
            self._all[connection] = self._opened_at
            self._handshake = b""
            connection.sendall(self._node.head("POST", "/jobs/upgrade", headers + _HEADERS, b""))
            connection.setblocking(False)

    def _read_handshake(self) -> None:
        if (connection := self._unproven) is None or self._handshake is None:
            return
        received, is_closed = self._handshake, False
        try:
            # TLS returns one record at a time.
            while not (is_closed or _DECIDED.match(received) or len(received) > HEAD_BYTES_MAX):
                received += (data := connection.recv(HEAD_BYTES_MAX))
                is_closed = not data
        except WOULD_BLOCK:
            if time.monotonic() - self._opened_at < _IDLE_SECONDS_MAX:
                self._handshake = received
                return
        except OSError:
            pass
        self._handshake = None
        if not _ACCEPTED.fullmatch(received):
            connection.close()
        elif time.monotonic() - self._opened_at < _IDLE_SECONDS_MAX:
            self._idle.keep(connection)
        else:
            connection.close()
            self._opened_at = -math.inf  # The connection is only too old.

    def _keep(self, connection: socket.socket) -> None:
        if connection is self._unproven:
            self._unproven, self._opened_at = None, -math.inf
        if time.monotonic() - self._all[connection] < _AGE_SECONDS_MAX:
            self._idle.keep(connection)
        else:
            connection.close()
