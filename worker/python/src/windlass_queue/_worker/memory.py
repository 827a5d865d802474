"""Measures the memory of a process."""

import mmap
import sys


def resident_bytes(pid: int | None = None) -> int:
    """Returns the resident memory of a process, in bytes.

    Without `/proc`, as on macOS, it returns the peak for this process, and 0 for any other.
    """
    try:
        with open(f"/proc/{pid or 'self'}/statm", "rb", buffering=0) as statm:
            return int(statm.read(256).split()[1]) * mmap.PAGESIZE
    except OSError:
        if pid is not None:
            return 0
        import resource  # Windows lacks this module, and the command refuses `--max-memory` there.

        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


def describe_excess(used: int, limit: int | None) -> str | None:
    """Returns the error for a process of isolated jobs that exceeds its memory limit before its first job."""
    if limit is None or used <= limit:
        return None
    return f"the application needs {used >> 20} MiB before its first job; raise --max-memory above {limit >> 20} MiB"
