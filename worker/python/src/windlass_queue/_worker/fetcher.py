"""Fetches jobs for the free slots, and gathers the jobs of handlers that take many."""

import dataclasses
import math
import time
from collections.abc import Callable, Mapping
from typing import Any

from pydantic_core import to_json

from .._core import encode_json, log
from .._errors import WindlassError, is_from_proxy, malformed
from .._execution import RELEASED, Handler, Outcome, Registry, announce, decide, failure, runs_alone
from .._transport import UNREADABLE_PAYLOAD, Retries, parse_response
from .allowance import Allowance
from .call import Call
from .calls import Calls
from .connection import WorkerConnection
from .leases import TICK, LeasedJob, Leases
from .options import WorkerOptions
from .reporter import Reporter
from .status import SharedStatus

#: The server's limit for the jobs of one fetch.
_FETCH_JOBS_MAX = 100
#: How long a fetch waits for a job, in seconds. The wait is short because of a job that arrives while a
#: handler holds the GIL: the supervisor does not know that job, so it returns to its queue only when its
#: lease expires.
FETCH_WAIT = 2.0
#: The bounds of the time that a fetch may take beyond its wait, in seconds. The timeout grows while the
#: server is slow.
_TIMEOUT_MIN, _TIMEOUT_MAX = 1.5, 10.0
#: If a fetch has taken longer than this many seconds, a heartbeat confirms its jobs before they start,
#: however long their lease is.
_UNCONFIRMED_SECONDS_MAX = 30.0
#: How long a fetch that only fills a gathering call waits while no slot is free, in seconds. It is short
#: because a slot may become free meanwhile.
_GATHER_WAIT = 0.05
#: A handler for many jobs starts once its payloads reach this size. The last fetch may exceed it.
GATHERED_BYTES_MAX = 16 * 1024 * 1024
#: How long a job may wait to start before it returns to its queue, in seconds: the first for the GIL or the
#: event loop, the second for a new process. The server counts a timeout from the delivery and tolerates one
#: more minute, so both must be less than that.
START_WAIT_MAX, _PROCESS_WAIT_MAX = 10.0, 45.0
#: How long a process pauses between fetches during a burst, so that the other processes get their share, in
#: seconds.
_BURST_PAUSE = 0.02
#: How long a denied fetch is retried after the access token has changed, in seconds. The worker's id belongs
#: to the old token until the server has removed that token's workers.
_TOKEN_CHANGE_TIME = 10.0
#: The outcome of a job for which this worker has no handler. The job is snoozed for five seconds, after which
#: another worker may take it.
_NO_HANDLER = Outcome("snooze", {"delay_ms": 5_000, "reason": "the worker has no handler for this kind"})


@dataclasses.dataclass
class _Gathering:
    """A call that holds a slot while it waits for more jobs."""

    call: Call
    max_jobs: int
    deadline: float
    size: int = 0
    #: Whether the queues may have more jobs ready. A backlog fills the call even after the deadline.
    expects_more: bool = True
    #: The call starts at this time at the latest, even if there is a backlog.
    latest: float = math.inf

    def room(self) -> int:
        return self.max_jobs - len(self.call.jobs)

    def is_due(self) -> bool:
        due = self.latest if self.expects_more else self.deadline
        return self.size >= GATHERED_BYTES_MAX or time.monotonic() >= due


