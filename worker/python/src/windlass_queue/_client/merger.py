"""Merges concurrent enqueues into batches. It uses no timer: jobs gather only while requests are in flight."""

import asyncio
import collections
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from .._errors import WindlassError, in_doubt, is_outage
from .._transport import PAUSE_MAX, QUICK_WAIT, UPGRADED_MAX, Connection, FrameExchange, Repeatable, entries_of
from .waiter import Waiter, settle

#: The server's response for one job.
Entry = dict[str, Any]

#: The requests in flight for one queue, and for all queues.
_QUEUE_REQUESTS_MAX, REQUESTS_MAX = 2, 8
#: The limits of a merged request. By default, nginx refuses a body of more than 1 MiB.
_JOBS_MAX, _BYTES_MAX = 1_000, 512 * 1024


def post_jobs(request: Callable[..., Any], jobs: Sequence[bytes], **options: Any) -> list[Entry]:
    """Sends the encoded jobs of one queue, which the server stores all or none."""
    if len(jobs) == 1:
        response = {"jobs": [request("POST", "/jobs", Repeatable(jobs[0]), **options)]}
    else:
        response = request("POST", "/jobs/batch", Repeatable(b'{"jobs":[%b]}' % b",".join(jobs)), **options)
    return entries_of(response, "jobs", len(jobs), "id")


def _frame_body(jobs: list[bytes]) -> bytes:
    return jobs[0] if len(jobs) == 1 else b"[%b]" % b",".join(jobs)


class _Pending(Waiter[Entry]):
    __slots__ = ("data", "may_be_stored", "since")

    def __init__(self, data: bytes, is_async: bool) -> None:
        super().__init__(is_async)
        self.data = data
        #: The monotonic time from which the timeout of this call counts.
        self.since = time.monotonic()
        self.may_be_stored = False


