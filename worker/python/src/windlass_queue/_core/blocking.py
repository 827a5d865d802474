"""Lets one coroutine implement both the blocking and the async form of a method.

Without an event loop, `pause` and `offload` block instead of yielding, so `run_blocking` completes the coroutine in one go.
"""

import asyncio
import math
import time
from collections.abc import Callable, Coroutine
from concurrent import futures
from typing import Any, TypeVar, cast

from .threads import in_thread

T = TypeVar("T")


def has_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


def run_blocking(coroutine: Coroutine[Any, Any, T]) -> T:
    """The calling thread must have no running event loop."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return cast("T", end.value)
    except RuntimeError as error:
        # Python converts a `StopIteration` that the application's function has raised.
        if str(error) == "coroutine raised StopIteration" and error.__cause__:
            raise error.__cause__ from None
        raise
    raise AssertionError("the coroutine needs an event loop")


async def pause(seconds: float) -> None:
    if has_event_loop():
        await asyncio.sleep(seconds)
    else:
        time.sleep(seconds)  # noqa: ASYNC251


async def offload(function: Callable[..., T], *args: Any, shielded: bool = False) -> T:
    """Calls a blocking function outside the event loop. With `shielded`, it is called even if the task is cancelled."""
    if not has_event_loop():
        return function(*args)
    call = in_thread(function, *args)
    return await (asyncio.shield(call) if shielded else call)


async def wait_for_future(future: futures.Future[Any], timeout: float = math.inf) -> None:
    """Returns when the future is done, or after `timeout` seconds. It never cancels the future."""
    limit = None if timeout == math.inf else timeout
    if has_event_loop():
        await asyncio.wait([asyncio.wrap_future(future)], timeout=limit)
    else:
        futures.wait([future], limit)
