"""Finds the threads of another process that wait for the GIL, and so cannot be the one that holds it."""

from __future__ import annotations

import re
import time
from collections.abc import Collection
from pathlib import Path

from .._worker.stalls import STALL_MIN
from .._worker.status import SharedLease, SharedStatus

#: A thread that waits for the GIL wakes up every 5 ms to ask for it. The thread that holds it computes or
#: sleeps without waking up, so the rate of wake-ups tells them apart.
_WAKE_UPS_PER_SECOND_MIN = 20
_SAMPLE_TIME = 0.5


class Sample:
    """The number of times that each thread has woken up so far. Without `/proc`, no thread seems to wait."""

    def __init__(self, pid: int, threads: Collection[int]) -> None:
        self.at = time.monotonic()
        self._counts = {thread: _wake_ups(pid, thread) for thread in threads}

    def waiting_since(self, earlier: Sample) -> set[int]:
        least = (self.at - earlier.at) * _WAKE_UPS_PER_SECOND_MIN
        return {it for it, count in self._counts.items() if count - earlier._counts.get(it, count) > least}


def waiting_threads(pid: int, threads: Collection[int]) -> set[int]:
    """Returns those of the threads that are waiting for the GIL.

    It blocks for half a second to sample them.
    """
    before = Sample(pid, threads)
    time.sleep(_SAMPLE_TIME)
    return Sample(pid, threads).waiting_since(before)


def _wake_ups(pid: int, thread: int) -> int:
    try:
        status = Path(f"/proc/{pid}/task/{thread}/status").read_bytes()
    except OSError:
        return 0
    match = re.search(rb"^voluntary_ctxt_switches:\s*(\d+)", status, re.MULTILINE)
    return int(match[1]) if match else 0


class GilWatch:
    """Measures how long each job of a child waits for the GIL, so that its timeout can be extended.

    It runs in the supervisor, because no other thread of the child runs while one holds the GIL.
    """

    def __init__(self, pid: int, status: SharedStatus) -> None:
        self._pid, self._status = pid, status
        self._sample: Sample | None = None
        #: For the id and lease of each job: the seconds for which its thread has waited.
        self._waits: dict[tuple[str, str], float] = {}

    def wait_of(self, lease: SharedLease) -> float:
        return self._waits.get(lease.key, 0)

    def tick(self) -> None:
        earlier, self._sample = self._sample, None
        if not self._status.ticked_at or time.monotonic() - self._status.ticked_at < STALL_MIN:
            return
        leases = [lease for lease in self._status.read_leases() if lease.thread]
        threads = {lease.thread for lease in leases}
        self._sample = Sample(self._pid, threads)
        # If all threads seem to wait, the sample is not used, because one of them may hold the GIL and wake
        # up often.
        if earlier is None or (waiting := self._sample.waiting_since(earlier)) == threads:
            return
        elapsed = self._sample.at - earlier.at
        # A job that has already timed out by itself gets no extra time.
        delayed = {it.key for it in leases if it.thread in waiting and it.due + self.wait_of(it) > earlier.at}
        self._waits = {it.key: self.wait_of(it) + elapsed * (it.key in delayed) for it in leases}
        self._status.write_gil_waits(self._waits)
