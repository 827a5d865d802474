"""Returns the open waits of a run in the order of their ends, and suspends the job once every branch waits.

The waits form a queue, and only its head acts. Every run therefore has the same winner in a race.
"""

import asyncio
import bisect
import dataclasses
import math
import threading
import time
import weakref
from concurrent.futures import Future
from typing import Any

from .._core import has_event_loop, offload, wait_for_future, warn_once
from .._errors import ignoring
from .._transport import persist
from .branches import Branch, current_branch, is_working, join_of
from .run import Calls, Run
from .scopes import Scope
from .table import Key, StepTable
from .tasks import can_list_tasks, tasks_of

#: The server's limit for the waits of one request.
_WAITS_MAX = 256
#: How long an outcome may take to reach the branch that awaits it: in iterations of the event loop, of which each
#: nested task needs two, or in seconds between threads.
_SETTLE_ITERATIONS, _SETTLE_TIME = 16, 0.05
#: How long work outside steps delays a wait, in seconds. The longer time applies if the wait may have lost a race.
_WORK_TIME, _WORK_TIME_AFTER_RACE = 2.0, 60.0


@dataclasses.dataclass(eq=False)
class _Wait:
    key: Key
    #: The wait as the HTTP API takes it.
    body: dict[str, Any]
    scope: Scope
    branch: Branch
    #: The version of the run at which it was opened.
    since: int
    deadline: float
    #: The future that the owner of the scope was awaiting at that time.
    join: object
    is_sent: bool = False
    #: Completed when the wait becomes the head, or its turn ends.
    woken: Future[None] = dataclasses.field(default_factory=Future)

    def wake(self) -> None:
        if not self.woken.done():
            self.woken.set_result(None)


async def _settle() -> None:
    for _ in range(_SETTLE_ITERATIONS):
        await asyncio.sleep(0)


