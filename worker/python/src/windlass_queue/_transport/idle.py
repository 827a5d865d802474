"""Keeps connections between their requests."""

import collections
import contextlib
import select
import socket
import time
import weakref

#: The number of idle connections that are kept.
_CONNECTIONS_MAX = 64


class IdleConnections:
    """Threads may share it. A connection that has been idle for `seconds_max` is not used again."""

    def __init__(self, seconds_max: float) -> None:
        self._seconds_max = seconds_max
        #: The connections with the times at which they became idle, oldest first.
        self._idle: collections.deque[tuple[socket.socket, float]] = collections.deque()
        weakref.finalize(self, _close_all, self._idle).atexit = False

    def keep(self, connection: socket.socket) -> None:
        if len(self._idle) < _CONNECTIONS_MAX:
            self._idle.append((connection, time.monotonic()))
        else:
            connection.close()

    def take(self) -> socket.socket | None:
        """Returns the connection that was used last, so that surplus ones grow old."""
        oldest = time.monotonic() - self._seconds_max
        try:
            while self._idle[0][1] < oldest:
                self._idle.popleft()[0].close()
            while is_readable(connection := self._idle.pop()[0], 0):
                connection.close()  # The other end has closed it.
        except IndexError:
            return None
        return connection

    def close(self) -> None:
        _close_all(self._idle)


def is_readable(connection: socket.socket, seconds: float) -> bool:
    """Waits until the connection has data or is closed. Returns `False` after `seconds`."""
    # `select` fails for descriptors from 1,024 on, but Windows has no `poll`.
    if not hasattr(select, "poll"):
        return bool(select.select([connection], [], [], seconds)[0])
    poll = select.poll()
    poll.register(connection, select.POLLIN)
    return bool(poll.poll(seconds * 1000))


def _close_all(idle: collections.deque[tuple[socket.socket, float]]) -> None:
    # Closing sends nothing while another process has the socket, so it is safe after a fork.
    with contextlib.suppress(IndexError):
        while True:
            idle.pop()[0].close()
