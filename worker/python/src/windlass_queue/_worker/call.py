"""Defines the state of one call of a handler in the worker."""

import asyncio
from collections.abc import Callable
from typing import Any

from .._core import Leftovers, leftovers
from .._execution import Handler
from .leases import LeasedJob


class Call:
    """One call of a handler, with one job or with the jobs that are gathered for it."""

    def __init__(self, handler: Handler, is_isolated: bool) -> None:
        self.handler, self.is_isolated = handler, is_isolated
        self.jobs: list[LeasedJob] = []
        self.has_started = False
        #: The monotonic time since which all jobs of the call have been asked to stop.
        self.stopped_at: float | None = None
        #: Cancels the handler's coroutine, from any thread.
        self.cancel: Callable[[], object] | None = None
        self.task: asyncio.Task[None] | None = None
        self.leftovers = Leftovers()
        #: The value of `Stalls.total` when the call started.
        self.stalls = 0.0

    def owns(self, task: asyncio.Task[Any]) -> bool:
        """Whether a task belongs to this call.

        Before Python 3.12, only the handler's own task is recognised, and not the tasks that it has created.
        """
        context = task.get_context() if hasattr(task, "get_context") else {}
        return task is self.task or context.get(leftovers.current) is self.leftovers

    @property
    def needs_thread(self) -> bool:
        return self.is_isolated or not self.handler.is_async

    def expect_kill(self) -> None:
        """Marks the jobs as having lost their subprocesses.

        Call it before the kill, because the handler may react at once by returning or saving its step, which
        must not count as a success.
        """
        for job in self.jobs:
            job.has_lost_subprocesses = True

    def can_notice_stop(self) -> bool:
        """Whether the handler can learn of a stop, and so may return with its work undone.

        A coroutine and an isolated handler always can, because they get an exception that they may catch.
        """
        return self.is_isolated or self.cancel is not None or any(it.can_notice_stop() for it in self.jobs)
