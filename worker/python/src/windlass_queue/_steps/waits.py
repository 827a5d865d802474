"""Returns the waits of a run in the order of their ends, and suspends the job once every branch waits.

The waits form a queue, and only the first of them, the head, returns or sends a request. Every run therefore
has the same winner in a race. In an ordered run, saved steps also wait in that queue before they return, and
while the job cannot be suspended, the head polls the server for the ends of the open waits.
"""

import asyncio
import bisect
import contextlib
import dataclasses
import itertools
import math
import secrets
import threading
import time
import weakref
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any

from .._core import has_event_loop, offload, pause, wait_for_future, warn_once
from .._errors import Dead, Suspended, ignoring
from .._transport import persist
from .branches import Branch, current_branch, depends_on, is_queued_at_lock, is_working, join_of, waits_for_others
from .order import Order
from .races import LOCK_ADVICE
from .run import Calls, Run
from .scopes import Scope
from .table import RESUME, Key, StepTable
from .tasks import can_list_tasks, tasks_of
from .timers import timed_tasks

#: The server's limit for the waits of one request.
_WAITS_MAX = 256
#: How long an outcome may take to reach the branch that awaits it. With an event loop, this is a number of
#: iterations, and each level of nested tasks needs two. Between threads, it is a time in seconds.
_SETTLE_ITERATIONS, _SETTLE_TIME = 16, 0.05
#: Shorter delays for steps, which are far more frequent than waits: the iterations of the event loop in which
#: new tasks start, and the seconds in which a thread of a pool reacts.
_START_ITERATIONS, _POOL_SETTLE_TIME = 4, 0.005
#: How often a job that is not suspended asks about its open waits, in seconds.
_POLL_TIME = 0.5
#: How long a wait is delayed while other branches work outside steps, in seconds. The longer time applies if
#: the wait may have lost a race.
_WORK_TIME, _WORK_TIME_AFTER_RACE = 2.0, 60.0
#: How long a task that has queued at a lock delays the suspension, in seconds.
_LOCK_TIME = 30.0
#: When a job wakes for a branch that its suspension has interrupted. The delay grows by the factor while the
#: job makes no progress, because the branch may be a background task that never ends.
_RESUME_MS_MIN, _RESUME_FACTOR, _RESUME_MS_MAX = 5_000, 4, 86_400_000
#: The key under which a new step or turn waits in the queue before it begins. Such an entry has no record
#: yet, so its `deadline` holds its position in the order.
_UNSAVED = Key("steps", "")
_RESUME = Key("waits", RESUME)


@dataclasses.dataclass(eq=False)
class _Wait:
    """An entry of the queue: a wait, a saved step that has not returned, or a new step that has not begun."""

    key: Key
    #: The wait as the HTTP API takes it.
    body: dict[str, Any]
    scope: Scope
    branch: Branch
    #: The version of the run at which this entry was queued.
    since: int
    deadline: float = math.inf
    is_backoff: bool = False
    #: The step that is about to begin, if `key` is `_UNSAVED`.
    step: Key | None = None
    #: The future that the owner of the scope was awaiting when this wait was opened.
    join: object = None
    #: `asked_at` is the monotonic time of the last response about this wait. `open_until` is the server's
    #: time up to which the wait is known not to have ended.
    asked_at: float = -math.inf
    open_until: float = -math.inf
    #: The version of the run at which the wait's end became known, or 0 if it was known from the start.
    ended_in: int = 0
    #: Completed when the wait becomes the head, or its turn ends.
    woken: Future[None] = dataclasses.field(default_factory=Future)

    @property
    def is_step(self) -> bool:
        return self.key.space == "steps"

    def wake(self) -> None:
        if not self.woken.done():
            self.woken.set_result(None)


async def _settle(iterations: int = _SETTLE_ITERATIONS) -> None:
    for _ in range(iterations):
        await asyncio.sleep(0)


