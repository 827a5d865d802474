"""Starts background threads, and runs blocking requests for coroutines."""

import asyncio
import contextvars
import functools
import os
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, ParamSpec, TypeVar

from .unawaited import must_be_awaited

P = ParamSpec("P")
T = TypeVar("T")

#: The number of threads that send the requests of coroutines.
THREADS_MAX = 32
_executors: dict[int, ThreadPoolExecutor] = {}


async def in_thread(function: Callable[..., T], *args: Any) -> T:
    """Runs a blocking request in the package's own threads, so that it cannot exhaust the loop's executor."""
    pid = os.getpid()  # Threads do not survive a fork.
    executor = _executors.get(pid) or _executors.setdefault(pid, ThreadPoolExecutor(THREADS_MAX, "windlass-request"))
    # `run_in_executor` would make a failed job wait for the request, as it does for the handler's own threads.
    return await asyncio.wrap_future(executor.submit(contextvars.copy_context().run, function, *args))


def async_form(method: Callable[P, T]) -> Callable[P, Coroutine[Any, Any, T]]:
    """Returns the method `aNAME`, which calls the method `NAME` in a thread."""
    name = method.__name__

    @functools.wraps(method)
    async def call(*args: P.args, **kwargs: P.kwargs) -> Any:
        # The lookup by name respects subclasses and mocks.
        return await in_thread(functools.partial(getattr(args[0], name), *args[1:], **kwargs))

    call.__name__, call.__qualname__ = f"a{name}", f"{method.__qualname__.removesuffix(name)}a{name}"
    call.__doc__ = f"Like `{name}`, without blocking the event loop. Cancelling the call does not stop the request."
    return must_be_awaited(call)


def start_thread(name: str, function: Callable[..., object], *args: object) -> threading.Thread:
    thread = threading.Thread(target=function, args=args, name=f"windlass-{name}", daemon=True)
    thread.start()
    return thread


def in_daemon_thread(function: Callable[[], T]) -> Future[T]:
    future: Future[T] = Future()

    def run() -> None:
        if future.set_running_or_notify_cancel():
            try:
                future.set_result(function())
            except BaseException as error:  # noqa: BLE001  The future raises it.
                future.set_exception(error)

    start_thread("call", contextvars.copy_context().run, run)
    return future
