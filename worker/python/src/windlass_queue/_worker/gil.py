"""Finds the threads of another process that wait for the GIL, and so cannot be the one that holds it."""

from __future__ import annotations

import re
import time
from collections.abc import Collection
from pathlib import Path

#: A thread that waits for the GIL wakes up every 5 ms to ask for it. Its holder computes or sleeps without waking up.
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
    """Watches the threads for half a second."""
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
