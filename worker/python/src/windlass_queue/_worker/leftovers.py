"""Tracks the threads and subprocesses of a call, which go on after its coroutine is cancelled or its handler has failed.

Python cannot tell which handler has started a thread's work or a process, so the functions that start them are wrapped.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, Future
from contextvars import ContextVar
from typing import Any

from .subprocesses import start_time

#: The interval at which a failed call checks its leftovers, in seconds.
LEFTOVER_POLL = 0.05


class Leftovers:
    """The work that one call has started outside its own thread or task. Any thread may use it."""

    __slots__ = ("_futures", "_processes", "tasks")

    def __init__(self) -> None:
        self._futures: set[Future[Any]] = set()
        #: The start time of each process, because the system reuses their ids.
        self._processes: dict[int, int] = {}
        #: The branches of `asyncio.gather` that were cancelled when the handler ended.
        self.tasks: list[asyncio.Task[Any]] = []

    def add_future(self, future: Future[Any]) -> None:
        self._futures.add(future)
        future.add_done_callback(self._futures.discard)

    def add_process(self, pid: int) -> None:
        self.running_processes()  # A long job may start any number of them.
        if (started := start_time(pid)) is not None:
            self._processes[pid] = started

    def running_processes(self) -> list[int]:
        for pid, started in self._processes.copy().items():
            if start_time(pid) != started:
                self._processes.pop(pid, None)
        return list(self._processes)

    def describe(self) -> str:
        """Names something that is still running, or returns an empty string."""
        if not all(task.done() for task in self.tasks):
            return "a branch of its asyncio.gather"
        if self._futures:
            return "a function that it runs in an executor"
        return next((f"its subprocess {pid}" for pid in self.running_processes()), "")


current: ContextVar[Leftovers] = ContextVar("windlass_leftovers")
#: Wraps each function that a handler runs in the loop's default executor. Django's worker sets it.
around_executor_call: Callable[[], contextlib.AbstractContextManager[object]] = contextlib.nullcontext


def track_subprocesses() -> None:
    """Wraps `Popen` for the rest of the process's life. The subprocesses of asyncio use it too."""
    original = subprocess.Popen.__init__

    @functools.wraps(original)
    def start(self: Any, *args: Any, **kwargs: Any) -> None:
        original(self, *args, **kwargs)
        if (leftovers := current.get(None)) is not None:
            leftovers.add_process(self.pid)

    subprocess.Popen.__init__ = start  # type: ignore[method-assign]


@contextlib.contextmanager
def tracking_executors(loop: asyncio.AbstractEventLoop) -> Iterator[None]:
    """Wraps `run_in_executor` of this loop, which `asyncio.to_thread` calls. Only calls from handlers are affected."""
    original = loop.run_in_executor
    if not hasattr(loop, "__dict__") or "run_in_executor" in vars(loop):
        yield  # Another worker on this loop has wrapped it.
        return

    def run_in_executor(executor: Executor | None, function: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:
        leftovers = current.get(None)
        # The package's own threads only send requests, and some of those wait for a long time.
        if leftovers is None or getattr(executor, "_thread_name_prefix", "").startswith("windlass"):
            return original(executor, function, *args)
        if executor is not None:
            leftovers.add_future(work := executor.submit(function, *args))
            return asyncio.wrap_future(work, loop=loop)
        # The default executor is private, so a second future follows the function.
        work = Future()
        result = original(None, _run_unless_cancelled, work, functools.partial(function, *args))
        leftovers.add_future(work)
        result.add_done_callback(lambda _: work.cancel())
        return result

    vars(loop)["run_in_executor"] = run_in_executor
    try:
        yield
    finally:
        del vars(loop)["run_in_executor"]


def _run_unless_cancelled(work: Future[None], function: Callable[[], Any]) -> Any:
    if not work.set_running_or_notify_cancel():
        return None
    try:
        with around_executor_call():
            return function()
    finally:
        work.set_result(None)
