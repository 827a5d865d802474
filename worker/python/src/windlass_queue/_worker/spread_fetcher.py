"""Fetches from one of several namespaces that share the worker's slots."""

import time

from .call import Call
from .fetcher import Fetcher
from .leases import LeasedJob

#: How long a job waits for a slot if another namespace has taken the free ones, in seconds. The job then
#: returns to its queue, because another worker may be idle.
SLOT_WAIT_MAX = 1.0


class SpreadFetcher(Fetcher):
    """A fetcher that shares the worker's slots with the fetchers of other namespaces.

    While its namespace has jobs, it reserves slots and fetches without waiting. An idle namespace must not
    block slots, so the fetcher then waits for a single job without a reservation.
    """

    def __post_init__(self) -> None:
        super().__post_init__()
        self._has_backlog = True
        self._reserved = 0
        #: When this namespace last took a slot. The namespace that has waited longest gets the next one.
        self._served_at = 0.0

    def _step(self) -> bool:
        try:
            return super()._step()
        finally:
            self._unreserve(self._reserved)

    def _unreserve(self, slots: int) -> None:
        self._reserved -= slots
        self.calls.unreserve(slots)

    def _free_slots(self, timeout: float) -> int:
        self._reserved = self.calls.reserve(self._served_at, timeout)
        return self._reserved

    def _fill(self, count: int, wait: float) -> None:
        if self._has_backlog:
            self._has_backlog = self._fetch_share(count, 0) > 0
        else:
            self._unreserve(self._reserved)
            self._has_backlog = self._fetch(self.request, 1, wait) > 0

    def _add(self, job: LeasedJob, call: Call) -> bool:
        if call.jobs:
            return super()._add(job, call)
        if self._reserved == 0:
            # A job with one attempt is never held, because it would die with the worker.
            self._free_slots(SLOT_WAIT_MAX if job.is_repeatable else 0)
        if self._reserved == 0 or not super()._add(job, call):
            return False
        self._served_at = time.monotonic()
        self._unreserve(1)
        return True
