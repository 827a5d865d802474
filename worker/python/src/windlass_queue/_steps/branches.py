"""Finds out whether a task or thread of a handler is working, or is blocked by other branches.

Python has no event for this, so these functions read the branch's stack as a debugger does.
"""

import asyncio
import gc
import inspect
import sys
import threading
from types import FrameType
from typing import Any, TypeAlias

from .._core import has_event_loop, log

Branch: TypeAlias = "asyncio.Task[Any] | threading.Thread"

#: The modules in which one branch waits for another.
_JOINS = ("asyncio.task", "asyncio.locks", "asyncio.queues", "threading", "concurrent.futures", "queue")
_LOCKS = ("asyncio.locks", "anyio.")
#: How long the consumers of a queue may clean up after a suspension, in seconds.
_QUEUE_TIME = 1.0


def current_branch() -> Branch:
    return (has_event_loop() and asyncio.current_task()) or threading.current_thread()


def is_working(branch: Branch, has_waiting_thread: bool = False) -> bool:
    """With `has_waiting_thread`, a branch that may be awaiting that thread counts as blocked."""
    if isinstance(branch, threading.Thread):
        frame = branch.is_alive() and sys._current_frames().get(branch.ident or 0)
        joins = (*_JOINS, "selectors") if has_waiting_thread else _JOINS
        return bool(frame and not frame.f_globals.get("__name__", "").startswith(joins))
    frames, future = _awaited_by(branch)
    if future is None or future.done():
        return not branch.done()
    # A task and the result of `gather` are instances of subclasses. The result of `shield` shows its callback.
    if type(future) is not asyncio.Future or not frames or "shield." in repr(future):
        return False
    modules = [it.f_globals.get("__name__", "") for it in frames]
    if any(_is_exit_of_anyio_group(it) for it in frames):
        return False
    if not modules[-1].startswith(_JOINS):
        return not has_waiting_thread
    # anyio, on which httpx is built, waits for its sockets with events. Its memory streams connect tasks.
    is_socket = any(it.startswith("anyio.") for it in modules) and "anyio.streams.memory" not in modules
    return is_socket or frames[-1].f_code.co_name == "sleep"


def is_queued_at_lock(task: asyncio.Task[Any]) -> bool:
    """Whether a task waits for a lock or semaphore, which another job may hold."""
    return any(
        it.f_code.co_name.startswith("acquire") and it.f_globals.get("__name__", "").startswith(_LOCKS)
        for it in _awaited_by(task)[0]
    )


def joins_queue(branch: Branch) -> bool:
    frames = _awaited_by(branch)[0] if isinstance(branch, asyncio.Task) else ()
    return any(it.f_code is asyncio.Queue.join.__code__ for it in frames)


def is_in_wait_for(coroutine: Any) -> bool:
    """Whether this running coroutine was passed to `asyncio.wait_for`, which gives it a task before Python 3.12."""
    task, caller = asyncio.current_task(), coroutine.cr_frame.f_back
    if task and task.get_coro() is coroutine:
        return "_release_waiter" in repr(task)
    return bool(caller and caller.f_code is asyncio.wait_for.__code__)


def _is_exit_of_anyio_group(frame: FrameType) -> bool:
    return frame.f_globals.get("__name__") == "anyio._backends._asyncio" and frame.f_code.co_name == "__aexit__"


def _awaited_by(task: asyncio.Task[Any]) -> tuple[list[FrameType], asyncio.Future[Any] | None]:
    """Returns the frames of a task, and the future that the innermost one awaits."""
    frames = []
    awaited: Any = task.get_coro()
    while awaited is not None and not asyncio.isfuture(awaited):
        kind = "ag" if inspect.isasyncgen(awaited) else "cr"
        if frame := getattr(awaited, f"{kind}_frame", None):
            frames.append(frame)
            awaited = getattr(awaited, f"{kind}_await")
        else:
            # `await` wraps a future or an async generator in an iterator without attributes.
            awaited = next(
                (it for it in gc.get_referents(awaited) if asyncio.isfuture(it) or inspect.isasyncgen(it)), None
            )
    return frames, awaited


def join_of(branch: Branch) -> object:
    """Returns the future that a task awaits. It changes when the task goes on."""
    return _awaited_by(branch)[1] if isinstance(branch, asyncio.Task) else None


def pass_on_suspension(parent: Branch, tasks: set[Any]) -> None:
    """Cancels `parent` if it is about to go on after these tasks, as after `asyncio.wait` or `return_exceptions`.

    An earlier cancellation would interrupt their clean-up.
    """
    if isinstance(parent, asyncio.Task) and not is_working(parent) and (join := _awaited_by(parent)[1]):

        def cancel(_: object) -> None:
            if (
                join.done()
                and join_of(parent) is join
                and not (join.cancelled() or join.exception() or _group_fails(parent))
            ):
                parent.cancel()

        for task in tasks:
            task.add_done_callback(cancel)
        if joins_queue(parent):
            # The remaining items have no consumer any more, so the call might never return.
            parent.get_loop().call_later(_QUEUE_TIME, lambda: join.done() or parent.cancel())


def _group_fails(task: asyncio.Task[Any]) -> bool:
    """A `TaskGroup` raises the suspension itself. Since Python 3.13, a cancellation would stay pending after that."""
    return any(
        it.f_globals.get("__name__") == "asyncio.taskgroups" and "errors=" in repr(it.f_locals.get("self"))
        for it in _awaited_by(task)[0]
    )


def retrieve_suspension(task: asyncio.Task[Any]) -> None:
    """Keeps asyncio from logging `Suspended` for a task that the handler no longer awaits."""
    if not task.cancelled() and isinstance(error := task.exception(), Exception):
        log.error("a task of a handler failed after the end of its run", exc_info=error)
