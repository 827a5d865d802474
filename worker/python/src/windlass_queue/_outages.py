"""Repeats the requests of a running job during an outage, so that the job loses neither an attempt nor time."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import TYPE_CHECKING, TypeVar

from ._errors import StoreFull, WindlassError, in_doubt
from ._http import PROXY_REFUSAL_TIME, Connection, is_from_proxy, is_transient
from ._running import running

if TYPE_CHECKING:
    from ._job import Job

T = TypeVar("T")

#: The first and the longest pause between two tries, in seconds.
_PAUSE_MIN, _PAUSE_MAX = 0.2, 1.0

log = logging.getLogger("windlass")


class _Retries:
    """The tries of one request."""

    def __init__(self, jobs: Sequence[Job], *, waits_for_room: bool) -> None:
        self._jobs, self._waits_for_room = jobs, waits_for_room
        self._refused_at: float | None = None
        self._failures = 0
        self._may_have_effect = False

    @contextlib.contextmanager
    def pausing_timeouts(self) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            for job in self._jobs:
                stack.enter_context(job._outages.request())
            yield

    def pause_after(self, error: WindlassError) -> float:
        """Returns the seconds until the next try, or raises the error."""
        if all(job._stop.is_set() or job._has_returned for job in self._jobs) or not self._may_pass(error):
            if self._may_have_effect and isinstance(error, StoreFull):
                raise in_doubt(error) from error
            raise error
        self._may_have_effect |= not isinstance(error, StoreFull)
        self._failures += 1
        if self._failures == 1:
            log.warning("job %s (%s) waits for the server: %s", self._jobs[0].id, self._jobs[0].kind, error)
        return min(_PAUSE_MIN * self._failures, _PAUSE_MAX)

    def _may_pass(self, error: WindlassError) -> bool:
        if isinstance(error, StoreFull):
            return self._waits_for_room or error._is_outage
        # A node that has lost its queues to another one responds with `store_failed` until it forwards requests.
        if is_transient(error) or error.code == "store_failed":
            return True
        self._refused_at = self._refused_at or time.monotonic()
        is_recent = time.monotonic() < self._refused_at + PROXY_REFUSAL_TIME
        return is_recent and (is_from_proxy(error) or error.code == "internal")

    def run(self, request: Callable[[], T]) -> T:
        with self.pausing_timeouts():
            while True:
                try:
                    return request()
                except WindlassError as error:
                    time.sleep(self.pause_after(error))


def persist(job: Job, request: Callable[[], T]) -> T:
    """Sends a request that the job needs in order to end. Failing the attempt would run a finished step again."""
    return _Retries([job], waits_for_room=True).run(request)


def outlast(server: Connection, request: Callable[[], T]) -> T:
    """Sends a request that is safe to repeat. Inside a handler, it waits for the job's own server to return.

    A quota or a low disk raises at once, because handlers that wait for room could block the jobs that would free it.
    """
    jobs = _jobs_of(server)
    return _Retries(jobs, waits_for_room=False).run(request) if jobs else request()


async def aoutlast(server: Connection, request: Callable[[], Awaitable[T]]) -> T:
    """Like `outlast`."""
    if not (jobs := _jobs_of(server)):
        return await request()
    retries = _Retries(jobs, waits_for_room=False)
    with retries.pausing_timeouts():
        while True:
            try:
                return await request()
            except WindlassError as error:
                await asyncio.sleep(retries.pause_after(error))


def _jobs_of(server: Connection) -> Sequence[Job]:
    """Returns the running jobs if they come from this server. The outage of another server is their own problem."""
    jobs, _ = running.get(((), False))
    own = getattr(jobs[0]._flows, "_server", None) if jobs else None
    return jobs if isinstance(own, Connection) and _nodes(own) & _nodes(server) else ()


def _nodes(server: Connection) -> set[str]:
    return {url.partition("/n/")[0] for url in server.settings.urls}
