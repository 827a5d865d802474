"""Keeps the processes that run isolated jobs. They are started on demand and reused.

A process is replaced in these cases:

- A job fails, because its threads, tasks, subprocesses and open transactions must end before the retry.
- A success leaves a thread, which has `--stuck-timeout` to end. Daemon threads and tasks may stay, because libraries
  keep those.
- It reaches `--max-jobs`, or a job leaves it with more than half of `--max-memory`, not counting subprocesses.
- A task group of its lifespan fails. It finishes its job first.

If no process can start, the jobs return to their queue, and the worker's own process is replaced. If the application
exceeds `--max-memory` before its first job, the worker takes no isolated jobs.
"""

import contextlib
import math
import multiprocessing.connection
import os
import signal
import threading
import time
import uuid
from collections.abc import Callable, Sequence
from typing import Any

from .._core import ISOLATED_MARK_VARIABLE, kill_marked, log, start_thread
from .._execution import RELEASED, Handler, Outcome
from .._execution.endings import ProcessEnded, describe_exit
from .._worker.leases import LeasedJob
from .._worker.memory import describe_excess, resident_bytes
from .._worker.options import STOP_GRACE
from .isolated import POLL, Orders, Run, State, main
from .process import Plan, processes

#: The outcome of a job for which no process could be started. That is not the job's failure, so it uses no attempt.
_NO_PROCESS = Outcome("snooze", {"delay_ms": 5_000})


class _Process:
    """The worker's side of a process. Its methods raise `ProcessEnded` once the process has ended."""

    def __init__(self, plan: Plan) -> None:
        self._pipe, other_end = processes.Pipe()
        self._mark = uuid.uuid4().hex
        self._process = processes.Process(target=main, args=(plan, self._mark, other_end), name="windlass-job")
        with other_end:
            self._process.start()
        self.pid = self._process.pid or 0
        #: The kinds of each of its handlers, or empty while it is loading. They can differ from the worker's
        #: if the application's files have changed since the worker started.
        self.kinds: set[tuple[str, ...]] = set()
        self.jobs_taken = 0
        #: The latest state of its current or last call.
        self.state = State([], [])
        #: The `resident` of the last call that has ended.
        self.resident = ""
        self._is_killed = False

    def is_alive(self) -> bool:
        return self._process.exitcode is None

    def send(self, message: Run | Orders | None) -> None:
        with contextlib.suppress(OSError):  # `receive` reports the end of the process.
            self._pipe.send(message)

    def receive(self) -> Any:
        """Returns the next message, or `None` after `POLL`."""
        # Check the process itself, because the pipe stays open after its end if the handler has forked.
        was_alive = self.is_alive()
        with contextlib.suppress(EOFError, OSError):
            if self._pipe.poll(POLL if was_alive else 0):
                return self._pipe.recv()
            if was_alive:
                return None
        # The interpreter closes the pipe shortly before it exits. Wait for that exit, so that the error has
        # its real status instead of that of the kill.
        self.wait(STOP_GRACE)
        doubt = f"; an earlier job had left the thread {self.resident!r} in it, which --max-jobs 1 would prevent"
        raise ProcessEnded(f"its process {describe_exit(self.kill())}{doubt if self.resident else ''}")

    def wait(self, timeout: float) -> None:
        if self.is_alive():
            multiprocessing.connection.wait([self._process.sentinel], timeout)

    def kill(self) -> int:
        """Kills the process and its subprocesses, and returns its exit code."""
        if not self._is_killed:
            self._is_killed = True
            self._process.kill()
            with contextlib.suppress(OSError):
                os.killpg(self.pid, signal.SIGKILL)
            kill_marked(self._mark, ISOLATED_MARK_VARIABLE)
        while (code := self._process.exitcode) is None:
            time.sleep(POLL / 10)
        return code


