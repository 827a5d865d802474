"""Holds the jobs of the running handler. It imports nothing of the package, so that every module can use it."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import weakref
from collections.abc import Iterator, Sequence
from contextvars import ContextVar
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._job import Job

#: The jobs of the handler that is running in this context, and whether it is a handler for many jobs.
running: ContextVar[tuple[Sequence[Job], bool]] = ContextVar("windlass_running")
#: The event loops of workers. A loop is removed after its first warning.
worker_loops: weakref.WeakSet[asyncio.AbstractEventLoop] = weakref.WeakSet()

log = logging.getLogger("windlass")


def warn_if_blocking_worker() -> None:
    """Precedes a blocking wait for a job, which never ends if the job needs the blocked event loop."""
    with contextlib.suppress(RuntimeError, KeyError):
        worker_loops.remove(asyncio.get_running_loop())
        log.warning("result() blocks the event loop of a worker, so its async jobs cannot run; use await aresult()")


@contextlib.contextmanager
def waiting_for_result() -> Iterator[None]:
    """Shows the worker that the running handler, if there is one, keeps its slot while it waits for another job."""
    jobs, _ = running.get(((), False))
    waits = jobs[0]._result_waits if jobs else []
    waits.append(None)
    try:
        yield
    finally:
        waits.pop()
