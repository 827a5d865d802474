"""Limits the jobs that a process takes before its supervisor replaces it."""

import errno
import os
import sys
import threading

from .._core import log
from .memory import resident_bytes
from .options import WorkerOptions


class Allowance:
    """Counts the jobs of all fetchers of a worker. A call with many jobs counts as one."""

    def __init__(self, options: WorkerOptions, *, is_replaceable: bool) -> None:
        self._is_replaceable = is_replaceable
        # If all jobs are isolated, the limits apply only to the processes of the pool.
        self._jobs_max = sys.maxsize if options.max_jobs is None or options.isolate else options.max_jobs
        self._memory_max = None if options.isolate else options.max_memory_bytes
        self._lock = threading.Lock()
        self._taken = 0
        self._is_used = False

    def remaining(self) -> int:
        """Returns how many more jobs the worker may take."""
        with self._lock:
            if self._is_used:
                return 0
            # A process that is too large from the start still runs jobs, instead of being replaced for ever.
            if self._memory_max is not None and self._taken and (used := resident_bytes()) > self._memory_max:
                log.info("this process uses %d MiB of memory; it finishes its jobs and is replaced", used >> 20)
            elif self._taken >= self._jobs_max:
                log.info("this process has taken %d jobs; it finishes them and is replaced", self._taken)
            elif self._is_replaceable and self._taken and _lacks_descriptors():
                log.warning("this process has too many open files; it finishes its jobs and is replaced")
            else:
                return self._jobs_max - self._taken
            self._is_used = True
            return 0

    def take(self) -> bool:
        """Counts one job. Returns `False` if the fetcher of another namespace has taken the last one meanwhile."""
        with self._lock:
            if self._taken >= self._jobs_max:
                return False
            self._taken += 1
            return True


def _lacks_descriptors() -> bool:
    """Whether the process has run out of file descriptors.

    After a handler has leaked them, every later job of the process would fail.
    """
    try:
        os.close(os.open(os.devnull, os.O_RDONLY))
    except OSError as error:
        return error.errno == errno.EMFILE
    return False
