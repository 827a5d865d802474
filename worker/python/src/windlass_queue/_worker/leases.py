"""Renews the lease of every job from its fetch until its report, and sends its progress."""

from __future__ import annotations

import contextlib
import math
import threading
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from .._errors import WindlassError
from .._flows import Flows
from .._http import Connection
from .._job import Job
from .status import SharedStatus

#: The server's limit for the leases in one heartbeat.
_HEARTBEAT_LEASES_MAX = 1_000
#: Short enough to leave time for a try on another node before a lease ends, in seconds.
_HEARTBEAT_TIMEOUT = 3.0
#: The interval at which background threads look for work, in seconds.
TICK = 0.2


class LeasedJob(Job):
    """A job with the state that only the worker uses."""

    def __init__(self, delivery: Mapping[str, Any], namespace: int, flows: Flows) -> None:
        super().__init__(delivery, flows)
        #: The index of the job's namespace in the worker's list.
        self._namespace = namespace
        self.lease: str = delivery["lease"]
        timeout_ms = delivery["timeout_ms"]
        #: The monotonic time at which the attempt times out.
        self.deadline: float = math.inf if timeout_ms is None else time.monotonic() + timeout_ms / 1000
        #: Whether the outcome is decided. A handler's later outcome is ignored.
        self.has_ended = False


def heartbeat(server: Connection, leases: Sequence[Mapping[str, str]]) -> list[str]:
    """Renews leases, and returns `held`, `cancel_requested` or `lost` for each."""
    states: list[str] = []
    for start in range(0, len(leases), _HEARTBEAT_LEASES_MAX):
        body = {"leases": leases[start : start + _HEARTBEAT_LEASES_MAX]}
        states += [lease["state"] for lease in server.send("POST", "/heartbeat", body, _HEARTBEAT_TIMEOUT)["leases"]]
    return states


def leave(server: Connection, worker_id: str) -> None:
    """Unregisters a worker, ends its waiting fetch and releases its jobs. Only a timed-out job uses an attempt."""
    # After an error, the server has already removed the worker, or will when its heartbeats stop.
    with contextlib.suppress(WindlassError):
        server.send("DELETE", f"/workers/{worker_id}", timeout=_HEARTBEAT_TIMEOUT)


class Leases:
    """The jobs whose leases this worker holds."""

    def __init__(self, servers: Sequence[Connection], status: SharedStatus | None) -> None:
        #: The interval of heartbeats in seconds. Each response to a fetch updates it.
        self.interval = 1.0
        self._servers, self._status = servers, status
        self._lock = threading.Lock()
        #: Each job with its line in the shared status.
        self._held: dict[LeasedJob, bytes] = {}

    def add(self, jobs: Iterable[LeasedJob]) -> None:
        """Also shares the leases with the supervisor, which must know them before a handler can take the GIL."""
        with self._lock:
            self._held.update({job: f"{job._namespace} {job.id} {job.lease}\n".encode() for job in jobs})
            if self._status is not None:
                self._status.write_leases(b"".join(self._held.values()))

    def remove(self, jobs: Iterable[LeasedJob]) -> None:
        with self._lock:
            for job in jobs:
                self._held.pop(job, None)

    def held(self, namespace: int | None = None) -> list[LeasedJob]:
        """Returns the jobs of one namespace, or of all."""
        with self._lock:
            return [job for job in self._held if namespace in (None, job._namespace)]

    def renew(self, namespace: int, jobs: Sequence[LeasedJob], interrupt: Callable[[LeasedJob], None]) -> bool:
        """Sends one heartbeat, and interrupts the jobs that must stop. Returns whether the server responded."""
        try:
            states = heartbeat(self._servers[namespace], [{"id": job.id, "lease": job.lease} for job in jobs])
        except WindlassError:
            return False
        for job, state in zip(jobs, states, strict=True):
            is_suspending = state == "lost" and job._steps is not None and job._steps.expects_lost_lease()
            if state != "held" and not is_suspending:
                interrupt(job)
        return True

    def keep_alive(self, namespace: int, interrupt: Callable[[LeasedJob], None], finished: threading.Event) -> None:
        """Sends the heartbeats and progress of one namespace until `finished` is set."""
        due = 0.0
        while not finished.is_set():
            now = time.monotonic()
            if self._status is not None:
                self._status.heartbeat_interval, self._status.alive_at = self.interval, now
                self.add(())  # Removes the jobs that have been reported from the shared status.
            # A failed heartbeat is repeated at the next tick, because a restarted server waits only three seconds.
            if now + TICK > due and self.renew(namespace, self.held(namespace), interrupt):
                due = now + self.interval
            self._send_progress(namespace, until=due)
            finished.wait(TICK)

    def _send_progress(self, namespace: int, until: float) -> None:
        for job in self.held(namespace):
            if job._progress is not None and not job.has_ended and time.monotonic() < until:
                (percent, message), job._progress = job._progress, None
                body = {"lease": job.lease, "percent": percent, "message": message}
                with contextlib.suppress(WindlassError):
                    self._servers[namespace].send("POST", f"/jobs/{job.id}/progress", body, _HEARTBEAT_TIMEOUT)
