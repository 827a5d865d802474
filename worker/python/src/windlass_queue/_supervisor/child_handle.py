"""The supervisor's handle for a child process.

If the child is blocked or has ended, the handle renews or ends its leases.
"""

import contextlib
import dataclasses
import math
import threading
import time
import uuid

from .._core import kill_marked, log, marking, start_thread, stat
from .._errors import WindlassError, is_from_proxy, is_transient
from .._execution import RELEASED, Outcome, endings
from .._transport import Connection
from .._worker.connection import WorkerConnection, announce, heartbeat, leave
from .._worker.fetcher import FETCH_WAIT
from .._worker.leases import TICK
from .._worker.options import DEFAULT_LEASE_MS
from .._worker.status import SharedLease, SharedStatus
from .._worker.worker import REPORT_GRACE
from .child import main
from .gil import GilWatch, waiting_threads
from .guard import Guard
from .process import Plan, processes

#: The supervisor waits this many times the stuck timeout if it cannot tell whether an overdue job or a
#: healthy one holds the GIL.
_DOUBT_FACTOR = 10
#: The outcome of a job that had not started when its child process crashed. The job is snoozed instead of
#: released, because the server may still be serving that child's last fetch, which would receive the job
#: again and lose it.
_AFTER_LAST_FETCH = Outcome("snooze", {"delay_ms": round((FETCH_WAIT + 1) * 1000)})