class Pool:
    """The processes for isolated jobs, of which at most one runs a job for each slot of the worker.

    Each call of a handler uses the pool from its own thread.
    """

    def __init__(self, plan: Plan) -> None:
        self._plan, self._options = plan, plan.options
        self._lock = threading.Lock()
        #: The idle processes, which are taken from the end. Those that may still be loading are at the front.
        self._idle: list[_Process] = []
        self._all: set[_Process] = set()
        #: Limits the number of processes that stay alive only to finish the threads of a successful job.
        self._lingering = threading.Semaphore(self._options.concurrency)
        self._is_closed = False
        #: Set when a process could not be started for a handler, and no other process has that handler.
        self.is_broken = False

    def run(
        self, handler: Handler, begin: Callable[[bool], Sequence[LeasedJob]], keep: Callable[[list[Outcome]], None]
    ) -> list[Outcome]:
        """Runs one call of a handler in a process, and returns the outcomes of its jobs.

        `begin` is called to get the jobs, with an argument that says whether a process is ready to start
        them. `keep` gets the decided outcomes as soon as the handler has ended, which may be seconds before
        this method returns.
        """
        try:
            process = self._take(handler)
        except (ProcessEnded, OSError) as error:
            if self._is_closed:
                return [RELEASED for _ in begin(False)]
            log.error("%s cannot be isolated, and its jobs return to their queue: %s", handler.name, error)
            with self._lock:
                self.is_broken |= not any(handler.kinds in it.kinds for it in self._all)
            body = _NO_PROCESS.body | {"reason": f"no process could be started: {error}"}
            return [_NO_PROCESS._replace(body=body) for _ in begin(False)]
        jobs = begin(True)
        try:
            outcomes = self._follow(process, jobs) if jobs else []
        except ProcessEnded as error:
            self._discard(process)
            if not process.state.has_started:
                log.warning("%s had not started, and returns to its queue: %s", jobs[0], error)
                return [RELEASED] * len(jobs)
            return [Outcome("fail", {"error": str(error)}, error)] * len(jobs)
        keep(outcomes)
        if not self._wait_until_finished(process, jobs) or any(
            job.stop.is_set() or job.has_timed_out() for job in jobs
        ):
            # An interrupted handler may have left threads, subprocesses or broken state behind.
            self._discard(process)
        elif process.state.is_unclean:
            # A failed handler's threads, tasks, subprocesses and open transactions must end before the retry begins.
            self._end(process)
        elif process.state.has_leftovers and jobs:
            log.warning("%s has left a thread running, so its process is replaced", jobs[0])
            start_thread("pool", self._linger, process)
        else:
            self._give_back(process)
        return outcomes

    def _wait_until_finished(self, process: _Process, jobs: Sequence[LeasedJob]) -> bool:
        """Waits until the process has sent its output and ended its branches, and returns whether it has.

        The report must come after them. Once the jobs are stopped, the wait is limited, because the process
        must be killed.
        """
        deadline, is_finishing = math.inf, bool(jobs) and process.state.is_finishing
        with contextlib.suppress(ProcessEnded):
            while is_finishing and time.monotonic() < deadline:
                is_finishing = process.receive() is None
                if all(job.stop.is_set() for job in jobs):
                    deadline = min(deadline, time.monotonic() + STOP_GRACE)
        return not is_finishing

    def _take(self, handler: Handler) -> _Process:
        while True:
            with self._lock:
                process = self._idle.pop() if self._idle else None
            if process is None:
                process = _Process(self._plan)
                with self._lock:
                    self._all.add(process)
            elif not process.is_alive() or (process.kinds and handler.kinds not in process.kinds):
                self._discard(process)
                continue
            if process.kinds or self._wait_until_loaded(process, handler):
                return process

    def _wait_until_loaded(self, process: _Process, handler: Handler) -> bool:
        """Waits until a new process has imported the application.

        If a loaded process becomes idle first, this keeps the new one for a later call and returns `False`.
        """
        try:
            while (kinds := process.receive()) is None:
                with self._lock:
                    if self._idle and self._idle[-1].kinds:
                        self._idle.insert(0, process)
                        return False
            if handler.kinds not in kinds:
                raise ProcessEnded("the application's files no longer declare it; restart the worker")
            if problem := describe_excess(process.pid, self._options.max_memory_bytes):
                raise ProcessEnded(problem)
            process.kinds = kinds
        except ProcessEnded:
            self._discard(process)
            raise
        return True

    def _follow(self, process: _Process, jobs: Sequence[LeasedJob]) -> list[Outcome]:
        """Sends orders to the process and applies its states to the jobs, until the handler has ended."""
        process.jobs_taken += 1  # A call with many jobs counts as one.
        process.state = State([], [])
        process.send(Run([(job.namespace, job.delivery) for job in jobs]))
        sent, kill_at, limit = Orders([None] * len(jobs), False), math.inf, self._options.max_memory_bytes
        while True:
            stops = [(job.stop_reason, job.interruption) if job.stop.is_set() else None for job in jobs]
            if (orders := Orders(stops, jobs[0].is_worker_stopping)) != sent:
                process.send(sent := orders)
                if all(orders.stops):
                    kill_at = min(kill_at, time.monotonic() + min(STOP_GRACE, self._options.stuck_timeout))
            state: State | None = process.receive()
            if state is not None and state.leases == [(job.id, job.lease) for job in jobs]:
                process.state = state
                for job, (attributes, entries, outages) in zip(jobs, state.jobs, strict=True):
                    vars(job).update(attributes)
                    job.log.replace(entries)
                    job.outages.past = outages
                if state.outcomes is not None:
                    process.resident = state.resident
                    return state.outcomes
            if time.monotonic() > kill_at:
                raise ProcessEnded(f"its process did not stop and {describe_exit(process.kill())}")
            if limit is not None and process.state.has_started and resident_bytes(process.pid) > limit:
                ending = describe_exit(process.kill())
                raise ProcessEnded(f"its process exceeded the memory limit of {limit >> 20} MiB and {ending}")

    def _give_back(self, process: _Process) -> None:
        is_used_up = self._is_used_up(process)
        with self._lock:
            if not is_used_up and not self._is_closed:
                self._idle.append(process)
                return
        self._retire(process)

    def _is_used_up(self, process: _Process) -> bool:
        limit = self._options.max_memory_bytes
        # Replace the process at half of the limit, so that a job does not reach the limit because of memory
        # that earlier jobs have leaked.
        is_too_large = limit is not None and resident_bytes(process.pid) > limit / 2
        return is_too_large or process.state.is_ending or process.jobs_taken >= (self._options.max_jobs or math.inf)

    def _retire(self, process: _Process) -> None:
        """Ends the process without delaying the caller."""
        start_thread("pool", self._end, process)

    def _linger(self, process: _Process) -> None:
        """Ends the process, after giving its remaining threads up to the stuck timeout to finish."""
        may_linger = self._lingering.acquire(blocking=False)
        self._end(process, self._options.stuck_timeout if may_linger else STOP_GRACE)
        if may_linger:
            self._lingering.release()

    def _end(self, process: _Process, grace: float = STOP_GRACE) -> None:
        """Lets the process leave the lifespan and send its buffered logs, and then kills what is left."""
        process.send(None)
        process.wait(grace)
        self._discard(process)

    def _discard(self, process: _Process) -> None:
        process.kill()
        with self._lock:
            self._all.discard(process)

    def close(self) -> None:
        """Ends each process as soon as it is idle."""
        with self._lock:
            self._is_closed = True
            idle, self._idle = self._idle, []
        for process in idle:
            self._retire(process)

    def kill(self, grace: float) -> None:
        """Kills the processes that have not ended after `grace` seconds."""
        deadline = time.monotonic() + grace
        with self._lock:
            remaining = list(self._all)
        for process in remaining:
            process.wait(max(deadline - time.monotonic(), 0))
            process.kill()
