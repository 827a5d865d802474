"""Holds the jobs of the running handler. It imports nothing of the package, so that every module can use it."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from contextvars import ContextVar
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._job import Job

#: The jobs of the handler that is running in this context, and whether it is a handler for many jobs.
running: ContextVar[tuple[Sequence[Job], bool]] = ContextVar("windlass_running")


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
