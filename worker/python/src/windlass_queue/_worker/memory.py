"""Measures the memory of a process."""


def resident_bytes(pid: int | None = None) -> int:
    """Returns the resident memory of a process, or 0 if the process has ended."""
    import psutil  # Only a worker with a memory limit pays for this import.

    try:
        return psutil.Process(pid).memory_info().rss
    except psutil.NoSuchProcess:
        return 0


def describe_excess(pid: int | None, limit: int | None) -> str | None:
    """Returns the error for a process of isolated jobs that exceeds its memory limit before its first job."""
    if limit is None or (used := resident_bytes(pid)) <= limit:
        return None
    return f"the application needs {used >> 20} MiB before its first job; raise --max-memory above {limit >> 20} MiB"
