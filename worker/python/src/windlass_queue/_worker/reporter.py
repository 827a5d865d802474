"""Sends the outcomes of jobs to the server, several in one request.

Each report is repeated until the server has recorded it or has finally refused it.
"""

import collections
import threading
import time
from typing import NamedTuple

from .._client import ServerFlows
from .._core import encode_json, log
from .._errors import WindlassError, is_from_proxy
from .._execution import Outcome
from .._transport import PROXY_REFUSAL_TIME, Connection, Repeatable, Retries, entries_of
from .leases import LeasedJob, Leases

#: The limits of one request. The worker also fetches no jobs while this much is unreported.
REPORTS_MAX = 1_000
REPORTS_BYTES_MAX = 8 * 1024 * 1024
_REQUEST_TIMEOUT = 30.0
#: No proxy has a size limit below this. If a smaller report gets status 413, the cause is not its size, and
#: it is repeated as after any other error of a proxy.
_SMALL_REPORT_BYTES = 1024


class _Report(NamedTuple):
    job: LeasedJob
    outcome: Outcome
    #: The encoded entry for `POST /reports`.
    data: bytes
    #: The monotonic time at which the job's outcome was first submitted.
    since: float


def _should_retry(error: WindlassError) -> bool:
    return error.retry != "never" or error.code == "internal" or not 400 <= error.status < 500


def _outlasts_proxy(error: WindlassError, outcome: Outcome, size: int, since: float) -> bool:
    """Whether to repeat a report that a proxy has refused.

    It is not repeated if the refusal seems to be caused by its size or content, and a simpler report can
    replace it.
    """
    is_permanent = (error.status == 413 and size > _SMALL_REPORT_BYTES) or time.monotonic() - since > PROXY_REFUSAL_TIME
    return is_from_proxy(error) and not (is_permanent and outcome.fallback(str(error)))


class Reporter:
    """A queue of reports. Those that arrive while a request is in flight go into the next request."""

    def __init__(self, server: Connection, leases: Leases) -> None:
        self._server, self._leases = server, leases
        #: Sends the steps and the output of the jobs that are reported here.
        self.flows = ServerFlows(server)
        self._changed = threading.Condition(threading.Lock())
        self._waiting: collections.deque[_Report] = collections.deque()
        #: The number and size of the reports that are waiting or in flight.
        self._count = self._bytes = 0
        self._is_closed = False

    def submit(self, job: LeasedJob, outcome: Outcome, since: float | None = None) -> None:
        if outcome.action == "suspended":
            self._leases.remove([job])
            return
        head = encode_json({"id": job.id, "lease": job.lease})[:-1]
        data = b'%b,"%b":%b}' % (head, outcome.action.encode(), outcome.encode())
        report = _Report(job, outcome, data, time.monotonic() if since is None else since)
        with self._changed:
            self._count += 1
            self._bytes += len(report.data)
        # Send the job's output first, because the report ends the lease, after which the server refuses
        # output.
        if sent := self.flows.output.flush(job):
            sent.add_done_callback(lambda _: self._queue(report))
        else:
            self._queue(report)

    def _queue(self, report: _Report) -> None:
        with self._changed:
            self._waiting.append(report)
            self._changed.notify_all()

    def wait_for_room(self, timeout: float) -> bool:
        with self._changed:
            return self._changed.wait_for(
                lambda: self._count < REPORTS_MAX and self._bytes < REPORTS_BYTES_MAX, timeout
            )

    def flush(self, timeout: float) -> bool:
        """Waits until no report is left. Returns `False` after the timeout."""
        with self._changed:
            return self._changed.wait_for(lambda: self._count == 0, timeout)

    def close(self) -> None:
        with self._changed:
            self._is_closed = self.flows.output.is_closed = True
            self._changed.notify_all()
            unreported = self._count
        if unreported:
            fate = "they run again, or are dead if that was their last attempt"
            log.warning("the outcomes of %d jobs could not be reported; %s", unreported, fate)

    def run(self) -> None:
        retries = Retries(lambda _: True, warning="outcomes cannot be reported yet")
        while batch := self._take():
            if (error := self._settle(batch, self._send(batch))) is None:
                retries.failures = 0
            else:
                time.sleep(retries.pause_after(error))

    def _take(self) -> list[_Report]:
        batch: list[_Report] = []
        size = 0
        with self._changed:
            self._changed.wait_for(lambda: self._waiting or self._is_closed)
            while self._waiting and not self._is_closed and len(batch) < REPORTS_MAX and size < REPORTS_BYTES_MAX:
                batch.append(self._waiting.popleft())
                size += len(batch[-1].data)
        return batch

    def _send(self, batch: list[_Report]) -> list[WindlassError | None]:
        """Returns the error of each report, or `None` if it was recorded."""
        body = b'{"reports":[%b]}' % b",".join([report.data for report in batch])
        try:
            response = self._server.send("POST", "/reports", Repeatable(body), _REQUEST_TIMEOUT)
            entries = entries_of(response, "reports", len(batch), "code")
        except WindlassError as error:
            # A proxy may refuse the whole request, for example because of its size.
            return [error] * len(batch) if _should_retry(error) else self._send_singly(batch)
        return [
            None if it["code"] == "recorded" else WindlassError(it.get("detail", ""), it["code"], 400) for it in entries
        ]

    def _send_singly(self, batch: list[_Report]) -> list[WindlassError | None]:
        errors: list[WindlassError | None] = []
        for job, outcome, *_ in batch:
            body = outcome.encode(lease=job.lease)
            try:
                self._server.send("POST", f"/jobs/{job.id}/{outcome.action}", body, _REQUEST_TIMEOUT)
                errors.append(None)
            except WindlassError as error:
                errors.append(error)
                if error.status == 0:
                    return errors + [error] * (len(batch) - len(errors))
        return errors

    def _settle(self, batch: list[_Report], errors: list[WindlassError | None]) -> WindlassError | None:
        """Queues the reports that must be sent again. Returns an error that calls for a pause, if there is one."""
        transient, done = None, []
        for (job, outcome, data, since), error in zip(batch, errors, strict=True):
            if error is not None and (_should_retry(error) or _outlasts_proxy(error, outcome, len(data), since)):
                transient = error
                self.submit(job, outcome, since)
            elif error is not None and (fallback := self._after_refusal(job, outcome, error)):
                self.submit(job, fallback)
            else:
                done.append(job)
        self._leases.remove(done)
        with self._changed:
            self._count -= len(batch)
            self._bytes -= sum([len(report.data) for report in batch])
            self._changed.notify_all()
        return transient

    @staticmethod
    def _after_refusal(job: LeasedJob, outcome: Outcome, error: WindlassError) -> Outcome | None:
        if error.code == "stale_lease":
            if outcome.action != "release":
                doubt = "after a lost connection, it may already be stored"
                log.warning("%s timed out or lost its lease, so this outcome may not count; %s", job, doubt)
            return None
        fallback = outcome.fallback(str(error))
        if fallback is None:
            log.error("the outcome of %s was refused: %s", job, error)
        return fallback
