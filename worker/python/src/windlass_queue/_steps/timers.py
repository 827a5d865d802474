"""Finds the tasks that run under a timer of asyncio, such as `asyncio.timeout`. A suspension ends such a timer."""

import asyncio
import gc
import math
import re
import types
from typing import Any

from .._core import RunningJob, has_event_loop
from .branches import coroutines_of, frame_of, joined_by, module_of
from .tasks import tasks_of


async def timed_tasks(job: RunningJob, owner: object, *, expired: bool = False) -> set[Any]:
    """Returns the tasks that have a timer, or are awaited by one that has. `owner` is the handler's branch."""
    if not has_event_loop():
        return set()
    tasks = tasks_of(job) | {it for it in (owner, asyncio.current_task()) if isinstance(it, asyncio.Task)}

    async def find() -> set[Any]:
        timed = [it for it in tasks if _has_timer(it, expired)]
        for task in timed:
            timed += tasks.intersection(joined_by(task)).difference(timed)
        return set(timed)

    # The blocks that a coroutine has entered are visible only while it is not running.
    return await asyncio.ensure_future(find())


def _has_timer(task: asyncio.Task[Any], expired: bool) -> bool:
    is_own, names = False, ("_cancel_and_wait",) if expired else ("wait_for", "wait")
    for coroutine in coroutines_of(task)[0]:
        frame = frame_of(coroutine)
        if not (module := module_of(frame)).startswith("asyncio."):
            is_own = module.startswith("windlass_queue.")
        if is_own:
            continue
        if module == "asyncio.tasks" and frame.f_code.co_name in names:
            if expired or frame.f_locals.get("timeout") is not None:
                return True
        elif any(_is_timer(it, expired) for it in gc.get_referents(coroutine, frame)):
            return True
    return False


def _is_timer(value: object, expired: bool) -> bool:
    """Recognises the `__exit__` method that `with` keeps on the stack, or since Python 3.14 its object."""
    manager: Any = value.__self__ if (is_method := type(value) is types.MethodType) else value
    if (module := type(manager).__module__) in ("asyncio.timeouts", "async_timeout"):
        return bool(re.search(r"\[expiring" if expired else r"\[active\] when=\d", repr(manager)))
    if expired or not is_method:
        return False
    if module == "contextlib":
        return getattr(getattr(manager, "gen", None), "__name__", "") == "fail_after"
    return module.startswith("anyio.") and getattr(manager, "deadline", math.inf) < math.inf
