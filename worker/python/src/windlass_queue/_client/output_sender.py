"""Sends the output and progress of all running jobs of a process to one namespace, one request at a time."""

import collections
import contextlib
import dataclasses
import math
import os
import threading
import time
import weakref
from concurrent.futures import Future
from typing import NamedTuple

from .._core import Leased, encode_json, start_thread, warn_once
from .._errors import WindlassError, is_from_proxy, is_outage, malformed
from .._transport import PROXY_REFUSAL_TIME, Connection, Repeatable, Retries

#: The memory for the unsent events of one job, and the part of it that each event needs in addition to its text.
BUFFER_BYTES_MAX, _EVENT_OVERHEAD = 8 * 1024 * 1024, 128
#: Further memory for discards, without which readers would keep wrong values.
_DISCARD_RESERVE = 128 * 1024
#: The limits of one request. The size is below the usual limit of proxies, and also limits the number of events.
_JOBS_MAX, _REQUEST_BYTES_MAX = 1_000, 768 * 1024
#: How long values are gathered, and the interval of progress reports without other output, in seconds.
_GATHER_TIME, _PROGRESS_INTERVAL = 0.01, 0.2
#: How long the idle thread stays, in seconds.
_IDLE_TIME = 5.0
_PROGRESS = b'{"progress"'


@dataclasses.dataclass(eq=False)
class _Buffer:
    """The unsent events of one run. A dropped event has a number too, so that the server sees the gap."""

    id: str
    lease: str
    events: collections.deque[tuple[int, bytes]] = dataclasses.field(default_factory=collections.deque)
    size: int = 0
    #: The number of events so far, up to the last one that is not progress, and up to the last one that was sent.
    produced: int = 0
    values_end: int = 0
    sent: int = 0
    #: The progress reports that have left the buffer. The server's index does not count them.
    reports: int = 0
    #: Each future is completed when `sent` reaches its number.
    flushes: dict[int, Future[None]] = dataclasses.field(default_factory=dict)
    is_stale: bool = False


class _Part(NamedTuple):
    """Successive events of one run. A part without events reports a gap."""

    buffer: _Buffer
    first: int
    server_index: int
    events: list[bytes]

    def encode(self) -> bytes:
        head = encode_json({"id": self.buffer.id, "lease": self.buffer.lease, "index": self.server_index})
        return b'%b,"events":[%b]}' % (head[:-1], b",".join(self.events))


