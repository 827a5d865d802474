"""Spawns the child processes, replaces those that end, and renews the leases of those that cannot."""

from __future__ import annotations

import contextlib
import logging
import math
import multiprocessing
import multiprocessing.connection
import signal
import threading
import time
from pathlib import Path

from .._errors import WindlassError
from .._http import Connection
from .child import EXIT_GRACE, EXIT_REFUSED, STOP_SIGNALS, Plan, main
from .leases import TICK, heartbeat, leave
from .status import SharedStatus
from .worker import REPORT_GRACE

#: Signals within this many seconds count as one, because tools that forward a signal can cause it to arrive twice.
_SIGNAL_ECHO = 0.5
#: The shortest time between the start of a child that failed and that of its replacement, in seconds.
_RESTART_INTERVAL = 1.0

# A forked child would inherit the threads' locks and the connections of its parent.
_processes = multiprocessing.get_context("spawn")
log = logging.getLogger("windlass")


class _Child:
    """The supervisor's side of a child process."""

    def __init__(self, plan: Plan, declare: bool) -> None:
        self.declares = declare
        self.status: SharedStatus = _processes.RawValue(SharedStatus)
        self.spawned_at = time.monotonic()
        #: One for each namespace. It is empty until the child has imported the application.
        self.servers: list[Connection] = []
        self.worker_id = ""
        #: For the index of each namespace: when its next heartbeat is due. It is infinite while one is in flight.
        self._heartbeat_due: dict[int, float] = {}
        #: When the server first asked to stop a job of this child, during the child's current silence.
        self._stop_requested_at = math.inf
        self._pipe, other_end = _processes.Pipe()
        self.process = _processes.Process(target=main, args=(plan, declare, self.status, other_end), name="windlass")
        self.process.start()
        self.pid = self.process.pid
        other_end.close()

    def receive(self) -> None:
        with contextlib.suppress(EOFError, OSError):
            if not self.servers and self._pipe.poll():
                settings, self.worker_id = self._pipe.recv()
                self.servers = [Connection(it) for it in settings]

    def stop(self, timeout: float) -> None:
        with contextlib.suppress(OSError):
            self._pipe.send(timeout)
        if not self.servers:
            self.process.terminate()  # It is still importing the application.

    def kill(self, reason: str) -> None:
        """Kills the process and releases its jobs. Only those that have timed out use an attempt."""
        log.warning("process %d %s; killing it", self.pid, reason)
        self.process.kill()
        self.process.join()
        for namespace, server in enumerate(self.servers):
            self._release(server, self.status.read_leases(namespace))

    def _release(self, server: Connection, leases: list[dict[str, str]]) -> None:
        with contextlib.suppress(WindlassError):
            states = heartbeat(server, leases)
            # Older servers record a timeout only at a report, and not when the worker leaves. With them, the job
            # would otherwise run again for ever.
            for lease in [lease for lease, state in zip(leases, states, strict=True) if state == "cancel_requested"]:
                with contextlib.suppress(WindlassError):  # The response for a job that timed out is `stale_lease`.
                    server.send("POST", f"/jobs/{lease['id']}/release", {"lease": lease["lease"]})
        leave(server, self.worker_id)

    def renew_leases(self) -> None:
        """Sends the heartbeats that are due in the child's place."""
        if not self.status.is_silent():
            self._stop_requested_at = math.inf
            return
        for namespace in range(len(self.servers)):
            if time.monotonic() >= self._heartbeat_due.get(namespace, 0) and not self._is_suspended():
                self._heartbeat_due[namespace] = math.inf
                # A namespace that does not respond must not delay the heartbeats of the others.
                threading.Thread(target=self._renew, args=(namespace,), name="windlass-heartbeat", daemon=True).start()

    def _renew(self, namespace: int) -> None:
        due = now = time.monotonic()
        try:
            with contextlib.suppress(WindlassError):
                if "cancel_requested" in heartbeat(self.servers[namespace], self.status.read_leases(namespace)):
                    self._stop_requested_at = min(self._stop_requested_at, now)
                due = now + self.status.heartbeat_interval - TICK
        finally:
            self._heartbeat_due[namespace] = due

    def ignores_stop_request(self, timeout: float) -> bool:
        return time.monotonic() - self._stop_requested_at > timeout and self.status.is_silent()

    def _is_suspended(self) -> bool:
        """The leases of a suspended process must expire. Only systems with `/proc` can tell."""
        try:
            return Path(f"/proc/{self.pid}/stat").read_bytes().rpartition(b")")[2].split()[0] in (b"T", b"t")
        except (OSError, IndexError):
            return False


