"""Records the jobs that a handler has enqueued, and that could not be sent after its commit.

The handler gets no exception for those, so its own job becomes dead instead.
"""

from __future__ import annotations

import concurrent.futures
import functools
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from typing import Any

from ._errors import Dead

#: The descriptions of the unsent jobs of the running handler.
current: ContextVar[list[str]] = ContextVar("windlass_unsent")


def of_caller() -> list[str]:
    """Returns the list of the handler for which this thread works, or else a new one."""
    found: list[str] = current.get(getattr(threading.current_thread(), "_windlass_unsent", []))
    return found


def error_for(unsent: Sequence[str]) -> Dead:
    """A retry would either repeat the committed transaction, or skip it and succeed without the unsent jobs."""
    more = f"; the log names {len(unsent) - 1} more" if len(unsent) > 1 else ""
    return Dead(f"the handler has committed its transaction, but {unsent[0]}{more}")


@functools.cache
def follow_threads() -> None:
    """Passes the list on to new threads and to the calls of thread pools, which do not inherit context variables."""
    start = threading.Thread.start
    submit: Callable[..., Any] = ThreadPoolExecutor.submit
    interpreter_pool = getattr(concurrent.futures, "InterpreterPoolExecutor", ())

    @functools.wraps(start)
    def start_followed(thread: threading.Thread) -> None:
        vars(thread).setdefault("_windlass_unsent", of_caller())
        start(thread)

    @functools.wraps(submit)
    def submit_followed(pool: ThreadPoolExecutor, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        # Another interpreter cannot take a local function.
        if isinstance(pool, interpreter_pool):
            return submit(pool, function, *args, **kwargs)
        unsent = of_caller()

        def run() -> Any:
            token = current.set(unsent)
            try:
                return function(*args, **kwargs)
            finally:
                current.reset(token)

        return submit(pool, run)

    threading.Thread.start = start_followed  # type: ignore[method-assign, assignment]
    ThreadPoolExecutor.submit = submit_followed  # type: ignore[method-assign, assignment]
