"""Finds out whether a branch of a handler is working, or is only waiting for other branches.

A branch is one of the handler's tasks or threads. Python has no event for a blocked branch, so these
functions read its stack as a debugger does.
"""

import asyncio
import gc
import inspect
import sys
import threading
from collections.abc import Collection
from types import CoroutineType, FrameType, ModuleType
from typing import Any, TypeAlias

from .._core import has_event_loop, log

Branch: TypeAlias = "asyncio.Task[Any] | threading.Thread"

#: A branch whose innermost frame is in one of these modules is waiting for another branch.
_JOINS = ("asyncio.task", "asyncio.locks", "asyncio.queues", "threading", "concurrent.futures", "queue")
_LOCKS = ("asyncio.locks", "anyio.")
#: `depends_on` looks at variables, their items or attributes, and the items of those, but not into these types.
_VARIABLE_DEPTH, _OPAQUE = 3, (ModuleType, asyncio.Future, asyncio.AbstractEventLoop, CoroutineType)
#: How long the consumers of a queue may clean up after a suspension, in seconds.
_QUEUE_TIME = 1.0


def current_branch() -> Branch:
    return (has_event_loop() and asyncio.current_task()) or threading.current_thread()


def is_working(branch: Branch, has_waiting_thread: bool = False) -> bool:
    """Whether a branch is doing work of its own, such as I/O, instead of waiting for another branch.

    `has_waiting_thread` says that a thread of the handler is in a wait. A branch that may be awaiting that
    thread then counts as blocked.
    """
    if isinstance(branch, threading.Thread):
        frame = branch.is_alive() and sys._current_frames().get(branch.ident or 0)
        joins = (*_JOINS, "selectors") if has_waiting_thread else _JOINS
        return bool(frame and not module_of(frame).startswith(joins))
    frames, future = _awaited_by(branch)
    if future is None or future.done():
        return not branch.done()
    # Awaiting a task, `gather` or `shield` means waiting for other branches. The first two are subclasses of
    # `Future`, and the future of `shield` is recognised by the callback in its `repr`.
    if type(future) is not asyncio.Future or not frames or "shield." in repr(future):
        return False
    modules = [module_of(it) for it in frames]
    if any(_is_exit_of_anyio_group(it) for it in frames):
        return False
    if not modules[-1].startswith(_JOINS):
        return not has_waiting_thread
    # anyio, on which httpx is built, uses events to wait for its sockets, so a wait inside anyio counts as
    # work. Its memory streams are the exception, because they connect tasks.
    is_socket = any(it.startswith("anyio.") for it in modules) and "anyio.streams.memory" not in modules
    return is_socket or frames[-1].f_code.co_name == "sleep"


def is_queued_at_lock(task: asyncio.Task[Any]) -> bool:
    """Whether a task waits for a lock or semaphore, which another job may hold."""
    return any(it.f_code.co_name.startswith("acquire") and module_of(it).startswith(_LOCKS) for it in frames_of(task))


def joins_queue(branch: Branch) -> bool:
    return any(it.f_code is asyncio.Queue.join.__code__ for it in frames_of(branch))


def joined_by(branch: Branch) -> list[Any]:
    """Returns the unfinished tasks and futures that a task is waiting for, also through `gather` or a group."""
    frames, future = _awaited_by(branch)
    futures: list[Any] = [future]
    for frame in frames[-2:]:
        if module_of(frame) in ("asyncio.tasks", "asyncio.taskgroups") or _is_exit_of_anyio_group(frame):
            local = frame.f_locals
            futures = [*local.get("fs", getattr(local.get("self"), "_tasks", [local.get("fut", future)]))]
    found = []
    for it in filter(asyncio.isfuture, futures):
        futures += (parts := getattr(it, "_children", None) or _shielded_by(it))
        found += [] if parts or it.done() else [it]
    return found


def _shielded_by(outer: asyncio.Future[Any]) -> list[Any]:
    callbacks = (it for it in gc.get_referents(outer) if inspect.isfunction(it) and "shield." in it.__qualname__)
    inner = (inspect.getclosurevars(it).nonlocals.get("inner") for it in callbacks)
    return [it for it in inner if it is not None]


def waits_for_others(branch: Branch, own: set[Branch], has_waiting_thread: bool) -> bool:
    """Whether a branch works, or waits for anything but the job's `own` branches, such as a shared pool."""
    if is_working(branch, has_waiting_thread):
        return True
    frames = frames_of(branch)
    # `as_completed` waits for its tasks at a queue, and a plain future may stand for the waiting thread.
    if any(it.f_code.co_name == "_wait_for_one" for it in frames):
        return False
    is_joining = bool(frames) and module_of(frames[-1]).startswith(_JOINS)
    return (is_joining or not has_waiting_thread) and not own.issuperset(joined_by(branch))


