"""The state machine of one run, which lets steps, waits and the end of the run take turns.

| state | attribute | a new step |
|---|---|---|
| active | | begins |
| a request that may suspend the job is in flight | `is_asking` | is blocked |
| the outcome of the attempt is fixed | `error` | raises that error |
| the job is suspended or will be released | `ending` | raises `Suspended` |
| the handler has ended | `is_closed` | is cancelled |

Every transition happens inside `with run:`, which wakes the tasks and threads that are blocked in `until`.
"""

import asyncio
import contextlib
import math
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import Literal, NamedTuple

from .._core import RunningJob, wait_for_future
from .._errors import Suspended
from .branches import Branch, current_branch
from .scopes import Scope

#: How long a suspended handler may clean up, in seconds. It is then stopped like any handler that has lost
#: its lease.
_UNWIND_TIME = 5.0

#: Why a run ends early. `suspended`: the server has ended the lease. `released`: the worker returns the job
#: to its queue. `compensated`: the function of `on_cancel` has returned.
Cause = Literal["suspended", "released", "compensated"]
#: A set of calls in progress. The key is the version of the run at which a call began, in ascending order,
#: and the value is its `Scope.turns`.
Calls = dict[int, str]


class Ending(NamedTuple):
    """Why a run ends before its handler returns."""

    cause: Cause
    #: The step or wait at which it ends.
    name: str
    at: float


class Run:
    def __init__(self, job: RunningJob, handler: Branch) -> None:
        self.job, self.root, self.lock = job, Scope(handler), threading.RLock()
        self.is_asking = self.is_closed = False
        self.error: Exception | None = None
        self.ending: Ending | None = None
        #: The number of transitions so far.
        self.version = 0
        #: The number of steps and saves in progress. The job is not suspended while there are any, because
        #: their results could no longer be stored.
        self.running = 0
        #: The branches that are blocked until the next transition.
        self.blocked: dict[Branch, Future[None]] = {}

    def __enter__(self) -> None:
        self.lock.acquire()

    def __exit__(self, *_: object) -> None:
        self.notify()
        self.lock.release()

    def notify(self) -> None:
        with self.lock:
            self.version += 1
            while self.blocked:
                self.blocked.pop(next(iter(self.blocked))).set_result(None)

    async def until(self, condition: Callable[[], object], timeout: float = math.inf) -> bool:
        """Tests the condition under the lock after each transition. Returns `False` after `timeout` seconds."""
        deadline = time.monotonic() + timeout
        while True:
            with self.lock:
                if (is_met := bool(condition())) or time.monotonic() >= deadline:
                    return is_met
                woken = self.blocked[branch := current_branch()] = Future()
            try:
                await wait_for_future(woken, deadline - time.monotonic())
            finally:
                with self.lock:
                    self.blocked.pop(branch, None)

    @contextlib.contextmanager
    def counting(self, calls: Calls) -> Iterator[int]:
        with self:
            calls[number := self.version] = self.root.current().turns
        try:
            yield number
        finally:
            with self:
                del calls[number]

    def end(self, cause: Cause, name: str) -> None:
        with self:
            if self.ending is None or cause == "suspended":
                self.ending = Ending(cause, name, time.monotonic())

    def fail(self, error: Exception) -> Exception:
        """Ends the attempt with this error even if the handler catches it, and returns the error."""
        with self:
            if not self.is_closed:
                self.error = self.error or error
        return error

    def close(self) -> None:
        with self:
            self.is_closed = True

    def expects_lost_lease(self) -> bool:
        """Whether the end of the lease is expected, so that it must not stop the handler.

        A suspension ends the lease, and a heartbeat may report that before the wait gets its response.
        """
        if self.ending is None:
            return self.is_asking
        return bool(self.running) or time.monotonic() < self.ending.at + _UNWIND_TIME

    def is_in_step(self) -> bool:
        return self.root.current().step is not None

    def check_alive(self) -> None:
        # A job that is about to be released still has its lease, so a running step may still begin steps
        # inside it.
        if self.ending and not (self.ending.cause == "released" and self.is_in_step()):
            raise Suspended(self.ending.name)
        if self.job.stop.is_set() or self.job.has_returned or (self.is_closed and not self.is_in_step()):
            raise asyncio.CancelledError

    def check_not_failed(self) -> None:
        if self.error and not self.ending and not self.is_in_step():
            raise self.error

    def is_active(self) -> bool:
        """Whether a step may begin, which it may not while a request that can suspend the job is in flight.

        Raises if the run has ended or failed.
        """
        self.check_alive()
        self.check_not_failed()
        return not self.is_asking

    def is_idle(self) -> bool:
        return self.is_active() and not self.running

    async def working(self, step: str | None = None) -> contextlib.AbstractContextManager[None]:
        """Waits until work may begin, and returns a context inside which the job is not suspended.

        If `step` is given and the worker is stopping or the job has expired, this ends the run instead.
        """
        scope = self.root.current()

        def begin() -> bool:
            # A stopping worker begins no step, because it might have to interrupt the step, which would then
            # run twice.
            if step and (self.job.is_worker_stopping or self.job.has_expired) and not self.is_in_step():
                if self.is_idle():
                    self.end("released", step)
                    raise Suspended(step)
            elif self.is_active():
                self._add_work(scope, 1)
                return True
            return False

        await self.until(begin)
        return self._ending_work(scope)

    @contextlib.contextmanager
    def _ending_work(self, scope: Scope) -> Iterator[None]:
        try:
            yield
        finally:
            self._add_work(scope, -1)
        # Raise `Suspended` only when no step is running. A running step may need the value of the step that
        # has just ended, or a lock that its caller holds.
        if self.ending and not self.running:
            self.check_alive()

    def _add_work(self, scope: Scope, count: int) -> None:
        with self:
            self.running += count
            scope.add_active(count)
