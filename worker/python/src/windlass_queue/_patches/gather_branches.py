"""Finds the branches that `asyncio.gather` leaves running after another branch has raised an exception.

A handler's other tasks are left alone, because a library may have created them for all jobs of the process. asyncio has
no public way from a task to its `gather`, so this reads the task's callbacks, and finds nothing if their form changes.
"""

import asyncio
from typing import Any

from .._core import Leftovers, leftovers
from . import installer


def track_branches(loop: asyncio.AbstractEventLoop, owner: Leftovers) -> None:
    """Adds the branches that a call has left behind to its leftovers. Any thread may call it."""
    for task in asyncio.all_tasks(loop) if installer.is_enabled else ():
        # A handler may gather a task that it has not created. Before Python 3.12, that cannot be detected.
        if hasattr(task, "get_context") and task.get_context().get(leftovers.current) is not owner:
            continue
        if (gather := _ended_gather(task, owner)) is not None:
            owner.branches.append(task)
            if not getattr(gather, "_cancel_requested", False):
                owner.uncancelled.append(task)


def _ended_gather(branch: asyncio.Future[Any], owner: Leftovers) -> asyncio.Future[Any] | None:
    for callback, context in list(getattr(branch, "_callbacks", None) or ()):
        is_of_gather = getattr(callback, "__qualname__", "").startswith("gather.<locals>.")
        if is_of_gather and context.get(leftovers.current) is owner:
            cells = dict(zip(callback.__code__.co_freevars, callback.__closure__ or (), strict=True))
            gather = cells["outer"].cell_contents if "outer" in cells else None
            if not isinstance(gather, asyncio.Future):
                continue
            # A gather that has not ended may itself be a branch of one that has.
            if (ended := gather if gather.done() else _ended_gather(gather, owner)) is not None:
                return ended
    return None
