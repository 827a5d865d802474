"""Spawns the child processes, replaces those that end, and renews the leases of those that are blocked."""

import contextlib
import dataclasses
import math
import multiprocessing.connection
import multiprocessing.resource_tracker
import os
import signal
import sys
import threading
import time

from .._core import log, start_thread
from .._execution.endings import WORKER_STOPPED, describe_exit
from .._worker.leases import TICK
from .._worker.options import STOP_GRACE
from .._worker.probes import Health, serve_probes
from .._worker.worker import REPORT_GRACE
from .child import EXIT_GRACE, EXIT_REFUSED
from .child_handle import ChildHandle
from .process import Plan, stop_signals

#: Signals within this many seconds count as one, because tools that forward a signal can cause it to arrive twice.
_SIGNAL_ECHO = 0.5
#: The shortest time between the start of a child that failed and that of its replacement, in seconds.
_RESTART_INTERVAL = 1.0


class Supervisor:
    """Keeps a number of child processes running until a signal arrives. It never imports the application."""

    def __init__(self, plan: Plan, should_stop: threading.Event | None = None) -> None:
        """Setting `should_stop` stops the supervisor as a signal does."""
        self._should_stop = should_stop or threading.Event()
        self._plan, self._count = dataclasses.replace(plan, started_at=time.time()), plan.options.processes
        #: The plan of an additional child that fetches the isolated kinds, and has the seat number `_count`.
        #: It is `None` unless the application has both isolated and other kinds.
        self._isolated_plan: Plan | None = None
        self._children: list[ChildHandle] = []
        #: The threads that end the leases of children that have exited.
        self._clean_ups: list[threading.Thread] = []
        self._has_started = self._has_declared = self._has_fetched = False
        #: True until the first children have all started, or one has ended.
        self._is_starting = True
        self._next_spawn = 0.0
        #: The times of the signals that the main loop has not handled yet. `_signalled_at` is the time of the
        #: last signal that was not ignored as a duplicate.
        self._signals: list[float] = []
        self._signalled_at = -math.inf
        #: When the running jobs are interrupted. It is `None` until the supervisor stops.
        self._deadline: float | None = None
        self._exit_status = 0

    @property
    def was_signalled(self) -> bool:
        return self._signalled_at > -math.inf

    def run(self) -> int:
        """Returns the exit status of the command."""
        with serve_probes(self._plan.options.probe, self._health):
            return self._supervise()

    def _health(self) -> Health:
        children = list(self._children)
        if any(child.is_blocked() for child in children):
            return "blocked"
        return "ok" if self._deadline is None and any(child.status.is_ready for child in children) else "not ready"

    def _supervise(self) -> int:
        previous = {it: signal.signal(it, lambda *_: self._signals.append(time.monotonic())) for it in stop_signals()}
        if sys.platform != "win32":
            # Start this helper process now. Otherwise the first spawn would start it with that child's mark,
            # and it would be killed with the child.
            multiprocessing.resource_tracker.ensure_running()
        finished = threading.Event()
        start_thread("heartbeat", self._renew_leases, finished)
        try:
            while self._deadline is None or self._children:
                self._spawn_missing()
                self._assign_slots()
                # A process that a handler forked keeps the sentinel open, so the exit codes are also polled.
                multiprocessing.connection.wait([child.process.sentinel for child in self._children], TICK)
                self._handle_signals()
                if self._should_stop.is_set() and self._deadline is None:
                    self._stop(self._plan.options.stop_timeout)
                for child in list(self._children):
                    self._watch(child)
                self._reap_orphans()
            for thread in self._clean_ups:
                thread.join()
        finally:
            finished.set()
            for child in self._children:
                child.stop(self._plan.options.stop_timeout)
            for number, handler in previous.items():
                signal.signal(number, handler)
        return self._exit_status

    def _spawn_missing(self) -> None:
        # The first child starts alone, so that an error in the application is shown once.
        plans = [self._plan] * (self._count if self._has_started else 1)
        if self._has_started and self._isolated_plan is not None:
            plans.append(self._isolated_plan)
        # A child that has stopped fetching is replaced at once, while it finishes its jobs.
        taken = {child.seat for child in self._children if not child.status.is_retiring}
        for seat, plan in enumerate(plans):
            if seat not in taken and self._deadline is None and time.monotonic() >= self._next_spawn:
                # Only one child stores the declarations. If a replacement stored them again, it would undo an
                # operator's changes.
                declare = not self._has_declared and not any(child.declares for child in self._children)
                self._children.append(ChildHandle(plan, seat, declare, self._has_declared, self._has_fetched))

    def _assign_slots(self) -> None:
        """Tells each child how many of its slots it must leave empty.

        A child shares its concurrency with the retiring children that it replaces. That also limits how many
        of those can exist.
        """
        started = sum(child.status.has_started for child in self._children if child.seat < self._count)
        self._is_starting &= started < self._count
        used = [0] * (self._count + 1)
        for child in self._children:
            used[child.seat] += child.status.used_slots
        # Until all children have started, each gets one slot, so that the first does not take a whole
        # backlog.
        least = self._plan.options.concurrency - 1 if self._is_starting and self._count > 1 else 0
        for child in self._children:
            child.status.withheld_slots = max(used[child.seat], least if child.seat < self._count else 0)

    def _handle_signals(self) -> None:
        while self._signals:
            arrived = self._signals.pop(0)
            if arrived - self._signalled_at <= _SIGNAL_ECHO:
                continue
            self._signalled_at = arrived
            if self._deadline is None:
                timeout = self._plan.options.stop_timeout
                limit = "unlimited time" if timeout == math.inf else f"{timeout:g} s"
                log.info("stopping; running jobs have %s to finish, and another signal interrupts them now", limit)
                self._stop(timeout)
            else:
                self._stop(0)

    def _stop(self, timeout: float) -> None:
        self._deadline = min(time.monotonic() + timeout, self._deadline or math.inf)
        for child in self._children:
            child.receive()
            child.stop(timeout)

    def _watch(self, child: ChildHandle) -> None:
        exit_code = child.process.exitcode
        child.receive()
        self._has_started |= child.status.has_started
        self._has_declared |= child.declares and child.status.has_declared
        self._has_fetched |= child.status.has_fetched
        if child.status.omits_isolated_kinds and self._isolated_plan is None:
            self._isolated_plan = dataclasses.replace(self._plan, options=self._plan.options.for_isolated_kinds())
        overdue = -math.inf if self._deadline is None else time.monotonic() - self._deadline
        is_unresponsive = child.status.is_silent() or not child.status.has_started
        if exit_code is not None:
            self._children.remove(child)
            self._clean_ups = [thread for thread in self._clean_ups if thread.is_alive()] + child.clean_up(exit_code)
            self._on_exit(child, exit_code)
        elif overdue > 2 * (STOP_GRACE + REPORT_GRACE) + EXIT_GRACE or (overdue > 1 and is_unresponsive):
            child.kill("has not stopped in time", WORKER_STOPPED)
        elif child.is_stuck():
            cause = "the job's process was killed because a job in it did not stop (isolate that job to prevent this)"
            child.kill("does not respond, although its job was cancelled or has timed out", cause)

    def _reap_orphans(self) -> None:
        """Reaps orphaned processes, which the supervisor inherits if it is process 1 of a container."""
        if sys.platform == "linux" and os.getpid() == 1:
            # `multiprocessing` must collect the status of its own processes.
            own = {child.pid for child in self._children}
            with contextlib.suppress(ChildProcessError):
                while (
                    ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
                ) and ended.si_pid not in own:
                    os.waitpid(ended.si_pid, 0)

    def _on_exit(self, child: ChildHandle, code: int) -> None:
        self._is_starting = False
        if self._deadline is not None:
            return
        if code == EXIT_REFUSED or not self._has_started:
            if code <= 0:
                log.error("process %d %s before its worker started", child.pid, describe_exit(code))
            self._exit_status = 1
            self._stop(self._plan.options.stop_timeout)
        elif code != 0 or not child.status.has_finished:
            log.warning("process %d %s; starting another", child.pid, describe_exit(code))
            self._next_spawn = child.spawned_at + _RESTART_INTERVAL

    def _renew_leases(self, finished: threading.Event) -> None:
        while not finished.wait(TICK):
            for child in list(self._children):
                child.gil_watch.tick()
                child.renew_leases()
