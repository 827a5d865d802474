"""Defines the values that `enqueue` and `publish` return."""

from __future__ import annotations

import asyncio
import dataclasses
import math
import time
from collections.abc import Callable
from typing import Any, Generic, TypeVar

from ._backend import Backend
from ._errors import JobFailed, ResultGone, WindlassError
from ._http import in_thread, is_transient
from ._quantities import Duration, seconds

R_co = TypeVar("R_co", covariant=True)

#: The start of the note that is stored in place of a result.
RESULT_NOT_KEPT = "the result was not kept"
#: The longest wait of one request, in seconds. Proxies end requests that are silent for a minute.
_WAIT_MAX = 25.0
#: The first and the longest pause between two polls, in seconds.
_POLL_MIN, _POLL_MAX = 0.005, 0.5


@dataclasses.dataclass(frozen=True)
class Published:
    """A published message. `queues` is the number of queues that received it, or `None` inside a transaction."""

    id: str
    queues: int | None


@dataclasses.dataclass(frozen=True)
class Status:
    """The state of a job at one moment."""

    #: `scheduled`, `ready`, `running`, `retrying`, `succeeded`, `dead`, `cancelled` or `expired`.
    state: str
    #: The number of attempts used, including a running one.
    attempt: int
    #: The percentage and message that the running attempt last reported.
    progress: tuple[int, str] | None
    #: Why the job is in this state, for example its last error.
    reason: str


@dataclasses.dataclass(slots=True, eq=False)
class Handle(Generic[R_co]):
    """An enqueued job."""

    id: str
    queue: str
    #: Whether a job with this id, idempotency key or unique key already existed. `id` is then that job's id.
    duplicate: bool
    _backend: Backend = dataclasses.field(repr=False)
    _decode: Callable[[Any], R_co] = dataclasses.field(repr=False)
    #: Whether the job may not have reached the server yet, because it is part of a transaction.
    _deferred: bool = dataclasses.field(default=False, repr=False)

    def result(self, timeout: Duration | None = None) -> R_co:
        """Waits until the job has ended, also across outages of the server, and returns its result.

        Raises `JobFailed`, `ResultGone`, or `TimeoutError` after `timeout`. By default there is no time limit.
        """
        wait = _Wait(self, timeout)
        while (job := wait.poll(min(wait.remaining(), _WAIT_MAX))) is None:
            time.sleep(wait.next_pause())
        return self._result_of(job)

    async def aresult(self, timeout: Duration | None = None) -> R_co:
        """Like `result`. It polls, so it holds no thread while it waits."""
        wait = _Wait(self, timeout)
        while (job := await in_thread(wait.poll, 0)) is None:
            await asyncio.sleep(wait.next_pause())
        return self._result_of(job)

    def status(self) -> Status:
        """Returns the job's current state. Raises `WindlassError` with the code `not_found` for an unknown job."""
        job = self._backend.get(self.id, self.queue)
        assert job is not None
        progress = job.get("progress")
        return Status(job["state"], job["attempt"], (progress[0], progress[1]) if progress else None, job["reason"])

    async def astatus(self) -> Status:
        """Like `status`."""
        return await in_thread(self.status)

    def cancel(self) -> None:
        """Cancels a waiting job, or asks a running one to stop. The error for an ended job has the code `conflict`."""
        self._backend.cancel(self.id, self.queue)

    async def acancel(self) -> None:
        """Like `cancel`."""
        await in_thread(self.cancel)

    def _result_of(self, job: dict[str, Any]) -> R_co:
        state, reason = job["state"], job["reason"]
        if state != "succeeded":
            raise JobFailed(f"job {self.id} is {state}{': ' if reason else ''}{reason}", state, reason)
        # A job has no kind once the server keeps only its final state.
        if not job["kind"]:
            raise _gone(f"job {self.id} succeeded, but the server no longer has its result")
        if job["result"] is None and reason.startswith(RESULT_NOT_KEPT):
            raise ResultGone(f"job {self.id} succeeded, but {reason}", "result_gone")
        return self._decode(job["result"])


def _gone(problem: str) -> ResultGone:
    return ResultGone(f'{problem}; to keep a job after its end, set an option such as retention="1d"', "result_gone")


class _Wait:
    """The state of one call of `result` or `aresult`."""

    def __init__(self, handle: Handle[Any], timeout: Duration | None) -> None:
        self._handle = handle
        self._timeout = math.inf if timeout is None else seconds(timeout, "timeout", clamp=True)
        self._deadline = time.monotonic() + self._timeout
        self._pause = _POLL_MIN
        self._error: WindlassError | None = None

    def remaining(self) -> float:
        return max(0.0, self._deadline - time.monotonic())

    def poll(self, wait: float) -> dict[str, Any] | None:
        handle, self._error = self._handle, None
        try:
            return handle._backend.get(handle.id, handle.queue, wait)
        except WindlassError as error:
            if error.code == "not_found" and not handle._deferred:
                raise _gone(f"the queue {handle.queue} has no job {handle.id}") from None
            if error.code != "not_found" and not is_transient(error):
                raise
            self._error = error
            return None

    def next_pause(self) -> float:
        if self.remaining() == 0:
            cause = f": {self._error}" if self._error else ""
            raise TimeoutError(f"job {self._handle.id} has not ended within {self._timeout:g} s{cause}")
        self._pause = min(self._pause * 1.5, _POLL_MAX)
        return min(self._pause, self.remaining())
