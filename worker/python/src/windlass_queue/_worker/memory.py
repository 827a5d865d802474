"""Measures the memory of this process."""

from __future__ import annotations

import mmap
import sys


def resident_bytes() -> int:
    """Returns the resident memory. Without `/proc`, as on macOS, returns its peak."""
    try:
        with open("/proc/self/statm", "rb", buffering=0) as statm:
            return int(statm.read(256).split()[1]) * mmap.PAGESIZE
    except OSError:
        import resource  # Windows lacks this module, and the command refuses `--max-memory` there.

        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
