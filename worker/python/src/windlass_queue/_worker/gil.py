"""Finds the threads of another process that wait for the GIL, and so cannot be the one that holds it."""

from __future__ import annotations

import re
import time
from collections.abc import Collection
from pathlib import Path

#: A thread that waits for the GIL wakes up every 5 ms to ask for it. Its holder computes or sleeps without waking up.
_SAMPLE_TIME, _WAKE_UPS_MIN = 0.5, 10


def waiting_threads(pid: int, threads: Collection[int]) -> set[int]:
    """Watches the threads for half a second. Without `/proc`, the result is empty."""
    before = {thread: _wake_ups(pid, thread) for thread in threads}
    time.sleep(_SAMPLE_TIME)
    return {thread for thread, count in before.items() if _wake_ups(pid, thread) - count >= _WAKE_UPS_MIN}


def _wake_ups(pid: int, thread: int) -> int:
    try:
        status = Path(f"/proc/{pid}/task/{thread}/status").read_bytes()
    except OSError:
        return 0
    match = re.search(rb"^voluntary_ctxt_switches:\s*(\d+)", status, re.MULTILINE)
    return int(match[1]) if match else 0