class Waits:
    def __init__(self, run: Run, table: StepTable) -> None:
        self._run, self._job, self._table = run, run.job, table
        self._queue: list[_Wait] = []
        #: The calls that are loading the job's steps. One of them may be the winner of a race.
        self.loading: Calls = {}
        #: The branches that have called a step or wait.
        self.branches = weakref.WeakSet([run.root.owner])
        #: The tasks that are older than the open waits. They may be background tasks that never end.
        self._older_tasks: set[Branch] = set()
        #: The version of the run at which the handler last got an outcome, and the branch that got it.
        self.last_outcome = 0, run.root.owner

    async def wait(self, body: dict[str, Any], scope: Scope) -> dict[str, Any]:
        """Returns the entry of the wait once it has ended. It is cancelled when the turn `scope` returns."""
        run, key = self._run, Key("waits", body["name"])
        deadline = body.get("until_ms", time.time() * 1000 + body.get("timeout_ms", math.inf))
        deadline = self._table.get(key).get("deadline") or deadline
        wait = _Wait(key, body, scope, current_branch(), run.version, deadline, join_of(scope.owner))
        with run:
            if not self._queue and wait.branch is not scope.owner:
                self._older_tasks = tasks_of(self._job)
            bisect.insort(self._queue, wait, key=self._rank)
        try:
            while not await self._advance(wait):
                pass
            self._table.pass_wait(key)
            return self._table.get(key)
        finally:
            with run:
                self._queue.remove(wait)
                if self._queue:
                    self._queue[0].wake()

    def end_turn(self, scope: Scope) -> None:
        with self._run:
            scope.has_returned = True
            for wait in self._queue:
                wait.wake()

    def _rank(self, wait: _Wait) -> tuple[Any, ...]:
        end = self._table.end_of(wait.key)
        return (0, *end) if end else (1, wait.deadline)

    async def _advance(self, wait: _Wait) -> bool:
        """Waits for one event, or sends one request. Returns whether the wait may return."""
        run = self._run
        with run.lock:
            version, has_ended = run.version, bool(self._table.end_of(wait.key))
            may_act = run.is_active() and not self.loading and (has_ended or not run.running)
            if any(scope.has_returned for scope in wait.scope.chain()):
                raise asyncio.CancelledError
            is_head, wait.woken = wait is self._queue[0], Future()
        if not is_head:
            await wait_for_future(wait.woken)
        elif not may_act:
            await run.until(lambda: run.version != version)
        else:
            await self._let_branches_run(wait, has_ended, version)
            with run.lock:
                if run.version != version:
                    return False
                # A wait that this run has not sent may have ended before this one.
                others = [it for it in self._queue[1:] if not (has_ended and it.is_sent)]
                if has_ended and all(self._table.end_of(it.key) for it in reversed(others)):
                    return True
                run.is_asking = True
            # The request ends that state, so it must be sent even if this task is cancelled.
            await offload(self._send, [wait, *others][:_WAITS_MAX], shielded=True)
        return False

    async def _let_branches_run(self, wait: _Wait, has_ended: bool, version: int) -> None:
        """Returns at the next transition, or once the other branches are blocked or have had their time."""
        run, began = self._run, time.monotonic()

        def has_changed() -> bool:
            return run.version != version

        if has_event_loop():
            await _settle()
        elif len(self._queue) > 1 or wait.branch not in (wait.scope.owner, has_ended and self.last_outcome[1]):
            await run.until(has_changed, _SETTLE_TIME)
        while not has_changed() and (limit := self._time_for_work(wait, has_ended)):
            if (elapsed := time.monotonic() - began) >= min(limit, (self._job.deadline - began) / 2):
                if limit > _WORK_TIME and not has_ended:
                    warn_once(self._job.kind, "%s works outside a step beside the wait %r; use a step", wait.key.name)
                return
            # The end of such work causes no transition unless a step or wait follows.
            await run.until(has_changed, _SETTLE_TIME + elapsed / 4)
            if has_event_loop() and not self._time_for_work(wait, has_ended):
                # No branch appears to work while the end of a task is on its way to the one that awaits it.
                await _settle()

    def _time_for_work(self, wait: _Wait, has_ended: bool) -> float:
        """Returns how long the head must give way to branches that work outside steps, or 0 if there is none."""
        run, owner, may_have_lost = self._run, wait.scope.owner, wait.since < self.last_outcome[0]
        # An ended wait gives way only if its turn has gone on without it, because it would take the next turn's signal.
        if has_ended and not (may_have_lost and wait.scope.turns):
            return 0
        with run.lock:
            waiting, known = {*run.blocked, *(it.branch for it in self._queue)}, set(self.branches)
        has_thread = any(isinstance(it, threading.Thread) for it in waiting)
        has_gone_on = (
            may_have_lost
            and owner not in waiting
            and (join_of(owner) is not wait.join or is_working(owner, has_thread))
        )
        if has_ended and not has_gone_on:
            return 0
        branches = (known if run.root.owner in waiting else known | tasks_of(self._job)) - {threading.current_thread()}
        if working := {
            it for it in branches - waiting if is_working(it, has_thread and not (has_gone_on and it is owner))
        }:
            return _WORK_TIME_AFTER_RACE if may_have_lost and working - (self._older_tasks - known) else _WORK_TIME
        return _WORK_TIME if has_gone_on and not can_list_tasks() else 0

    def _send(self, waits: list[_Wait]) -> None:
        run, job, table, ended = self._run, self._job, self._table, []
        # An older server gets only the first wait.
        waits.sort(key=lambda it: not any(table.end_of(Key("waits", name)) for name in it.body.get("signals", ())))
        try:
            # An earlier try of this request may have suspended the job, which ends its lease.
            with ignoring("stale_lease"):
                ended = persist(job, lambda: job.flows.wait(job, [it.body for it in waits]))
            for wait in waits:
                wait.is_sent = True
            if not ended:
                table.warn_if_new([it.key for it in waits])
                run.end("suspended", waits[0].key.name)
        finally:
            with run:
                run.is_asking = False
                for entry in ended:
                    table.put_end(entry)
                self._queue.sort(key=self._rank)
                for wait in self._queue:
                    wait.wake()