class Supervisor:
    """Keeps a number of child processes running until a signal arrives. It never imports the application."""

    def __init__(self, plan: Plan, processes: int) -> None:
        self._plan, self._count = plan, processes
        self._children: list[_Child] = []
        self._has_started = self._has_declared = False
        self._next_spawn = 0.0
        #: The times of the signals that the main loop has not handled yet, and of the last one that counted.
        self._signals: list[float] = []
        self._signalled_at = -math.inf
        #: When the running jobs are released. It is `None` until the supervisor stops.
        self._deadline: float | None = None
        self._exit_status = 0

    def run(self) -> int:
        """Returns the exit status of the command."""
        previous = {it: signal.signal(it, lambda *_: self._signals.append(time.monotonic())) for it in STOP_SIGNALS}
        finished = threading.Event()
        threading.Thread(target=self._renew_leases, args=(finished,), name="windlass-heartbeat", daemon=True).start()
        try:
            while self._deadline is None or self._children:
                self._spawn_missing()
                # A process that a handler forked keeps the sentinel open, so the exit codes are also polled.
                multiprocessing.connection.wait([child.process.sentinel for child in self._children], TICK)
                self._handle_signals()
                for child in list(self._children):
                    self._watch(child)
        finally:
            finished.set()
            for child in self._children:
                child.stop(self._plan.options.stop_timeout)
            for number, handler in previous.items():
                signal.signal(number, handler)
        return self._exit_status

    def _spawn_missing(self) -> None:
        # The first child starts alone, so that an error in the application is shown once.
        wanted = self._count if self._has_started else 1
        while self._deadline is None and len(self._children) < wanted and time.monotonic() >= self._next_spawn:
            # Only one child declares. A replacement that declared again would undo an operator's changes.
            declare = not self._has_declared and not any(child.declares for child in self._children)
            self._children.append(_Child(self._plan, declare))

    def _handle_signals(self) -> None:
        while self._signals:
            arrived = self._signals.pop(0)
            if arrived - self._signalled_at <= _SIGNAL_ECHO:
                continue
            self._signalled_at = arrived
            if self._deadline is None:
                timeout = self._plan.options.stop_timeout
                log.info("stopping; running jobs have %g s to finish, and another signal releases them now", timeout)
                self._stop(timeout)
            else:
                self._stop(0)

    def _stop(self, timeout: float) -> None:
        self._deadline = min(time.monotonic() + timeout, self._deadline or math.inf)
        for child in self._children:
            child.receive()
            child.stop(timeout)

    def _watch(self, child: _Child) -> None:
        exit_code = child.process.exitcode
        child.receive()
        self._has_started |= child.status.has_started
        self._has_declared |= child.declares and child.status.has_declared
        overdue = -math.inf if self._deadline is None else time.monotonic() - self._deadline
        is_unresponsive = child.status.is_silent() or not child.status.has_started
        if exit_code is not None:
            self._children.remove(child)
            self._on_exit(child, exit_code)
        elif overdue > 2 * REPORT_GRACE + EXIT_GRACE or (overdue > 1 and is_unresponsive):
            child.kill("has not stopped in time")
        elif child.ignores_stop_request(self._plan.options.stuck_timeout or 0):
            child.kill("does not respond, although its job was cancelled or has timed out")

    def _on_exit(self, child: _Child, code: int) -> None:
        if self._deadline is not None:
            return
        if code == EXIT_REFUSED or not self._has_started:
            if code <= 0:
                log.error("process %d %s before its worker started", child.pid, _describe_exit(code))
            self._exit_status = 1
            self._stop(self._plan.options.stop_timeout)
        elif code != 0 or not child.status.has_finished:
            # Its leases are left to expire, so that the server counts a lost worker and stops a job that crashes all.
            log.warning("process %d %s; starting another", child.pid, _describe_exit(code))
            self._next_spawn = child.spawned_at + _RESTART_INTERVAL

    def _renew_leases(self, finished: threading.Event) -> None:
        while not finished.wait(TICK):
            for child in list(self._children):
                child.renew_leases()


def _describe_exit(code: int) -> str:
    return f"exited with status {code}" if code >= 0 else f"was ended by signal {-code} ({signal.strsignal(-code)})"