def _may_have_other_threads(wait: _Wait) -> bool:
    """A handler that waits in a thread of its own may have others, which are unknown until they call a step."""
    return isinstance(wait.branch, threading.Thread) and wait.branch is not wait.scope.owner


class Waits:
    def __init__(
        self,
        run: Run,
        table: StepTable,
        order: Order,
        request: Callable[..., Any],
        store: Callable[..., None],
        flush: Callable[[], None],
    ) -> None:
        """The functions are the methods of `Steps`."""
        self._run, self._job, self._table, self._order, self._request = run, run.job, table, order, request
        self._store, self._flush = store, flush
        self._queue: list[_Wait] = []
        #: The number of changes to the queue. Unlike `Run.version`, it does not change when a step begins or
        #: ends.
        self._changes = 0
        #: Whether saved steps sort before the ended waits until the next step has returned. This is set if
        #: the first ended wait may have lost a race.
        self._steps_pass = False
        #: The branches to which the queue has returned an outcome. `_has_served_owner` says whether the last
        #: of them was the owner of its scope.
        self._served: weakref.WeakSet[Branch] = weakref.WeakSet()
        self._has_served_owner = True
        #: Whether the handler may still be reacting to an outcome of an earlier run.
        self._is_reacting = False
        #: Whether this run has had a response to an ordered request about waits. Signals that arrive after
        #: that get later times than the loaded records.
        self._has_asked = False
        #: The calls that are waiting for the job's steps to load. The head does not act meanwhile, because
        #: one of these calls may be the winner of a race.
        self.loading: Calls = {}
        #: The branches that have called a step or wait.
        self.branches = weakref.WeakSet([run.root.owner])
        #: The tasks that already existed when the first of the open waits began. They may be background tasks
        #: that never end, so they delay a wait only briefly.
        self._older_tasks: set[Branch] = set()
        #: The tasks that were seen waiting for a lock. They still delay a suspension after they have acquired
        #: it.
        self._lock_users: weakref.WeakSet[asyncio.Task[Any]] = weakref.WeakSet()
        #: The version of the run at which the handler last got an outcome, and the branch that got it.
        self.last_outcome = 0, run.root.owner

    async def wait(self, body: dict[str, Any], scope: Scope, is_backoff: bool) -> dict[str, Any]:
        """Waits until the wait has ended and may return, and returns its entry.

        Raises `CancelledError` if `scope` is a turn whose function returns first.
        """
        run, key = self._run, Key("waits", body["name"])
        deadline = body.get("until_ms", time.time() * 1000 + body.get("timeout_ms", math.inf))
        deadline = (stored := self._table.get(key)).get("deadline") or deadline
        wait = _Wait(key, body, scope, current_branch(), run.version, deadline, is_backoff, join=join_of(scope.owner))
        # A signal would have replaced this entry, so the wait was still open when the steps were loaded. A
        # replay of many branches thus needs no request for each of their waits.
        if self._has_asked and stored.get("state") == "suspended" and "signals" not in body:
            wait.open_until = min(self._table.latest_loaded, (stored.get("deadline") or math.inf) - 1)
            wait.asked_at = time.monotonic()
        if wait.branch is not scope.owner and all(it.is_step for it in reversed(self._queue)):
            self._older_tasks = tasks_of(self._job)
        if end := self._table.end_of(key):
            self._table.note_time(end[0])
        await self._pass_queue(wait)
        self._table.pass_wait(key)
        return self._table.get(key)

    async def deliver(self, key: Key) -> None:
        """Waits until the record of a step or loop is the next outcome that the handler may get."""
        if self._keeps_order() and (scope := self._run.root.current()).step is None:
            await self._pass_queue(_Wait(key, {}, scope, current_branch(), self._run.version))

    def has_others(self) -> bool:
        """Whether an outcome is pending, whose order with a new one matters."""
        return bool(self._queue or self._order.saving)

    async def wait_for_replay(self, key: Key, is_turn: bool = False) -> None:
        """Holds back a new step or turn until the handler has reacted to the outcomes of earlier runs.

        The step may have lost a race against one of them, and the handler then cancels it before it begins.
        """
        run, table, scope, branch = self._run, self._table, self._run.root.current(), current_branch()
        if not (table.last_loaded_end and self._keeps_order()) or scope.step:
            return
        # The calls that were made together with this one may not have reached the queue yet.
        if table.unreached_ends and has_event_loop():
            await _settle(_START_ITERATIONS if branch is scope.owner else _SETTLE_ITERATIONS)
        elif table.unreached_ends and branch is not scope.owner:
            await pause(_POOL_SETTLE_TIME)
        # A turn queues before the oldest unreached record. That record may belong to the turn, and must then
        # return before the later outcomes.
        unreached = table.unreached_ends.copy().values() if is_turn else ()
        place = math.nextafter(min(unreached), -math.inf) if unreached else table.last_loaded_end
        await self._pass_queue(_Wait(_UNSAVED, {}, scope, branch, run.version, place, step=key))
        run.is_active()  # This raises if the run has ended in the meantime.

    async def _pass_queue(self, wait: _Wait) -> None:
        with self._run:
            self._order.saving.pop(wait.key, None)
            self._changes += 1
            bisect.insort(self._queue, wait, key=self._rank)
        try:
            while not await self._advance(wait):
                pass
            if wait.key != _UNSAVED:
                self._served.add(wait.branch)
                self._has_served_owner = wait.branch is wait.scope.owner
                self._is_reacting |= self._table.is_older(wait.key, math.inf)
        finally:
            with self._run:
                self._queue.remove(wait)
                self._changes += 1
                if wait.is_step and self._steps_pass:
                    self._steps_pass = False
                    self._sort()
                if self._queue:
                    self._queue[0].wake()

    def end_turn(self, scope: Scope) -> None:
        with self._run:
            scope.has_returned = True
            self._changes += 1
            for wait in self._queue:
                wait.wake()

    def _rank(self, wait: _Wait) -> tuple[Any, ...]:
        end = self._end_of(wait)
        return (self._steps_pass and not wait.is_step, *end) if end else (2, wait.deadline)

    def _end_of(self, wait: _Wait) -> tuple[float, float, str] | None:
        return (wait.deadline, math.inf, "") if wait.key == _UNSAVED else self._table.end_of(wait.key)

    def _sort(self) -> None:
        self._changes += 1
        self._queue.sort(key=self._rank)
        if self._queue:
            self._queue[0].wake()

    def _open_waits(self) -> list[_Wait]:
        with self._run.lock:
            return list(itertools.takewhile(lambda it: not self._end_of(it), reversed(self._queue)))[::-1]

    def _keeps_order(self) -> bool:
        """Whether outcomes must still return in order.

        That no longer matters once no further step can begin.
        """
        run = self._run
        return self._table.is_ordered and not (run.ending or run.error or run.is_closed or self._job.stop.is_set())

    async def _advance(self, wait: _Wait) -> bool:
        """Waits for one event, or sends one request. Returns whether the wait may return."""
        run = self._run
        with run.lock:
            version, changes, end = run.version, self._changes, self._end_of(wait)
            if wait.is_step and not (end and self._keeps_order()):
                return True
            may_act = (wait.is_step or run.is_active()) and not self.loading
            if not wait.is_step and any(scope.has_returned for scope in wait.scope.chain()):
                raise asyncio.CancelledError
            is_held = self._order.is_saving_since(max(wait.since, wait.ended_in)) if end else run.running
            is_head, wait.woken = wait is self._queue[0], Future()
        if not is_head:
            await wait_for_future(wait.woken)
        elif not may_act:
            await run.until(lambda: run.version != version)
        elif end and (winner := self._table.unreached_winner(wait.step or wait.key, end)) and await self._others():
            await self._wait_for_winner(winner, version)
        elif wait.key == _UNSAVED:
            if self._is_reacting and await self._is_next(wait, -math.inf, changes):
                self._is_reacting = False
            return not self._is_reacting
        elif is_held:
            await self._poll(version)
        elif end and self._table.is_ordered:
            return await self._is_next(wait, end[0], changes)
        else:
            if not end:
                await self._refuse_timers()
            await self._let_branches_run(wait, has_ended := bool(end), version)
            resumes = not has_ended and (bool(self._outside()) or _may_have_other_threads(wait))
            with run.lock:
                if run.version != version:
                    return False
                # The request also includes the waits that this run has not sent yet, because one of them may
                # have ended before this one.
                others = [it for it in self._queue[1:] if not (it.is_step or (has_ended and it.asked_at > -math.inf))]
                if has_ended and all(self._table.end_of(it.key) for it in reversed(others)):
                    return True
                run.is_asking = True
            # `_send` resets `is_asking`, so it must run even if this task is cancelled.
            await offload(self._send, [wait, *others][: _WAITS_MAX - resumes], resumes, shielded=True)
        return False

    async def _others(self) -> bool:
        """Whether another branch may still reach a stored call. If none can, a deployment has removed the call."""
        if not has_event_loop():
            return True
        await _settle()
        return bool(self._outside()) or not can_list_tasks()

    async def _wait_for_winner(self, winner: Key, version: int) -> None:
        """Holds back the loser of a race until the run changes, and fails the attempt if it does not."""
        run = self._run
        is_busy = not has_event_loop() or any(is_working(it) or is_queued_at_lock(it) for it in self._outside())
        if not await run.until(lambda: run.version != version, _LOCK_TIME if is_busy else _WORK_TIME):
            problem = f"{winner.name!r} has won a race in an earlier run, but this run has not reached it in time"
            raise run.fail(RuntimeError(f"{problem}; {LOCK_ADVICE}"))

    async def _refuse_timers(self) -> None:
        """Makes the job dead if a timer of asyncio limits a new wait, because the suspension would end that timer."""
        new = [it for it in self._open_waits() if not self._table.get(it.key) and not it.is_backoff]
        timed = await timed_tasks(self._job, self._run.root.owner) if new else ()
        if wait := next((it for it in new if it.branch in timed), None):
            problem = f"a timeout of asyncio around the wait {wait.key.name!r} cannot fire while the job is suspended"
            raise self._run.fail(Dead(f"{problem}; pass the timeout to the wait, or race it against asleep"))

    def _outside(self) -> set[Any]:
        """Returns the branches that a suspension would interrupt at something other than a step or wait."""
        with self._run.lock:
            waiting, own = self._waiting(), {*self.branches} | tasks_of(self._job)
        has_thread = any(isinstance(it, threading.Thread) for it in waiting)
        return {it for it in own - waiting - {threading.current_thread()} if waits_for_others(it, own, has_thread)}

    def _waiting(self) -> set[Branch]:
        return {*self._run.blocked, *(it.branch for it in self._queue)}

    def _last_resume_ms(self) -> float:
        """Returns the delay after which the job was to resume a branch, or 0 if it has made progress since."""
        table = self._table
        at, deadline = (table.get(_RESUME).get(it) or 0 for it in ("at", "deadline"))
        return max(deadline - at, 0) if at >= table.last_loaded_end and table.latest == table.latest_loaded else 0

    async def _is_next(self, head: _Wait, at: float, changes: int) -> bool:
        """Returns whether `head`, whose outcome has the time `at`, may return now.

        The handler must have reacted to the previous outcome, and no earlier outcome may still appear.
        `changes` is the value of `_changes` when the caller found `head` at the front of the queue.
        """
        run = self._run
        if any(it.open_until < at for it in self._open_waits()):
            await offload(self._check)
            return False
        is_sequential = len(self._queue) == 1 and self._has_served_owner and head.branch is head.scope.owner
        if not is_sequential and has_event_loop():
            await _settle()
        elif not is_sequential:
            await pause(_POOL_SETTLE_TIME if head.is_step and head.branch in self._served else _SETTLE_TIME)
        elif has_event_loop() and self._table.is_older(head.key, math.inf):
            # Replayed steps return without yielding to the event loop, so tasks that the handler has created
            # may not have started yet.
            await _settle(_START_ITERATIONS)
        if not head.is_step and changes == self._changes and not await self._give_way(head, True, run.version):
            return False
        with run.lock:
            return changes == self._changes and not self.loading and (head.is_step or run.is_active())

    async def _poll(self, version: int, timeout: float = math.inf) -> None:
        """Waits for the next transition of the run, or checks the open waits if that is due."""
        asked_at = min((it.asked_at for it in self._open_waits() if self._keeps_order()), default=math.inf)
        if (remaining := asked_at + _POLL_TIME - time.monotonic()) > 0:
            await self._run.until(lambda: self._run.version != version, min(timeout, remaining))
        else:
            await offload(self._check)

    async def _let_branches_run(self, wait: _Wait, has_ended: bool, version: int) -> None:
        """Waits until the other branches are blocked, their time is up, or the run changes."""
        if has_event_loop():
            await _settle()
        elif len(self._queue) > 1 or wait.branch not in (wait.scope.owner, has_ended and self.last_outcome[1]):
            await self._run.until(lambda: self._run.version != version, _SETTLE_TIME)
        await self._give_way(wait, has_ended, version)

    async def _give_way(self, wait: _Wait, has_ended: bool, version: int) -> bool:
        """Waits while other branches work outside steps, up to a time limit.

        Returns `False` if the run has changed meanwhile, so that the caller must decide again.
        """
        run, began = self._run, time.monotonic()

        def time_for_others() -> float:
            return max(self._time_for_work(wait, has_ended), 0 if has_ended else self._time_for_locks())

        while run.version == version and (limit := time_for_others()):
            if has_ended and any(it.is_step for it in self._queue):
                with run:
                    self._steps_pass = True
                    self._sort()
                return False
            if (elapsed := time.monotonic() - began) >= min(limit, (self._job.deadline - began) / 2):
                if limit > _WORK_TIME and not has_ended:
                    warn_once(
                        self._job.kind,
                        "%s is suspended at %r while a branch is outside steps; use a step",
                        wait.key.name,
                    )
                return True
            # Poll, because work outside steps causes no transition when it ends, unless a step or wait
            # follows it.
            await self._poll(version, _SETTLE_TIME + elapsed / 4)
            if has_event_loop() and not time_for_others():
                # If a task has just ended and the task that awaits it has not resumed yet, no branch appears
                # to work. Let it resume before deciding.
                await _settle()
        return run.version == version

    def _time_for_locks(self) -> float:
        # The fake server for tests, which has no URLs, runs one job at a time, so no other job could release
        # a lock.
        if not self._job.flows.urls:
            return 0
        with self._run.lock:
            waiting = self._waiting()
        # A run that the job was woken for gives every interrupted branch this time.
        if self._last_resume_ms() and not all(depends_on(it, waiting) for it in self._outside()):
            return _LOCK_TIME
        tasks = tasks_of(self._job) - {current_branch()}
        self._lock_users |= (queued := {it for it in tasks if is_queued_at_lock(it) and not depends_on(it, waiting)})
        return _LOCK_TIME if queued or any(is_working(it) for it in tasks if it in self._lock_users) else 0

    def _time_for_work(self, wait: _Wait, has_ended: bool) -> float:
        """Returns how many seconds the head must wait for work outside steps, or 0 if there is none."""
        run, owner, may_have_lost = self._run, wait.scope.owner, wait.since < self.last_outcome[0]
        # An ended wait is delayed only if its turn may have continued without it. If it returned, it would
        # consume a signal that belongs to the next turn.
        if has_ended and not (may_have_lost and wait.scope.turns):
            return 0
        with run.lock:
            # A step that is saved and has not returned counts as running.
            in_steps, known = {it.branch for it in self._queue if it.is_step}, set(self.branches)
            waiting = self._waiting() - in_steps
        has_thread = any(isinstance(it, threading.Thread) for it in waiting)
        has_gone_on = (
            may_have_lost
            and owner not in waiting
            and (join_of(owner) is not wait.join or owner in in_steps or is_working(owner, has_thread))
        )
        if has_ended and not has_gone_on:
            return 0
        branches = (known if run.root.owner in waiting else known | tasks_of(self._job)) - {threading.current_thread()}
        if working := in_steps | {
            it
            for it in branches - waiting
            if is_working(it, has_thread and not (has_gone_on and it is owner)) and not depends_on(it, waiting)
        }:
            return _WORK_TIME_AFTER_RACE if may_have_lost and working - (self._older_tasks - known) else _WORK_TIME
        return _WORK_TIME if has_gone_on and not can_list_tasks() else 0

    def _send(self, waits: list[_Wait], resumes: bool) -> None:
        """With `resumes`, a suspended job also wakes for the branches that were interrupted."""
        run, job, table, ended = self._run, self._job, self._table, []
        bodies = [it.body for it in waits]
        try:
            if resumes:
                delay_ms = min(max(self._last_resume_ms() * _RESUME_FACTOR, _RESUME_MS_MIN), _RESUME_MS_MAX)
                bodies.append({"name": RESUME, "timeout_ms": round(delay_ms)})
                if table.get(_RESUME):
                    # The server deletes records only as part of a save with a new value.
                    self._store(Key("steps", RESUME), secrets.token_hex(8), {_RESUME})
                table.put(_RESUME, {"state": "suspended", "value": None})
            self._flush()
            with self._order.changing_waits:
                latest = table.latest
                # An earlier try of this request may have suspended the job, which ends its lease.
                with ignoring("stale_lease"):
                    ended = persist(job, lambda: self._order.request(partial(job.flows.wait, job, bodies), latest))
                self._record(waits, ended, latest)
                if not ended:
                    table.warn_if_new([it.key for it in waits])
                    run.end("suspended", waits[0].key.name)
        finally:
            with run:
                run.is_asking = False
                # Wake all waits now, so that every branch gets `Suspended` before the first of them ends the
                # handler.
                for wait in self._queue:
                    wait.wake()

    def _check(self) -> None:
        """Sends the open waits to the server and records their ends, without suspending the job."""
        job, order = self._job, self._order
        # `Suspended` can be ignored here, because the head finds out from `Run.ending` that the run has
        # ended.
        with order.changing_waits, contextlib.suppress(Suspended):
            waits = sorted(self._open_waits(), key=lambda it: it.asked_at)[:_WAITS_MAX]
            if not (waits and self._keeps_order()):
                return

            send = partial(job.flows.check_waits, job, [it.body for it in waits])
            name, latest = waits[0].key.name, self._table.latest
            answer = self._request(name, lambda: order.request(send, latest))
            if answer.get("cancelled"):
                self._run.end("released", name)
            self._record(waits, answer["ended"], latest)

    def _record(self, waits: list[_Wait], ended: list[dict[str, Any]], not_before_ms: float) -> None:
        """Records the server's response about `waits`.

        It notifies the run only if a wait has ended. Otherwise each poll would restart the time limit for
        work outside steps.
        """
        # The response may omit later ends, so the other waits are only known to be open until the last end in
        # it.
        open_until = max((it["at"] for it in ended), default=not_before_ms)
        with self._run.lock:
            self._has_asked = self._table.is_ordered
            for wait in waits:
                wait.asked_at, wait.open_until = time.monotonic(), max(wait.open_until, open_until)
            for entry in ended:
                self._table.put_end(entry)
            if names := {it["name"] for it in ended}:
                for wait in (it for it in self._queue if it.key.name in names):
                    wait.ended_in = self._run.version
                self._sort()
                self._run.notify()
