"""Fetches jobs for the free slots, and gathers the jobs of handlers that take many."""

from __future__ import annotations

import dataclasses
import logging
import math
import time
from collections.abc import Mapping
from typing import Any

from pydantic_core import to_json

from .._errors import WindlassError
from .._flows import ServerFlows
from .._handlers import Handler, Registry
from .._http import Connection
from .._options import encode_json
from .._outcome import RELEASED, Outcome, failure
from .allowance import Allowance
from .calls import Call, Calls
from .deliveries import parse_fetched
from .leases import TICK, LeasedJob, Leases
from .reporter import Reporter

#: The server's limit for the jobs of one fetch.
_FETCH_JOBS_MAX = 100
#: How long a fetch waits for a job, in seconds. A job that arrives while a handler holds the GIL is unknown to the
#: supervisor and loses its lease, so the wait is short.
_FETCH_WAIT = 2.0
#: The time that a fetch may take beyond its wait, in seconds.
_FETCH_TIMEOUT = 10.0
#: How long a fetch for gathered jobs waits while no slot is free, in seconds. A slot may become free meanwhile.
_GATHER_WAIT = 0.05
#: A handler for many jobs starts once its payloads reach this size. The last fetch may exceed it.
GATHERED_BYTES_MAX = 16 * 1024 * 1024
#: The pause after a failed fetch, in seconds.
_RETRY_PAUSE = 0.5
#: Returns a job without a handler to its queue for five seconds, after which another worker may take it.
_NO_HANDLER = Outcome("snooze", {"delay_ms": 5_000})

log = logging.getLogger("windlass")


@dataclasses.dataclass
class _Gathering:
    """A call that holds a slot while it waits for more jobs."""

    call: Call
    max_jobs: int
    deadline: float
    size: int = 0
    #: Whether the queues may have more jobs ready. A backlog fills the call even after the deadline.
    expects_more: bool = True
    #: When the first job has used half of its timeout. Not even a backlog delays the call beyond it.
    latest: float = math.inf

    def room(self) -> int:
        return self.max_jobs - len(self.call.jobs)

    def is_due(self) -> bool:
        due = self.latest if self.expects_more else self.deadline
        return self.size >= GATHERED_BYTES_MAX or time.monotonic() >= due


