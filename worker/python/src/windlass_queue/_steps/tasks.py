"""Finds the asyncio tasks that a handler has created.

Since Python 3.12, `Task.get_context` shows which job a task belongs to. With older versions, a task factory
records the jobs for which each task is created.
"""

import asyncio
import sys
import weakref
from collections.abc import Sequence
from typing import Any

from .._core import RunningJob, has_event_loop, running

_SHOWS_CONTEXT = sys.version_info >= (3, 12)


class _TaskFactory:
    """Wraps the factory that the application has set, if there is one."""

    def __init__(self, inner: Any) -> None:
        self._inner = inner
        self.jobs: weakref.WeakKeyDictionary[asyncio.Future[Any], Sequence[RunningJob]] = weakref.WeakKeyDictionary()

    def __call__(self, loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> Any:
        if self._inner is None:
            task = asyncio.Task(coroutine, loop=loop, **options)
        else:
            task = self._inner(loop, coroutine, **options)
        context = options.get("context")
        if jobs := running.get() if context is None else context.get(running):
            self.jobs[task] = jobs
        return task


def _own_factory() -> _TaskFactory | None:
    factory = asyncio.get_running_loop().get_task_factory() if has_event_loop() else None
    return factory if isinstance(factory, _TaskFactory) else None


def track_tasks() -> None:
    """Call this before a handler, so that `tasks_of` finds the tasks that it creates in the current event loop."""
    if not _SHOWS_CONTEXT and has_event_loop() and _own_factory() is None:
        loop = asyncio.get_running_loop()
        loop.set_task_factory(_TaskFactory(loop.get_task_factory()))


def can_list_tasks() -> bool:
    """Whether `tasks_of` finds the handler's tasks.

    If not, a task is known only once it has called a step or wait.
    """
    return _SHOWS_CONTEXT or _own_factory() is not None


def tasks_of(job: RunningJob) -> set[Any]:
    tasks: Any = asyncio.all_tasks() if has_event_loop() else ()
    if _SHOWS_CONTEXT:
        return {task for task in tasks if job in task.get_context().get(running, ())}
    factory = _own_factory()
    return {task for task in tasks if factory and job in factory.jobs.get(task, ())}
