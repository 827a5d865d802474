"""Records the jobs that a handler has enqueued, and that could not be sent after its commit.

The handler gets no exception for those, so its own job becomes dead instead.
"""

from __future__ import annotations

import concurrent.futures
import functools
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from typing import Any

from ._errors import Dead

#: The descriptions of the unsent jobs of the running handler.
current: ContextVar[list[str]] = ContextVar("windlass_unsent")


def of_caller() -> list[str]:
    """Returns the list of the handler for which this thread works, or else a new one."""
    return current.get([])


def error_for(unsent: Sequence[str]) -> Dead:
    """A retry would either repeat the committed transaction, or skip it and succeed without the unsent jobs."""
    more = f"; the log names {len(unsent) - 1} more" if len(unsent) > 1 else ""
    return Dead(f"the handler has committed its transaction, but {unsent[0]}{more}")


@functools.cache
def follow_thread_pools() -> None:
    """Reports the unsent jobs of a call in a thread pool, which has no context, to the handler that has submitted it.

    Plain threads are not followed, because a thread that one job has started may work for others.
    """
    submit: Callable[..., Any] = ThreadPoolExecutor.submit
    interpreter_pool = getattr(concurrent.futures, "InterpreterPoolExecutor", ())

    @functools.wraps(submit)
    def submit_followed(pool: ThreadPoolExecutor, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        # Another interpreter cannot take a local function.
        if isinstance(pool, interpreter_pool):
            return submit(pool, function, *args, **kwargs)
        unsent = of_caller()

        def run() -> Any:
            own: list[str] = []
            token = current.set(own)
            try:
                return function(*args, **kwargs)
            finally:
                current.reset(token)
                # Only a finished call counts, because one that outlives the handler may be serving other jobs.
                unsent.extend(own)

        return submit(pool, run)

    ThreadPoolExecutor.submit = submit_followed  # type: ignore[method-assign, assignment]
