"""Notices that a handler has dropped a call such as `aenqueue` without awaiting it."""

from __future__ import annotations

import asyncio
import functools
import inspect
import sys
import weakref
from collections.abc import Callable, Coroutine, Iterable
from typing import TYPE_CHECKING, Any, TypeVar, cast

from ._running import running

if TYPE_CHECKING:
    from ._job import Job

F = TypeVar("F", bound=Callable[..., Coroutine[Any, Any, Any]])


def must_be_awaited(function: F) -> F:
    """Lets `check_none_dropped` see the calls that a handler makes of an `async def`."""

    @functools.wraps(function)
    def call(*args: Any, **kwargs: Any) -> Coroutine[Any, Any, Any]:
        if not (jobs := running.get(((), False))[0]):
            return function(*args, **kwargs)
        unstarted, key = jobs[0]._unstarted_calls, object()

        @functools.wraps(function)
        async def run() -> Any:
            unstarted.pop(key, None)
            return await function(*args, **kwargs)

        unstarted[key] = function.__name__, weakref.ref(coroutine := run())
        return coroutine

    # Mocks and adapters such as `async_to_sync` must still recognise an async function.
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(call)
    else:
        vars(call)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]
    return cast("F", call)


def close_unstarted(coroutines: Iterable[Coroutine[Any, Any, Any]]) -> None:
    """Prevents Python's own warning, which would appear at a later garbage collection and not name the call."""
    try:
        scheduled = {task.get_coro() for task in asyncio.all_tasks()}
    except RuntimeError:  # A `def` handler has no event loop.
        scheduled = set()
    for coroutine in coroutines:
        if coroutine not in scheduled and inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED:
            coroutine.close()


def check_none_dropped(job: Job) -> None:
    """A coroutine that still exists does not count, because a task may be about to run it."""
    for key, (name, coroutine) in list(job._unstarted_calls.items()):
        if coroutine() is None and job._unstarted_calls.pop(key, None) is not None:
            raise TypeError(f"the handler never awaited {name}(...), so that call did nothing; write await before it")