class Merger:
    """The enqueues of one process to one namespace. Each call has its own outcome and its own timeout."""

    def __init__(self, server: Connection) -> None:
        self._server = server
        # A signal handler may enqueue while its thread holds the lock.
        self._lock = threading.RLock()
        #: The jobs that wait for a request, by queue. The queues take turns in this order.
        self._pending: dict[str, collections.deque[_Pending]] = {}
        #: The queue of each request that is in flight or about to be.
        self._in_flight: list[str] = []
        #: The requests for which an event loop waits itself. No other call waits for them, because it may be blocking
        #: that loop.
        self._awaited: list[FrameExchange] = []
        self._senders = ThreadPoolExecutor(REQUESTS_MAX + UPGRADED_MAX, "windlass-enqueue")

    def enqueue(self, queue: str, data: bytes) -> Entry:
        with self._lock:
            pending = None
            if queue not in self._pending and self._has_room(queue):
                self._in_flight.append(queue)
            else:
                pending = _Pending(data, is_async=False)
                self._pending.setdefault(queue, collections.deque()).append(pending)
        if pending is not None:
            entry = pending.wait()
            assert entry is not None
            return entry
        # A lone call needs no other thread.
        try:
            if (begun := self._server.send_frame(data)) is None:
                return self._post([data])[0]
            since = time.monotonic()
            if (id := begun.confirmation()) is None:
                return self._post([data], since, begun)[0]
            self._server.responded_at = since
            return {"id": id}
        finally:
            if (following := self._finish(queue)) is not None:
                self._start(self._drain, following)

    async def aenqueue(self, queue: str, data: bytes) -> Entry:
        is_lone = not self._in_flight and len(self._awaited) < _QUEUE_REQUESTS_MAX
        if not is_lone or (begun := self._server.send_frame(data)) is None:
            return await self._await_sender(queue, data)
        # A lone call needs another thread only if its response is late or unusual.
        self._awaited.append(begun)
        try:
            id = await begun.aconfirmation()
        except asyncio.CancelledError:
            self._resume(data, begun).is_done = True
            raise
        except BaseException:
            begun.close()
            raise
        finally:
            self._awaited.remove(begun)
        if id is not None:
            self._server.responded_at = time.monotonic()
            return {"id": id}
        entry = await self._resume(data, begun).await_()
        assert entry is not None
        return entry

    def _resume(self, data: bytes, begun: FrameExchange) -> _Pending:
        """Lets a thread finish a request that an event loop has begun."""
        pending = _Pending(data, is_async=True)
        # The time for which the loop was blocked does not count towards the timeout.
        pending.since -= QUICK_WAIT
        self._start(self._send, [pending], begun)
        return pending

    async def _await_sender(self, queue: str, data: bytes) -> Entry:
        pending = _Pending(data, is_async=True)
        with self._lock:
            # If jobs are pending, a sender is about to take them, or will once its request has ended.
            is_first = queue not in self._pending and self._has_room(queue)
            self._pending.setdefault(queue, collections.deque()).append(pending)
            if is_first:
                self._in_flight.append(queue)
        if is_first:
            self._start(self._drain, queue)
        entry = await pending.await_()
        assert entry is not None
        return entry

    def _has_room(self, queue: str) -> bool:
        return len(self._in_flight) < REQUESTS_MAX and self._in_flight.count(queue) < _QUEUE_REQUESTS_MAX

    def _finish(self, queue: str) -> str | None:
        """Ends a request. If it returns a queue, the caller must send the next request for that queue."""
        with self._lock:
            self._in_flight.remove(queue)
            following = next(filter(self._has_room, self._pending), None) if self._pending else None
            if following is not None:
                self._in_flight.append(following)
            return following

    def _start(self, send: Callable[..., None], *args: object) -> None:
        try:
            self._senders.submit(send, *args)
        except RuntimeError:
            # The main thread has ended, but other threads and exit handlers may still enqueue.
            send(*args)

    def _drain(self, queue: str | None) -> None:
        while queue is not None:
            if batch := self._take(queue):
                self._send(batch)
            queue = self._finish(queue)

    def _take(self, queue: str) -> list[_Pending]:
        batch: list[_Pending] = []
        with self._lock:
            waiting, size = self._pending.pop(queue, None), 0
            while waiting and len(batch) < _JOBS_MAX and (not batch or size + len(waiting[0].data) <= _BYTES_MAX):
                # A call that was cancelled in time enqueues nothing.
                if not (pending := waiting.popleft()).is_done:
                    batch.append(pending)
                    size += len(pending.data)
            if waiting:
                self._pending[queue] = waiting
        return batch

    def _post(self, jobs: list[bytes], since: float | None = None, begun: FrameExchange | None = None) -> list[Entry]:
        entries = post_jobs(self._server.request_at_once, jobs, since=since, begun=begun)
        if begun is None:
            self._server.note_http_enqueue(sum(map(len, jobs)) + len(jobs) + 1)
        return entries

    def _send(self, batch: list[_Pending], begun: FrameExchange | None = None) -> None:
        """Settles every call of the batch. The jobs have ids, so they may be sent any number of times."""
        parts = [batch]
        while parts:
            part = parts.pop()
            for pending in part:
                if not pending.may_be_stored:
                    pending.since = max(pending.since, self._server.responded_at)
            try:
                jobs = [pending.data for pending in part]
                first, begun = begun or self._server.send_frame(_frame_body(jobs)), None
                settle(zip(part, self._post(jobs, part[0].since, first), strict=True))
            except WindlassError as error:
                parts += self._after_error(part, error)
            except Exception as error:  # noqa: BLE001  The callers must not wait for ever.
                settle((pending, error) for pending in part)

    def _after_error(self, part: list[_Pending], error: WindlassError) -> list[list[_Pending]]:
        """Fails the calls that the error concerns, and returns the parts to send next, the first one last."""
        if is_outage(error):
            # The request has used up the time of its oldest job. Later jobs have more.
            latest = time.monotonic() + (error.retry_after or PAUSE_MAX) - self._server.settings.timeout
            count = max(1, sum(pending.since <= latest for pending in part))
        elif len(part) > 1 and error.status not in (0, 401, 503):
            # The server refuses a whole batch because of one job. After its own failure, it may have stored them.
            for pending in part:
                pending.may_be_stored |= error.effect != "none"
            return [part[len(part) // 2 :], part[: len(part) // 2]]
        else:
            count = len(part)
        settle((pending, in_doubt(error) if pending.may_be_stored else error) for pending in part[:count])
        for pending in part[count:]:
            pending.may_be_stored |= error.effect != "none"
        return [part[count:]] if count < len(part) else []
