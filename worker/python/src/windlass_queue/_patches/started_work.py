"""Attributes subprocesses and work in thread pools to the handler that has started them. Python has no hook for that."""

import asyncio
import contextlib
import functools
import subprocess
from collections.abc import Callable
from concurrent.futures import Executor, Future
from typing import Any

from .._core import leftovers
from .installer import patch

#: Wraps each function that a handler runs in the loop's default executor. Django's worker sets it.
around_executor_call: Callable[[], contextlib.AbstractContextManager[object]] = contextlib.nullcontext


def track_subprocesses() -> None:
    """The subprocesses of asyncio use `Popen` too."""
    patch(subprocess.Popen, "__init__", _start_process)


def _start_process(original: Any, process: Any, /, *args: Any, **kwargs: Any) -> None:
    original(process, *args, **kwargs)
    if (owner := leftovers.current.get(None)) is not None:
        owner.add_process(process.pid)


def track_executors() -> None:
    """Affects only the calls that handlers make on the running loop, including `asyncio.to_thread`."""
    patch(asyncio.get_running_loop(), "run_in_executor", _run_in_executor)


def _run_in_executor(original: Any, executor: Executor | None, func: Callable[..., Any], *args: Any) -> Any:
    if (owner := leftovers.current.get(None)) is None:
        return original(executor, func, *args)
    if executor is not None:
        owner.add_future(work := executor.submit(func, *args))
        return asyncio.wrap_future(work)
    # The default executor is private, so a second future follows the function.
    work = Future()
    result = original(None, _run_unless_cancelled, work, functools.partial(func, *args))
    owner.add_future(work)
    result.add_done_callback(lambda _: work.cancel())
    return result


def _run_unless_cancelled(work: Future[None], function: Callable[[], Any]) -> Any:
    if not work.set_running_or_notify_cancel():
        return None
    try:
        with around_executor_call():
            return function()
    finally:
        work.set_result(None)
