"""Holds the jobs of the running handler. It imports nothing of the package, so that every module can use it."""

from __future__ import annotations

from collections.abc import Sequence
from contextvars import ContextVar
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._job import Job

#: The jobs of the handler that is running in this context, and whether it is a handler for many jobs.
running: ContextVar[tuple[Sequence[Job], bool]] = ContextVar("windlass_running")