class ChildHandle:
    """Spawns a child process and watches it.

    `seat` is the child's number among the children. Its replacement gets the same number.
    """

    def __init__(self, plan: Plan, seat: int, declare: bool, has_declared: bool, has_fetched: bool) -> None:
        self.seat, self.declares, self._options = seat, declare, plan.options
        self.status: SharedStatus = processes.RawValue(SharedStatus)
        self.status.has_fetched, self.status.withheld_slots = has_fetched, plan.options.concurrency
        self.status.has_declared = has_declared
        self.spawned_at = time.monotonic()
        #: A connection for each namespace. The list is empty until the child has imported the application.
        self._servers: list[Connection] = []
        self._worker_id = ""
        #: For the index of each namespace: when its next heartbeat is due. It is infinite while one is in flight.
        self._heartbeat_due: dict[int, float] = {}
        #: While the child is silent: when the server first asked to stop each of its jobs, and which jobs the
        #: supervisor has reported for it. Both are cleared when the child responds again.
        self._cancelled_at: dict[tuple[str, str], float] = {}
        self._reported: set[tuple[str, str]] = set()
        #: Why the supervisor has killed the child. The jobs that were interrupted get this text as the cause.
        self._kill_cause: str | None = None
        self._pipe, other_end = processes.Pipe()
        self._mark = uuid.uuid4().hex
        # If the supervisor is gone, a child that cannot send heartbeats must be killed before its leases
        # expire and its jobs start elsewhere. The limit is half of a lease, in seconds.
        silence_max = (plan.options.lease_ms or DEFAULT_LEASE_MS) / 2000
        self._guard = Guard(self._mark, silence_max) if Guard.is_supported() else None
        with marking(self._mark):
            arguments = plan, declare, self.status, self._mark, other_end, self._guard and self._guard.pipes
            self.process = processes.Process(target=main, args=arguments, name="windlass")
            self.process.start()
        self.pid = self.process.pid or 0
        other_end.close()
        if self._guard is not None:
            self._guard.close_pipes()
        self.gil_watch = GilWatch(self.pid, self.status)

    def receive(self) -> None:
        with contextlib.suppress(EOFError, OSError):
            if not self._servers and self._pipe.poll():
                settings, self._worker_id = self._pipe.recv()
                self._servers = [WorkerConnection(dataclasses.replace(it, timeout=REPORT_GRACE)) for it in settings]

    def stop(self, timeout: float) -> None:
        # The supervisor announces the stop, because a child whose handler holds the GIL could not.
        if self.status.read_leases():
            announce(self._servers, self._worker_id, "stopping")
        with contextlib.suppress(OSError):
            self._pipe.send(timeout)
        if not self._servers:
            self.process.terminate()  # It is still importing the application.

    def kill(self, reason: str, cause: str) -> None:
        log.warning("process %d %s; killing it", self.pid, reason)
        self._kill_cause = cause
        # Kill the subprocesses first. While the child is alive, they can be found as its descendants even if
        # their environment lacks the mark.
        kill_marked(self._mark)
        self.process.kill()
        self.process.join()

    def clean_up(self, code: int) -> list[threading.Thread]:
        """Ends the subprocesses of a child that has exited, and returns the threads that end its leases."""
        kill_marked(self._mark)
        if self._guard is not None:
            self._guard.end()
        if self.status.has_finished:
            return []
        return [start_thread("leases", self._end_leases, namespace, code) for namespace in range(len(self._servers))]

    def _end_leases(self, namespace: int, code: int) -> None:
        server = self._servers[namespace]
        # If a request fails, the remaining leases expire by themselves.
        with contextlib.suppress(WindlassError):
            for lease in self._leases(namespace):
                if (outcome := self._outcome_after_exit(lease)) is not None:
                    _report(server, lease, outcome)
            if self._kill_cause is not None:
                leave(server, self._worker_id)
            else:
                reason = f"its process {endings.describe_exit(code)}"
                # List the jobs that had started. The child's last fetch may have been given further jobs that
                # it never recorded.
                started = [lease.id for lease in self._leases(namespace) if lease.phase != "waiting"]
                server.request("POST", f"/workers/{self._worker_id}/lost", {"reason": reason, "started": started})

    def _outcome_after_exit(self, lease: SharedLease) -> Outcome | None:
        """Returns the outcome to report for a job whose child process has exited.

        Returns `None` if the job may have caused a crash. The server then counts it as lost.
        """
        if self._kill_cause is None:
            return _AFTER_LAST_FETCH if lease.phase == "waiting" else None
        if lease.phase == "waiting":
            return RELEASED
        if time.monotonic() > lease.due:
            return self._timed_out(lease, "its process did not respond and was killed")
        return endings.interrupted(lease.is_repeatable or self._options.release_on_stop, self._kill_cause)

    def _timed_out(self, lease: SharedLease, consequence: str) -> Outcome:
        outcome = endings.timed_out(lease.timeout_ms, consequence)
        return endings.with_stall(outcome, time.monotonic() - self.status.ticked_at)

    def _all_leases(self) -> list[SharedLease]:
        """Returns the child's leases, each with `due` postponed by its job's wait for the GIL."""
        return [it._replace(due=it.due + self.gil_watch.wait_of(it)) for it in self.status.read_leases()]

    def _leases(self, namespace: int) -> list[SharedLease]:
        return [it for it in self._all_leases() if it.namespace == namespace and it.key not in self._reported]

    def renew_leases(self) -> None:
        """Sends the heartbeats for a child that has stopped sending its own."""
        if not self.status.is_silent():
            self._cancelled_at, self._reported = {}, set()
            return
        for namespace in range(len(self._servers)):
            if time.monotonic() >= self._heartbeat_due.get(namespace, 0) and not self._is_suspended():
                self._heartbeat_due[namespace] = math.inf
                # A namespace that does not respond must not delay the heartbeats of the others.
                start_thread("leases", self._renew, namespace)

    def _renew(self, namespace: int) -> None:
        # Read the time before the leases. `Calls._begin` does the opposite, so that no job is both released
        # here and started there.
        due = now = time.monotonic()
        server, leases = self._servers[namespace], self._leases(namespace)
        try:
            with contextlib.suppress(WindlassError):
                states = heartbeat(server, [{"id": lease.id, "lease": lease.lease} for lease in leases])
                due = now + self.status.heartbeat_interval - TICK
                for lease, state in zip(leases, states, strict=True):
                    if state == "cancel_requested":
                        self._cancelled_at.setdefault(lease.key, now)
                    # Stop reporting when the next heartbeat is due, even if jobs are left.
                    if time.monotonic() < due + TICK and (outcome := self._outcome_in_silence(lease, now)):
                        _report(server, lease, outcome)
                        self._reported.add(lease.key)
        finally:
            self._heartbeat_due[namespace] = due

    def _outcome_in_silence(self, lease: SharedLease, now: float) -> Outcome | None:
        if lease.phase == "waiting":
            return RELEASED if now > lease.due else None
        # Wait `REPORT_GRACE` longer than `is_stuck` does. If the supervisor kills the process, the job then
        # gets an error that mentions the kill.
        is_overdue = now > lease.due + self._options.stuck_timeout + REPORT_GRACE
        return self._timed_out(lease, "its process did not respond, and the job was abandoned") if is_overdue else None

    def is_blocked(self) -> bool:
        """Whether the child's event loop is blocked or its process is suspended.

        A job that holds the GIL does not count, because it may be healthy.
        """
        return self.status.is_blocked or self._is_suspended()

    def is_stuck(self) -> bool:
        """Whether the GIL is held by a job that should have stopped. A healthy job may hold it for any time."""
        if not self.status.is_silent():
            return False
        now, limit = time.monotonic(), self._options.stuck_timeout
        running = [lease for lease in self._all_leases() if lease.phase == "running"]
        delays = {it: now - min(it.due, self._cancelled_at.get(it.key, math.inf)) for it in running}
        overdue = {lease.thread for lease in running if delays[lease] > limit}
        healthy = {lease.thread for lease in running if delays[lease] <= limit}
        if not overdue or not healthy:
            return bool(overdue)
        waiting = waiting_threads(self.pid, overdue | healthy)
        if (overdue <= waiting) == (healthy <= waiting):
            return max(delays.values()) > _DOUBT_FACTOR * limit and self.status.is_silent()
        return healthy <= waiting and self.status.is_silent()

    def _is_suspended(self) -> bool:
        """Whether the child is suspended, for example by SIGSTOP. Its leases must then expire.

        Without `/proc`, this is always false.
        """
        return stat(self.pid)[:1] in ([b"T"], [b"t"])


def _report(server: Connection, lease: SharedLease, outcome: Outcome) -> None:
    """Reports an outcome for the child, and raises only if the server is unavailable.

    A refusal is ignored, because it means that the lease has already ended.
    """
    path = f"/jobs/{lease.id}/{outcome.action}"
    try:
        server.request("POST", path, {"lease": lease.lease, **outcome.body})
    except WindlassError as error:
        if is_transient(error) or is_from_proxy(error):
            raise