def depends_on(branch: Branch, others: Collection[Branch]) -> bool:
    """Whether a task awaits a future, event or queue that one of `others` has in a variable, and so may set."""
    frames, future = _awaited_by(branch)
    if future is None or future.done():
        return False
    awaited = frames[-1].f_locals.get("self") if frames and module_of(frames[-1]).startswith(_JOINS) else future
    stacks = map(frames_of, others)
    own = ("windlass_queue.", "asyncio.")
    values = [it for stack in stacks for f in stack if not module_of(f).startswith(own) for it in f.f_locals.values()]
    for _ in range(_VARIABLE_DEPTH):
        if awaited is not None and any(it is awaited for it in values):
            return True
        values = gc.get_referents(*(it for it in values if not (callable(it) or issubclass(type(it), _OPAQUE))))
    return False


def module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", ""))


def frame_of(coroutine: Any) -> Any:
    return getattr(coroutine, "ag_frame" if inspect.isasyncgen(coroutine) else "cr_frame", None)


def _is_exit_of_anyio_group(frame: FrameType) -> bool:
    return module_of(frame) == "anyio._backends._asyncio" and frame.f_code.co_name == "__aexit__"


def frames_of(branch: Branch) -> list[FrameType]:
    return _awaited_by(branch)[0]


def _awaited_by(branch: Branch) -> tuple[list[FrameType], asyncio.Future[Any] | None]:
    """Returns the frames of a task, and the future that the innermost one awaits. A thread has neither."""
    coroutines, future = coroutines_of(branch) if isinstance(branch, asyncio.Task) else ([], None)
    return [*map(frame_of, coroutines)], future


def coroutines_of(task: asyncio.Task[Any]) -> tuple[list[Any], asyncio.Future[Any] | None]:
    coroutines = []
    awaited: Any = task.get_coro()
    while awaited is not None and not asyncio.isfuture(awaited):
        if frame_of(awaited):
            coroutines.append(awaited)
            if inspect.isasyncgen(awaited):
                awaited = awaited.ag_await
            else:
                # Python 3.12 can crash if `cr_await` of a running coroutine is read.
                awaited = None if awaited.cr_running else awaited.cr_await
        else:
            # `await` wraps a future, a `WatchedCall` or an async generator in an iterator without attributes.
            awaited = next(
                (
                    it
                    for it in gc.get_referents(awaited)
                    if asyncio.isfuture(it) or inspect.isasyncgen(it) or inspect.iscoroutine(it)
                ),
                None,
            )
    return coroutines, awaited


def join_of(branch: Branch) -> object:
    """Returns the future that a task is awaiting.

    A different result later shows that the task has continued.
    """
    return _awaited_by(branch)[1]


def pass_on_suspension(parent: Branch, tasks: set[Any]) -> None:
    """Cancels `parent` if it would otherwise continue after `tasks` have ended with `Suspended`.

    That happens after `asyncio.wait`, or `gather` with `return_exceptions`. The cancellation comes only when
    the tasks have ended, because an earlier one would interrupt their clean-up.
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
            # The suspended tasks consume no further items, so `Queue.join` might never return.
            parent.get_loop().call_later(_QUEUE_TIME, lambda: join.done() or parent.cancel())


def _group_fails(task: asyncio.Task[Any]) -> bool:
    """Whether the task is in a `TaskGroup` that is about to raise the errors of its tasks.

    The group then raises `Suspended` itself. The task must not also be cancelled, because since Python 3.13
    that cancellation would stay pending.
    """
    return _group_shows(task, "errors=")


def is_aborting_group(branch: Branch) -> bool:
    """Whether a task waits for the tasks that its `TaskGroup` has cancelled, and will raise afterwards."""
    return _group_shows(branch, "cancelling")


def _group_shows(branch: Branch, text: str) -> bool:
    frames = frames_of(branch)
    return any(module_of(it) == "asyncio.taskgroups" and text in repr(it.f_locals.get("self")) for it in frames)


def retrieve_suspension(task: asyncio.Task[Any]) -> None:
    """Keeps asyncio from logging `Suspended` for a task that the handler no longer awaits."""
    if not task.cancelled() and isinstance(error := task.exception(), Exception):
        log.error("a task of a handler failed after the end of its run", exc_info=error)