@dataclasses.dataclass
class Fetcher:
    """The loop that takes jobs. It never holds a job for which it has no slot."""

    server: Connection
    #: The index of the server in the worker's list of namespaces.
    namespace: int
    handlers: Registry
    calls: Calls
    leases: Leases
    reporter: Reporter
    #: The body of a fetch for all queues and kinds, without `count` and `wait_ms`.
    request: Mapping[str, Any]
    allowance: Allowance

    def __post_init__(self) -> None:
        self._gatherings: dict[Handler, _Gathering] = {}
        self._flows = ServerFlows(self.server)
        self._failures = 0
        self._has_fetched = False

    def run(self) -> None:
        """Returns when the worker stops or has used its allowance. Raises if the server refuses the worker."""
        try:
            while not self.calls.is_closed:
                for handler in [handler for handler, gathering in self._gatherings.items() if gathering.is_due()]:
                    self.calls.start([self._gatherings.pop(handler).call])
                if not self._step():
                    return
        finally:
            self.calls.start([gathering.call for gathering in self._gatherings.values()])

    def _step(self) -> bool:
        """Fetches at most once. Returns `False` if the allowance is used."""
        gatherings = sorted(self._gatherings.values(), key=lambda it: (not it.expects_more, it.deadline))
        first = gatherings[0] if gatherings else None
        wait = _FETCH_WAIT if first is None else min(max(first.deadline - time.monotonic(), 0), _FETCH_WAIT)
        free = self._free_slots(0 if first else TICK)
        allowed = min(self.allowance.remaining(), _FETCH_JOBS_MAX)
        if allowed <= 0 or self.calls.is_closed:
            return False
        if not self.reporter.wait_for_room(min(wait, TICK)):
            for gathering in gatherings:
                gathering.expects_more = False
        elif first is not None and (first.expects_more or free <= 0):
            self._top_up(first, allowed, 0 if first.expects_more else min(wait, _GATHER_WAIT))
        elif free > 0:
            self._fill(min(free, allowed), wait)
        return True

    def _free_slots(self, timeout: float) -> int:
        return self.calls.free_slots(timeout)

    def _fill(self, count: int, wait: float) -> None:
        """Fetches jobs of any kind for free slots."""
        self._fetch(self.request, count, wait)

    def _add(self, job: LeasedJob, call: Call) -> bool:
        """Adds a job to a call. Returns `False` if the job must return to its queue."""
        return self.calls.add(job, call)

    def _top_up(self, gathering: _Gathering, allowed: int, wait: float) -> None:
        """Fetches only jobs that can join this call, which need no slot of their own."""
        queues = list({job.queue for job in gathering.call.jobs})
        request = {**self.request, "queues": queues, "weights": {}, "kinds": gathering.call.handler.kinds}
        gathering.expects_more = False
        self._fetch(request, min(gathering.room(), allowed), wait)

    def _fetch(self, request: Mapping[str, Any], count: int, wait: float) -> int:
        """Returns the number of jobs that have arrived."""
        body = encode_json({**request, "count": count, "wait_ms": round(wait * 1000)})
        started = time.monotonic()
        try:
            fetched = parse_fetched(self.server.send_raw("POST", "/fetch", body, wait + _FETCH_TIMEOUT))
        except ValueError:
            self._on_error(WindlassError("the response is not JSON; check the URL", "malformed_response", 400))
            return 0
        except WindlassError as error:
            self._on_error(error)
            return 0
        if self._failures > 1:
            log.info("the server responds again")
        self._failures, self._has_fetched = 0, True
        self.leases.interval = fetched["heartbeat_ms"] / 1000
        jobs = [LeasedJob(delivery, self.namespace, self._flows) for delivery in fetched["jobs"]]
        self.leases.add(jobs)
        ready = [call for job in jobs if (call := self._assign(job))]
        if time.monotonic() - started > fetched["lease_ms"] / 1000:
            # The response lay unread for so long that its jobs may already run elsewhere.
            self.leases.renew(self.namespace, jobs, self.calls.interrupt)
        self.calls.start(ready)
        return len(jobs)

    def _on_error(self, error: WindlassError) -> None:
        if self.calls.is_closed:
            return
        # Once a fetch has worked, a status such as 404 comes from a proxy that has lost the server.
        is_refusal = 300 <= error.status < 500 and error.status not in (408, 429)
        if error.status in (401, 403) or (not self._has_fetched and (is_refusal or error.code == "tls")):
            raise WindlassError(f"cannot fetch jobs: {error}", error.code, error.status)
        self._failures += 1
        # The first failure may only be an idle connection that was closed.
        if self._failures == 2:
            log.warning("cannot fetch jobs (%s); retrying", error)
        if self._failures > 1:
            time.sleep(_RETRY_PAUSE)

    def _assign(self, job: LeasedJob) -> Call | None:
        """Adds a job to a call, and returns the call if it is ready to start."""
        if not self.allowance.take():
            self.reporter.submit(job, RELEASED)
            return None
        handler = self.handlers.find(job.queue, job.kind)
        if handler is None:
            log.warning("the queue %s has no handler for the kind %s; job %s waits", job.queue, job.kind, job.id)
            self.reporter.submit(job, _NO_HANDLER)
            return None
        if cause := job._delivery.get("unreadable"):
            self.reporter.submit(job, failure([job], ValueError(f"the payload cannot be read: {cause}")))
            return None
        gathering = self._gatherings.get(handler)
        call = Call(handler) if gathering is None else gathering.call
        if not self._add(job, call):
            self.reporter.submit(job, RELEASED)  # The worker was stopped or became full during the fetch.
            return None
        if handler.many is None:
            return call
        if gathering is None:
            deadline = time.monotonic() + handler.many.max_wait
            gathering = self._gatherings[handler] = _Gathering(call, handler.many.max_jobs, deadline)
        gathering.latest = min(gathering.latest, (time.monotonic() + job.deadline) / 2)
        gathering.deadline = min(gathering.deadline, gathering.latest)
        gathering.expects_more = True
        gathering.size += _size(job.payload)
        return self._gatherings.pop(handler).call if gathering.room() == 0 else None


def _size(payload: Any) -> int:
    try:
        return len(to_json(payload))
    except ValueError:
        return 0  # Such a payload fails when the call decodes it.
