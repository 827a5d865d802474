"""Repeats the requests of a running job during an outage, so that the job loses neither an attempt nor time."""

import contextlib
import math
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import TypeVar

from .._core import RunningJob, running
from .._errors import WindlassError, is_from_proxy, is_transient
from .connection import Connection
from .retries import Retries

T = TypeVar("T")

#: How long a worker repeats a request that a proxy refuses, in seconds. After that, its content is the likely cause.
PROXY_REFUSAL_TIME = 60.0


@contextlib.contextmanager
def _waiting(jobs: Sequence[RunningJob], is_temporary: Callable[[WindlassError], bool]) -> Iterator[Retries]:
    """Pauses the timeouts of the jobs, and yields retries that last as long as they run."""
    refused_at = math.inf

    def may_repeat(error: WindlassError) -> bool:
        nonlocal refused_at
        if all(job.stop.is_set() or job.has_returned for job in jobs):
            return False
        if is_temporary(error):
            return True
        refused_at = min(refused_at, now := time.monotonic())
        return now < refused_at + PROXY_REFUSAL_TIME and (is_from_proxy(error) or error.code == "internal")

    with contextlib.ExitStack() as stack:
        for job in jobs:
            stack.enter_context(job.outages.request())
        yield Retries(may_repeat, warning=f"{jobs[0]} waits for the server")


def persist(job: RunningJob, request: Callable[[], T]) -> T:
    """Sends a request that the job needs in order to end. Failing the attempt would run a finished step again."""
    with _waiting([job], is_transient) as retries:
        return retries.run(request)


def outlast(server: Connection, request: Callable[[], T]) -> T:
    """Sends a request that is safe to repeat. Inside a handler, it waits for the job's own server to return.

    A quota or a low disk raises at once, because handlers that wait for room could block the jobs that would free it.
    """
    if not (jobs := _jobs_of(server)):
        return request()
    with _waiting(jobs, _is_not_quota) as retries:
        return retries.run(request)


async def aoutlast(server: Connection, request: Callable[[], Awaitable[T]]) -> T:
    """Like `outlast`."""
    if not (jobs := _jobs_of(server)):
        return await request()
    with _waiting(jobs, _is_not_quota) as retries:
        return await retries.arun(request)


def _is_not_quota(error: WindlassError) -> bool:
    return is_transient(error) and error.reason != "store_full"


def _jobs_of(server: Connection) -> Sequence[RunningJob]:
    """Returns the running jobs if they come from this server. A handler does not wait for other servers."""
    jobs = running.get()
    return jobs if jobs and _nodes(jobs[0].flows.urls) & _nodes(server.settings.urls) else ()


def _nodes(urls: Sequence[str]) -> set[str]:
    return {url.partition("/n/")[0] for url in urls}
