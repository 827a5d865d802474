"""Finds the branches that `asyncio.gather` leaves running after another branch has raised an exception.

A handler's other tasks are left alone, because a library may have created them for all jobs of the process. asyncio has
no public way from a task to its `gather`, so this reads the task's callbacks, and finds nothing if their form changes.
"""

from __future__ import annotations

import asyncio
from typing import Any

from .leftovers import Leftovers, current


def cancel_branches(loop: asyncio.AbstractEventLoop, owner: Leftovers) -> list[asyncio.Task[Any]]:
    """Cancels the branches that a call has left behind, and returns them. Any thread may call it."""
    branches = []
    for task in asyncio.all_tasks(loop):
        # A handler may gather a task that it has not created. Before Python 3.12, that cannot be detected.
        if hasattr(task, "get_context") and task.get_context().get(current) is not owner:
            continue
        if (gather := _ended_gather(task, owner)) is not None:
            branches.append(task)
            # A second cancellation would interrupt the branch's clean-up.
            if not getattr(gather, "_cancel_requested", False):
                loop.call_soon_threadsafe(task.cancel)
    return branches


def _ended_gather(branch: asyncio.Future[Any], owner: Leftovers) -> asyncio.Future[Any] | None:
    for callback, context in list(getattr(branch, "_callbacks", None) or ()):
        if getattr(callback, "__qualname__", "").startswith("gather.<locals>.") and context.get(current) is owner:
            cells = dict(zip(callback.__code__.co_freevars, callback.__closure__ or (), strict=True))
            gather = cells["outer"].cell_contents if "outer" in cells else None
            if not isinstance(gather, asyncio.Future):
                continue
            # A gather that has not ended may itself be a branch of one that has.
            if (ended := gather if gather.done() else _ended_gather(gather, owner)) is not None:
                return ended
    return None