class OutputSender:
    """It has a thread only while jobs produce output."""

    def __init__(self, server: Connection) -> None:
        self._server, self._pid = server, os.getpid()
        # It is re-entrant, because a signal handler or finaliser may log.
        self._lock = threading.RLock()
        self._changed = threading.Condition(self._lock)
        self._buffers: weakref.WeakKeyDictionary[Leased, _Buffer] = weakref.WeakKeyDictionary()
        #: The monotonic time at which each buffer with unsent events is due.
        self._due: dict[_Buffer, float] = {}
        self._has_thread = self.is_closed = False
        self._refused_since = math.inf

    def add(self, job: Leased, event: bytes | None) -> None:
        """Queues an encoded event, or with `None` counts a dropped one."""
        if os.getpid() != self._pid:
            return  # A fork of the handler would use the same indexes as the handler.
        with self._lock:
            buffer = self._buffers.get(job) or self._buffers.setdefault(job, _Buffer(job.id, job.lease))
            if buffer.is_stale:
                return
            now, events = time.monotonic(), buffer.events
            if event is not None and event.startswith(_PROGRESS):
                is_full = buffer.size > BUFFER_BYTES_MAX
                if events and events[-1][1].startswith(_PROGRESS) and (is_full or events[-1][0] >= buffer.values_end):
                    buffer.size += len(event) - len(events[-1][1])
                    events[-1] = events[-1][0], event
                    return
                due = now - now % _PROGRESS_INTERVAL + _PROGRESS_INTERVAL
            else:
                due, buffer.values_end = now - now % _GATHER_TIME + _GATHER_TIME, buffer.produced + 1
                reserve = _DISCARD_RESERVE if event and event.startswith(b'{"discard"') else 0
                event = None if buffer.size > BUFFER_BYTES_MAX + reserve else event
            if event is not None:
                events.append((buffer.produced, event))
                buffer.size += len(event) + _EVENT_OVERHEAD
            buffer.produced += 1
            self._schedule(buffer, due)

    def flush(self, job: Leased, with_progress: bool = True) -> Future[None] | None:
        """Sends the job's events at once. Returns `None` if there is nothing to wait for."""
        if (buffer := self._buffers.get(job)) is None:
            return None
        with self._lock:
            if buffer.sent >= (end := buffer.produced if with_progress else buffer.values_end):
                return None
            self._schedule(buffer, 0)
            return buffer.flushes.setdefault(end, Future()) if self._has_thread else None

    def _schedule(self, buffer: _Buffer, due: float) -> None:
        if due < self._due.get(buffer, math.inf):
            self._due[buffer] = due
            self._changed.notify()
        if not self._has_thread:
            with contextlib.suppress(RuntimeError):  # The process has too many threads, which must not fail the job.
                start_thread("output", self._run)
                self._has_thread = True

    def _run(self) -> None:
        while parts := self._take():
            stale, flushed = self._send(parts), []
            with self._lock:
                for position, (buffer, first, _, events) in enumerate(parts):
                    if stale is not None and position in stale:
                        buffer.events.clear()
                        buffer.is_stale, buffer.sent = True, buffer.produced
                    # After refused events, one more part reports the gap.
                    elif stale is not None or not events:
                        buffer.sent = first + len(events)
                    flushed += [buffer.flushes.pop(end) for end in list(buffer.flushes) if end <= buffer.sent]
                    if buffer.sent == buffer.produced:
                        self._due.pop(buffer, None)
                    elif buffer.flushes or buffer not in self._due:
                        self._due[buffer] = 0
            for future in flushed:
                future.set_result(None)

    def _take(self) -> list[_Part]:
        """Waits for the events of the next request. If there are none, the thread must end."""
        parts: list[_Part] = []
        with self._lock:
            while (delay := min(self._due.values(), default=math.inf) - (now := time.monotonic())) > 0:
                if not self._changed.wait(min(delay, _IDLE_TIME)) and not self._due:
                    self._has_thread = False
                    return []
            room = _REQUEST_BYTES_MAX
            for buffer in [it for it, due in self._due.items() if due <= now][:_JOBS_MAX]:
                del self._due[buffer]
                first = buffer.events[0][0] if buffer.events else buffer.produced
                parts.append(part := _Part(buffer, first, first - buffer.reports, []))
                while room > 0 and buffer.events and buffer.events[0][0] == part.first + len(part.events):
                    part.events.append(event := buffer.events.popleft()[1])
                    buffer.reports += event.startswith(_PROGRESS)
                    buffer.size -= len(event) + _EVENT_OVERHEAD
                    room -= len(event) + _EVENT_OVERHEAD
                if room <= 0:
                    break
        return parts

    def _send(self, parts: list[_Part]) -> list[int] | None:
        """Returns the positions of the parts whose leases have ended, or `None` if the request was refused."""
        has_values = any(part.first < part.buffer.values_end for part in parts)
        body = Repeatable(b'{"jobs":[%b]}' % b",".join(part.encode() for part in parts))
        try:
            return Retries(lambda error: self._may_repeat(error, has_values)).run(lambda: self._post(body))
        except WindlassError as error:
            if has_values:
                warn_once(str(error), "the output of jobs is dropped: %s")
        return None if has_values else []

    def _post(self, body: bytes) -> list[int]:
        response = self._server.send("POST", "/output", body)
        if not isinstance(response, dict) or not isinstance(stale := response.get("stale"), list):
            raise malformed("the response to POST /output lacks stale")
        self._refused_since = math.inf
        return stale

    def _may_repeat(self, error: WindlassError, has_values: bool) -> bool:
        """Some proxies refuse requests during an outage. One that never passes this route must not block the jobs."""
        if is_outage(error) or self.is_closed:
            return not self.is_closed
        if not (has_values and is_from_proxy(error)) or error.status == 413:
            return False
        self._refused_since = min(self._refused_since, now := time.monotonic())
        return now < self._refused_since + PROXY_REFUSAL_TIME
