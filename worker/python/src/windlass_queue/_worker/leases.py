"""Renews the lease of every job from its fetch until its report."""

import math
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from .._core import Flows, RunningJob, StopReason, log
from .._errors import WindlassError, is_from_proxy
from .._execution import Outcome
from .._transport import Connection
from .connection import heartbeat
from .options import DEFAULT_LEASE_MS
from .status import SharedLease, SharedStatus

#: The interval at which background threads look for work, in seconds.
TICK = 0.2
#: A job that has been held for this fraction of a lease must be listed in a heartbeat before the next fetch.
#: The server allows a quarter.
_UNLISTED_PART_MAX = 1 / 5


class LeasedJob(RunningJob):
    """A job with the state that only the worker uses."""

    def __init__(
        self, delivery: Mapping[str, Any], namespace: int, flows: Flows, start_by: float, status: SharedStatus | None
    ) -> None:
        super().__init__(delivery, flows)
        self._status = status
        #: The index of the job's namespace in the worker's list.
        self.namespace = namespace
        #: The monotonic time after which the job returns to its queue instead of starting.
        self.start_by = start_by
        #: The system's id of the thread that runs the handler. It is zero until the job has started.
        self.thread = 0
        #: Whether the outcome is decided. A handler's later outcome is ignored.
        self.has_ended = False
        #: The decided outcome of an isolated handler. It is reported once its process has ended too.
        self.pending_outcome: Outcome | None = None
        #: The seconds for which this job has waited because other jobs blocked the event loop or held the
        #: GIL. They extend its timeout.
        self.loop_wait = self._gil_wait = 0.0
        #: The monotonic time since which the server has not responded to a heartbeat for this job.
        self.unconfirmed_since: float | None = None
        #: The monotonic time at which the job arrived, or at which its last successful heartbeat was sent.
        self.confirmed_at = time.monotonic()
        #: Whether a heartbeat has shown the server that the job has arrived.
        self.is_listed = False

    @property
    def deadline(self) -> float:
        deadline = super().deadline + self.loop_wait
        if self._status is not None and time.monotonic() > deadline + self._gil_wait and not self.stop.is_set():
            self._gil_wait = max(self._gil_wait, self._status.gil_wait(self.id, self.lease))
        return deadline + self._gil_wait

    def shared(self) -> SharedLease:
        if not self.thread:
            phase, due = "waiting", self.start_by
        else:
            phase, due = ("ended", math.inf) if self.has_ended else ("running", super().deadline + self.loop_wait)
        limits = self.is_repeatable, self.timeout_ms or 0
        return SharedLease(self.namespace, self.id, self.lease, *limits, phase, due, self.thread)


Interrupt = Callable[[LeasedJob, StopReason], None]


class Leases:
    """The jobs whose leases this worker holds."""

    def __init__(self, servers: Sequence[Connection], status: SharedStatus | None) -> None:
        #: The interval of heartbeats and the duration of a lease, in seconds. Each response to a fetch updates them.
        self.interval, self.duration = 1.0, DEFAULT_LEASE_MS / 1000
        self._servers, self._status = servers, status
        self._lock = threading.Lock()
        #: Each job with its line in the shared status.
        self._held: dict[LeasedJob, bytes] = {}

    def add(self, jobs: Sequence[LeasedJob]) -> None:
        with self._lock:
            self._held.update(dict.fromkeys(jobs, b""))
        self.share(jobs)

    def share(self, jobs: Iterable[LeasedJob]) -> None:
        """Writes the state of these jobs to the memory that is shared with the supervisor.

        Call it before their handler runs, because that may take the GIL and block this process.
        """
        if self._status is not None:
            with self._lock:
                self._held.update({job: job.shared().encode() for job in jobs if job in self._held})
                self._status.write_leases(b"".join(self._held.values()))

    def remove(self, jobs: Iterable[LeasedJob]) -> None:
        with self._lock:
            for job in jobs:
                self._held.pop(job, None)

    def held(self, namespace: int | None = None) -> list[LeasedJob]:
        """Returns the jobs of one namespace, or of all."""
        with self._lock:
            return [job for job in self._held if namespace in (None, job.namespace)]

    def confirm_arrivals(self, namespace: int, interrupt: Interrupt) -> bool:
        """Sends the overdue first heartbeats of jobs, and returns whether the worker may fetch.

        If a worker fetches again without ever having listed a job in a heartbeat, the server concludes that
        the job has not arrived. It would deliver the job again without counting an attempt, although the
        handler has run.
        """
        limit = time.monotonic() - self.duration * _UNLISTED_PART_MAX
        jobs = [job for job in self.held(namespace) if not job.is_listed and job.confirmed_at < limit]
        error = self.renew(namespace, jobs, interrupt)
        # After a refused token or a deleted namespace, let the fetch go ahead, because it handles these
        # errors.
        return error is None or (error.status in (401, 403, 404) and not is_from_proxy(error))

    def renew(self, namespace: int, jobs: Sequence[LeasedJob], interrupt: Interrupt) -> WindlassError | None:
        """Sends one heartbeat, and interrupts the jobs that must stop. Returns the error if it has failed."""
        sent_at = time.monotonic()
        try:
            states = heartbeat(self._servers[namespace], [{"id": job.id, "lease": job.lease} for job in jobs])
        except WindlassError as error:
            for job in jobs:
                job.unconfirmed_since = job.unconfirmed_since or sent_at - self.interval
            return error
        for job, state in zip(jobs, states, strict=True):
            job.unconfirmed_since, job.confirmed_at, job.is_listed = None, sent_at, True
            is_suspending = state == "lost" and job.expects_lost_lease()
            if state != "held" and not is_suspending:
                interrupt(job, "lease_lost" if state == "lost" else "timed_out" if job.has_timed_out() else "cancelled")
        return None

    def unconfirmed(self, namespace: int | None = None) -> list[LeasedJob]:
        """Returns the running jobs for which no heartbeat has succeeded for the duration of a lease.

        Their leases have expired, unless the server or its database is down too. The worker cannot tell these
        cases apart, because a proxy returns the same errors in both.
        """
        limit = time.monotonic() - self.duration
        return [it for it in self.held(namespace) if (it.unconfirmed_since or math.inf) < limit and not it.has_ended]

    def keep_alive(self, namespace: int, interrupt: Interrupt, finished: threading.Event) -> None:
        """Sends the heartbeats of one namespace until `finished` is set."""
        due, has_warned = 0.0, False
        while not finished.is_set():
            now = time.monotonic()
            if self._status is not None:
                self._status.heartbeat_interval, self._status.alive_at = self.interval, now
                # Update the jobs whose deadlines have moved. The write also removes the reported jobs from
                # the shared status.
                self.share([job for job in self.held(namespace) if job.loop_wait or job.outages.total()])
            # A failed heartbeat is repeated at the next tick, because a restarted server waits only one lease.
            if now + TICK > due and self.renew(namespace, self.held(namespace), interrupt) is None:
                due, has_warned = now + self.interval, False
            elif not has_warned and (jobs := self.unconfirmed(namespace)):
                has_warned = True
                risk = "if the server is running, they may run a second time elsewhere"
                log.warning(
                    "the leases of %d jobs have not been confirmed for %g s; %s", len(jobs), self.duration, risk
                )
            finished.wait(TICK)