@dataclasses.dataclass
class Fetcher:
    """The loop that takes jobs. It never holds a job for which it has no slot."""

    server: WorkerConnection
    #: The index of the server in the worker's list of namespaces.
    namespace: int
    handlers: Registry
    calls: Calls
    leases: Leases
    reporter: Reporter
    #: The body of a fetch for all queues and kinds, without `count` and `wait_ms`.
    request: Mapping[str, Any]
    allowance: Allowance
    options: WorkerOptions
    status: SharedStatus | None

    def __post_init__(self) -> None:
        self._gatherings: dict[Handler, _Gathering] = {}
        self._retries, self._timeout = Retries(lambda _: True, warning="cannot fetch jobs"), _TIMEOUT_MIN
        self._has_fetched = self.status is not None and self.status.has_fetched
        #: The most jobs that the next fetch asks for, if the worker has several processes.
        self._share = 1
        self._weights, self._held = self.request["weights"], set[str]()

    def run(self, may_fetch: Callable[[], bool]) -> None:
        """Returns when the worker stops or has used its allowance. Raises if the server refuses the worker."""
        try:
            while not self.calls.is_closed:
                for handler in [handler for handler, gathering in self._gatherings.items() if gathering.is_due()]:
                    self.calls.start([self._gatherings.pop(handler).call])
                if self.calls.stalls.is_blocked or not may_fetch() or not self._select_queues():
                    time.sleep(TICK)
                elif not self._step():
                    return
        finally:
            self.calls.start([gathering.call for gathering in self._gatherings.values()])

    def _select_queues(self) -> bool:
        """Leaves the held queues out of the request, and returns whether any queue remains."""
        if self._held != (held := self.server.held_queues):
            weights = {queue: weight for queue, weight in self._weights.items() if queue not in held}
            self._held, self.request = held, {**self.request, "queues": list(weights), "weights": weights}
        return bool(self.request["queues"])

    def _step(self) -> bool:
        """Fetches at most once. Returns `False` if the allowance is used."""
        gatherings = sorted(self._gatherings.values(), key=lambda it: (not it.expects_more, it.deadline))
        first = gatherings[0] if gatherings else None
        wait = FETCH_WAIT if first is None else min(max(first.deadline - time.monotonic(), 0), FETCH_WAIT)
        free = self._free_slots(0 if first else TICK)
        allowed = min(self.allowance.remaining(), _FETCH_JOBS_MAX)
        # When the allowance is used up, a gathering call may still take ready jobs. It does not wait for
        # more, because that would delay the replacement of this process.
        if (allowed <= 0 and not (first and first.expects_more)) or self.calls.is_closed:
            return False
        if not self.reporter.wait_for_room(min(wait, TICK)):
            for gathering in gatherings:
                gathering.expects_more = False
        elif first is not None and (first.expects_more or free <= 0):
            self._top_up(first, 0 if first.expects_more else min(wait, _GATHER_WAIT))
        elif free > 0:
            self._fill(min(free, allowed), wait)
        return True

    def _free_slots(self, timeout: float) -> int:
        return self.calls.free_slots(timeout)

    def _fill(self, count: int, wait: float) -> None:
        """Fetches jobs of any kind for free slots."""
        self._fetch_share(count, wait)

    def _fetch_share(self, count: int, wait: float) -> int:
        """Fetches this process's share of the ready jobs, and returns how many have arrived.

        With several processes, each waits for a single job, and asks for one more in every further fetch that
        is filled. That spreads a burst over the processes.
        """
        if self.options.processes == 1:
            return self._fetch(self.request, count, wait)
        asked = min(count, self._share)
        arrived = self._fetch({**self.request, "free_slots": count}, asked, wait if asked == 1 else 0)
        self._share = min(self._share + 1, _FETCH_JOBS_MAX) if arrived == asked else 1
        if arrived == asked < count:
            time.sleep(_BURST_PAUSE)
        return arrived

    def _add(self, job: LeasedJob, call: Call) -> bool:
        """Adds a job to a call. Returns `False` if the job must return to its queue."""
        return self.calls.add(job, call)

    def _top_up(self, gathering: _Gathering, wait: float) -> None:
        """Fetches only jobs that can join this call, which need no slot of their own."""
        queues = list({job.queue for job in gathering.call.jobs})
        request = {**self.request, "queues": queues, "weights": {}, "kinds": gathering.call.handler.kinds}
        gathering.expects_more = False
        self._fetch(request, min(gathering.room(), _FETCH_JOBS_MAX), wait)

    def _fetch(self, request: Mapping[str, Any], count: int, wait: float) -> int:
        """Returns the number of jobs that have arrived."""
        if not self.leases.confirm_arrivals(self.namespace, self.calls.interrupt):
            time.sleep(TICK)
            return 0
        body = encode_json({**request, "count": count, "wait_ms": round(wait * 1000)})
        started, earlier_doubt = time.monotonic(), self.server.in_doubt_until
        self.server.in_doubt_until = started + wait + max(self.leases.duration, (self.options.lease_ms or 0) / 1000)
        try:
            jobs = self._read(self._post(body, wait))
        except WindlassError as error:
            # Keep the doubt only if jobs may have been lost, which needs a fetch that may have reached the
            # server and got no response from it.
            if not is_from_proxy(error) and (error.status or error.effect == "none"):
                self.server.in_doubt_until = earlier_doubt
            self.server.is_serving = False
            self._on_error(error)
            return 0
        self.server.in_doubt_until = earlier_doubt
        if self._retries.failures > 1:
            log.info("the server responds again")
        self._retries.failures, self._has_fetched, self.server.is_serving = 0, True, True
        if self.status is not None:
            self.status.has_fetched = True
        self.leases.add(jobs)
        ready = [call for job in jobs if (call := self._assign(job))]
        # If the process was blocked, the response may be so old that its jobs already run elsewhere. A
        # heartbeat confirms their leases first.
        is_old = time.monotonic() - started > min(self.leases.duration / 2, _UNCONFIRMED_SECONDS_MAX)
        if is_old and self.leases.renew(self.namespace, jobs, self.calls.interrupt) is not None:
            for job in jobs:
                self.calls.release_if_waiting(job)
        self.calls.start(ready)
        return len(jobs)

    def _post(self, body: bytes, wait: float) -> bytes:
        """Sends a fetch, and returns its response.

        A fetch that gets no response times out. It is not sent on a second connection too, because both
        copies would take jobs.
        """
        due = time.monotonic() + wait
        # A worker with long leases waits longer, because the jobs of an abandoned fetch return to their queue
        # only after a part of the lease has passed.
        timeout = min(max(self._timeout, (self.options.lease_ms or 0) / 5000), _TIMEOUT_MAX)
        try:
            return self.server.send_raw("POST", "/fetch", body, timeout, wait=wait)
        finally:
            self._timeout = max(1.5 * (time.monotonic() - due), _TIMEOUT_MIN)

    def _read(self, response: bytes) -> list[LeasedJob]:
        try:
            fetched = parse_response(response)
            jobs = [
                LeasedJob(it, self.namespace, self.reporter.flows, self._start_by(it), self.status)
                for it in fetched["jobs"]
            ]
            self.leases.duration, self.leases.interval = fetched["lease_ms"] / 1000, fetched["heartbeat_ms"] / 1000
        except (ValueError, LookupError, TypeError, RecursionError):
            raise malformed("the response is not JSON with a list of jobs", 400) from None
        return jobs

    def _start_by(self, delivery: Mapping[str, Any]) -> float:
        handler = self.handlers.find(delivery["queue"], delivery["kind"])
        wait = _PROCESS_WAIT_MAX if handler is not None and self._is_isolated(handler) else START_WAIT_MAX
        if handler is not None and handler.many is not None:
            wait += min(handler.many.max_wait, (delivery["timeout_ms"] or math.inf) / 2000)
        return time.monotonic() + wait

    def _is_isolated(self, handler: Handler) -> bool:
        return self.options.isolate or handler.isolate

    def _on_error(self, error: WindlassError) -> None:
        if self.calls.is_closed:
            return
        # Before the first successful fetch, any permanent refusal stops the worker. After it, only the
        # server's own refusal of the access token does.
        is_refusal = 300 <= error.status < 500 and error.retry == "never"
        is_denied = error.status in (401, 403) and not is_from_proxy(error)
        awaits_id = error.status == 403 and time.monotonic() < self.server.token_changed_at + _TOKEN_CHANGE_TIME
        if not awaits_id and (is_denied or (not self._has_fetched and (is_refusal or error.code == "tls"))):
            raise WindlassError(f"cannot fetch jobs: {error}", error.code, error.status)
        time.sleep(self._retries.pause_after(error))

    def _assign(self, job: LeasedJob) -> Call | None:
        """Adds a job to a call, and returns the call if it is ready to start."""
        handler = self.handlers.find(job.queue, job.kind)
        if handler is None:
            log.warning("the queue %s has no handler for the kind %s; job %s waits", job.queue, job.kind, job.id)
            self.reporter.submit(job, _NO_HANDLER)
            return None
        if cause := job.delivery.get(UNREADABLE_PAYLOAD):
            outcome = decide(job, failure(job, ValueError(f"the payload cannot be read: {cause}")))
            announce([(job, outcome)])
            self.reporter.submit(job, outcome)
            return None
        gathering = self._gatherings.get(handler)
        is_alone = runs_alone(job.attempt, job.max_attempts)
        if is_alone and gathering is not None and self.calls.free_slots(0) <= 0:
            # This job must run alone, and no slot is free for it. Start the gathering call now, or it would
            # fetch the same job again and again.
            gathering.deadline = gathering.latest = 0
            self.reporter.submit(job, RELEASED)
            return None
        call = Call(handler, self._is_isolated(handler)) if gathering is None or is_alone else gathering.call
        if (not call.jobs and not self.allowance.take()) or not self._add(job, call):
            self.reporter.submit(job, RELEASED)  # The worker was stopped or became full during the fetch.
            return None
        if handler.many is None or is_alone:
            return call
        if gathering is None:
            deadline = time.monotonic() + handler.many.max_wait
            gathering = self._gatherings[handler] = _Gathering(call, handler.many.max_jobs, deadline)
        # Limit how long a job waits for the call, because the server lets it exceed its timeout only by a limited
        # time.
        half_timeout = time.monotonic() + (job.timeout_ms or math.inf) / 2000
        gathering.latest = min(gathering.latest, half_timeout, job.start_by - START_WAIT_MAX / 2)
        if not job.is_repeatable:
            gathering.latest = 0  # If the worker died during the wait, the job would be dead without having run.
        gathering.deadline = min(gathering.deadline, gathering.latest)
        gathering.expects_more = True
        gathering.size += _size(job.payload)
        return self._gatherings.pop(handler).call if gathering.room() == 0 else None


def _size(payload: Any) -> int:
    try:
        return len(to_json(payload))
    except ValueError:
        return 0  # Such a payload fails when the call decodes it.
