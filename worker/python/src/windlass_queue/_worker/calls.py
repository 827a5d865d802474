"""Runs handlers in threads or on the event loop. Each call of a handler takes one of the worker's slots."""

import asyncio
import contextlib
import contextvars
import functools
import queue
import threading
import time
from collections.abc import Coroutine, Mapping, Sequence
from typing import Any

from .._core import (
    LEFTOVER_POLL,
    StopReason,
    kill_trees,
    leftovers,
    run_blocking,
    start_thread,
    worker_loops,
)
from .._execution import (
    RELEASED,
    STOPPED,
    Application,
    Handler,
    Outcome,
    aexecute,
    announce,
    decide,
    end_timeouts,
    endings,
    execute,
    load_checks,
    pause_despite_stop,
    until_stop_is_noticed,
)
from .._patches.gather_branches import track_branches
from .call import Call
from .leases import LeasedJob, Leases
from .options import WorkerOptions
from .reporter import Reporter
from .stacks import log_stack
from .stalls import Stalls
from .supervision import Supervision

#: The error of a timeout mentions a stall of the process only if it was longer than this, in seconds.
_STALL_NOTED_MIN = 2.0


class Calls:
    """The calls in progress. Threads are started on demand and reused."""

    def __init__(
        self,
        options: WorkerOptions,
        apps: Mapping[Handler, Application],
        leases: Leases,
        reporters: Sequence[Reporter],
        supervision: Supervision | None,
    ) -> None:
        self._options, self._apps, self._leases, self._reporters = options, apps, leases, reporters
        self._supervision, self._loop = supervision, asyncio.get_running_loop()
        self._checks = load_checks(options.checks)
        worker_loops.add(self._loop)
        # Each call gets a copy of this context, so it sees the context variables of the lifespan but not
        # those of earlier jobs.
        self._context = contextvars.copy_context()
        self._changed = threading.Condition(threading.Lock())
        self._calls: set[Call] = set()
        #: The calls in progress that have lost their slots, because their handlers do not stop.
        self._without_slot: set[Call] = set()
        self._call_of: dict[LeasedJob, Call] = {}
        self._for_threads: queue.SimpleQueue[Call | None] = queue.SimpleQueue()
        self._threads = self._busy_threads = 0
        #: The number of slots that fetchers have reserved. `_waiting` has the `rank` of each fetcher that is
        #: waiting for a slot.
        self._reserved = 0
        self._waiting: list[float] = []
        self.is_closed = False
        self.stalls = Stalls(self._loop, None if supervision is None else supervision.status)
        #: Whether subprocesses of a job were killed. The process must then be replaced, because a library may
        #: have started one of them for all jobs.
        self.has_killed = False
        #: The threads that call `Handler.on_report`.
        self._receivers: list[threading.Thread] = []

    def _free(self) -> int:
        withheld: int = 0 if self._supervision is None else self._supervision.status.withheld_slots
        return self._options.concurrency - withheld - len(self._calls) + len(self._without_slot)

    def free_slot_of(self, call: Call) -> bool:
        """Frees the slot of a call that is still running. Returns `False` if the call holds no slot."""
        with self._changed:
            if call not in self._calls or call in self._without_slot:
                return False
            self._without_slot.add(call)
            self._changed.notify_all()
            return True

    def free_slots(self, timeout: float) -> int:
        """Returns the number of free slots. If there is none, waits up to `timeout` seconds for one."""
        with self._changed:
            self._changed.wait_for(lambda: self._free() > 0 or self.is_closed, timeout)
            return self._free()

    def reserve(self, rank: float, timeout: float) -> int:
        """Like `free_slots`, but keeps the slots from other fetchers until `unreserve`.

        Among waiting fetchers, the one with the lowest `rank` is served first.
        """

        def available() -> int:
            return self._free() - self._reserved if rank <= min(self._waiting) else 0

        with self._changed:
            self._waiting.append(rank)
            self._changed.wait_for(lambda: available() > 0 or self.is_closed, timeout)
            # A fetcher gets at most half of all slots, because they stay reserved until the fetch times out
            # if its namespace stops responding.
            slots = max(0, min(available(), (self._options.concurrency + 1) // 2))
            self._reserved += slots
            self._waiting.remove(rank)
            self._changed.notify_all()
            return slots

    def unreserve(self, slots: int) -> None:
        if slots:
            with self._changed:
                self._reserved -= slots
                self._changed.notify_all()

    def add(self, job: LeasedJob, call: Call) -> bool:
        """Adds a job to a call that has not started. A new call takes a slot. Returns `False` after `close`."""
        with self._changed:
            if self.is_closed:
                return False
            self._calls.add(call)
            self._call_of[job] = call
            call.jobs.append(job)
            return True

    def start(self, calls: Sequence[Call]) -> None:
        coroutines = [call for call in calls if not call.needs_thread]
        with self._changed:
            self._busy_threads += len(calls) - len(coroutines)
            missing = max(0, self._busy_threads - self._threads)
            self._threads += missing
        for _ in range(missing):
            start_thread("handler", self._serve)
        if coroutines:
            self._loop.call_soon_threadsafe(self._create_tasks, coroutines)
        for call in calls:
            if call.needs_thread:
                self._for_threads.put(call)

    def _serve(self) -> None:
        while (call := self._for_threads.get()) is not None:
            self._run(call)
            del call  # An idle thread must not keep the last payload in memory.

    def _run(self, call: Call) -> None:
        if call.is_isolated:
            assert self._supervision is not None
            begin, keep = functools.partial(self._begin, call), functools.partial(self._keep, call)
            self._finish(call, self._supervision.pool.run(call.handler, begin, keep))
            return
        handler, run_coroutine = call.handler, functools.partial(self._run_on_loop, call)
        context = self._context.copy()
        context.run(leftovers.current.set, call.leftovers)
        outcomes = context.run(execute, handler, self._begin(call), self._apps[handler], self._checks, run_coroutine)
        run_blocking(self._finish_shared(call, outcomes))

    def _run_on_loop(self, call: Call, coroutine: Coroutine[Any, Any, Any]) -> Any:
        future = asyncio.run_coroutine_threadsafe(coroutine, self._loop)
        call.cancel = future.cancel
        if call.stopped_at is not None:
            future.cancel()
        return future.result()

    def _create_tasks(self, calls: list[Call]) -> None:
        for call in calls:
            call.task = self._context.run(self._loop.create_task, self._arun(call))

    async def _arun(self, call: Call) -> None:
        task = asyncio.current_task()
        assert task is not None
        call.cancel = functools.partial(self._loop.call_soon_threadsafe, task.cancel)
        leftovers.current.set(call.leftovers)
        outcomes = await aexecute(call.handler, self._begin(call), self._apps[call.handler], self._checks)
        await self._finish_shared(call, outcomes)

    async def _finish_shared(self, call: Call, outcomes: list[Outcome]) -> None:
        await self._until_leftovers_end(call, outcomes)
        await until_stop_is_noticed(call.jobs, outcomes)
        self._finish(call, outcomes)

    async def _until_leftovers_end(self, call: Call, outcomes: list[Outcome]) -> None:
        """Waits for the threads, tasks and subprocesses that the handler has left running.

        A retry must not run at the same time as them. The wait ends at the stuck timeout.
        """
        has_failed = call.stopped_at is not None or any(outcome.action == "fail" for outcome in outcomes)
        if call.cancel is not None and (has_failed or any(outcome.action == "snooze" for outcome in outcomes)):
            track_branches(self._loop, call.leftovers)
        if not (has_failed or call.leftovers.branches) or not call.leftovers.describe():
            return
        deadline = max((job.deadline for job in call.jobs), default=0)
        end_timeouts(call.jobs)
        limit, ended_at = self._options.stuck_timeout, time.monotonic()
        while (leftover := call.leftovers.describe()) and not all(job.has_ended for job in call.jobs):
            if call.stopped_at is not None or time.monotonic() > deadline:
                call.leftovers.cancel_branches()
            if call.stopped_at is not None:
                self.kill_subprocesses(call)
            if time.monotonic() > ended_at + limit:
                outcomes[:] = [endings.with_leftover(outcome, leftover, limit) for outcome in outcomes]
                return
            await pause_despite_stop(LEFTOVER_POLL)

    def kill_subprocesses(self, call: Call) -> None:
        if pids := call.leftovers.running_processes():
            call.expect_kill()
            kill_trees(pids)
            self.has_killed = True

    def _begin(self, call: Call, starts: bool = True) -> list[LeasedJob]:
        """Marks the call as started, and returns its jobs that have not ended.

        With `starts`, their timeouts begin.
        """
        with self._changed:
            call.has_started, call.stalls = True, self.stalls.total()
            jobs = [job for job in call.jobs if not job.has_ended]
            if starts:
                for job in jobs:
                    job.thread = threading.get_native_id()
                    job.is_repeatable |= self._options.release_on_stop
                    job.start_timeout(self._options.stuck_timeout)
                self._leases.share(jobs)
                # The supervisor releases a job that it sees still waiting after `start_by`. Reading the time
                # only after sharing the start ensures that no job is both released there and started here.
                now = time.monotonic()
                for job in jobs:
                    # Another worker may already have a job whose lease has run out.
                    if now > min(job.start_by, job.confirmed_at + self._leases.duration):
                        job.thread = 0
                        self._end(job, RELEASED)
            call.jobs = [job for job in jobs if not job.has_ended]
            return call.jobs

    def _keep(self, call: Call, outcomes: list[Outcome]) -> None:
        """Records the outcomes of an isolated handler as soon as it has ended.

        A timeout or stop can then not replace them while its process ends.
        """
        with self._changed:
            for job, outcome in zip(call.jobs, outcomes, strict=True):
                job.pending_outcome = outcome
            end_timeouts(call.jobs)
            self._leases.share(call.jobs)

    def _finish(self, call: Call, outcomes: list[Outcome]) -> None:
        with self._changed:
            self._conclude(list(zip(call.jobs, outcomes, strict=True)), may_be_partial=call.can_notice_stop())
            self._leases.share(call.jobs)
            self._calls.remove(call)
            self._without_slot.discard(call)
            self._busy_threads -= call.needs_thread
            self._changed.notify_all()

    def _conclude(self, ended: list[tuple[LeasedJob, Outcome]], *, may_be_partial: bool = True) -> None:
        """Decides, announces and reports the outcomes of the jobs that have not ended yet.

        The caller holds the lock.
        """
        decided = [(job, self._decide(job, own, may_be_partial)) for job, own in ended if not job.has_ended]
        announce(decided)
        for job, outcome in decided:
            on_report = self._call_of[job].handler.on_report
            self._end(job, outcome)
            # `on_report` sends Django's task signals. A task that returns to its queue before it has begun
            # gets none.
            has_begun = job.signalled_fate or outcome.event or outcome.fate != "continues"
            if on_report is not None and has_begun and outcome.fate != job.signalled_fate:
                self._receivers = [it for it in self._receivers if it.is_alive()]
                self._receivers.append(start_thread("receivers", self._context.copy().run, on_report, job, outcome))

    def _decide(self, job: LeasedJob, own: Outcome, may_be_partial: bool) -> Outcome:
        if job.pending_outcome is not None:
            return job.pending_outcome
        call, outcome = self._call_of[job], decide(job, own, may_be_partial=may_be_partial)
        if outcome.event != endings.TIMED_OUT or own.event or call.is_isolated:
            return outcome
        stall = self.stalls.total() - call.stalls
        return endings.with_stall(outcome, stall) if stall > _STALL_NOTED_MIN else outcome

    def _end(self, job: LeasedJob, outcome: Outcome) -> None:
        """Reports the outcome of a job, unless the job has already ended. The caller holds the lock."""
        if not job.has_ended:
            job.has_ended = True
            del self._call_of[job]
            self._reporters[job.namespace].submit(job, outcome.with_log_of(job))

    def abandon(self, job: LeasedJob, outcome: Outcome) -> None:
        """Reports an outcome without waiting for the handler."""
        with self._changed:
            self._conclude([(job, outcome)])

    def abandon_all(self) -> None:
        """Reports the jobs whose handlers have not reacted to `interrupt_all`."""
        with self._changed:
            for job in list(self._call_of):
                self._conclude([(job, STOPPED if job.thread else RELEASED)])

    def release_if_waiting(self, job: LeasedJob) -> None:
        with self._changed:
            if (call := self._call_of.get(job)) is not None and not call.has_started:
                self._end(job, RELEASED)

    def interrupt(self, job: LeasedJob, reason: StopReason) -> None:
        """Asks a job's handler to stop.

        A job whose handler has not started is left out of the call, and uses no attempt. A coroutine is cancelled once
        all of its jobs should stop.
        """
        with self._changed:
            call = self._call_of.get(job)
            if call is None:
                return
            if not call.has_started:
                self._end(job, RELEASED)
            # The stack is read first, because the handler may react to the event at once.
            if call.has_started and not call.is_isolated and not job.stop.is_set():
                log_stack(job, call.task, job.thread)
            job.ask_to_stop(reason)
            if not call.has_started or call.stopped_at is not None or not all(it.stop.is_set() for it in call.jobs):
                return
            call.stopped_at = time.monotonic()
        if call.cancel is not None:
            with contextlib.suppress(RuntimeError):  # The application has closed the loop.
                call.cancel()

    def interrupt_all(self) -> bool:
        """Asks all handlers to stop because the worker is stopping. Returns whether any job had not ended."""
        jobs = self.jobs()
        for job in jobs:
            job.interruption = endings.WORKER_STOPPED
            self.interrupt(job, "worker_stopping")
        return bool(jobs)

    def jobs(self) -> list[LeasedJob]:
        """Returns the jobs whose outcome is not decided."""
        with self._changed:
            return list(self._call_of)

    def in_progress(self) -> list[Call]:
        with self._changed:
            return list(self._calls)

    def wait_until_idle(self, timeout: float) -> bool:
        with self._changed:
            return self._changed.wait_for(lambda: not self._calls, timeout)

    def wait_for_outcomes(self, timeout: float) -> bool:
        """Waits until every job has an outcome.

        Unlike `wait_until_idle`, it does not wait for abandoned handlers.
        """
        with self._changed:
            return self._changed.wait_for(lambda: not self._call_of, timeout)

    def close(self) -> None:
        """Accepts no more jobs."""
        with self._changed:
            self.is_closed = True
            self._changed.notify_all()

    def end_threads(self, timeout: float) -> None:
        """Lets each thread end after its current call, and waits up to `timeout` seconds for `Handler.on_report`."""
        deadline = time.monotonic() + timeout
        for thread in self._receivers:
            thread.join(max(deadline - time.monotonic(), 0))
        for _ in range(self._threads):
            self._for_threads.put(None)
