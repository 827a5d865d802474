"""Records the threads, tasks and subprocesses of a call, which may outlive a cancelled or failed handler."""

import asyncio
from concurrent.futures import Future
from contextvars import ContextVar
from typing import Any

from .subprocesses import start_time

#: The interval at which a failed call checks its leftovers, in seconds.
LEFTOVER_POLL = 0.05


class Leftovers:
    """The work that one call has started outside its own thread or task. Any thread may use it."""

    __slots__ = ("_futures", "_processes", "branches", "uncancelled")

    def __init__(self) -> None:
        self._futures: set[Future[Any]] = set()
        #: The start time of each process, because the system reuses their ids.
        self._processes: dict[int, int] = {}
        #: The branches of `asyncio.gather` that were still running when the handler failed.
        self.branches: list[asyncio.Task[Any]] = []
        #: Those that have not been cancelled. A second cancellation would interrupt a branch's clean-up.
        self.uncancelled: list[asyncio.Task[Any]] = []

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

    def cancel_branches(self) -> None:
        while self.uncancelled:
            task = self.uncancelled.pop()
            task.get_loop().call_soon_threadsafe(task.cancel)

    def has_branches(self) -> bool:
        return not all(task.done() for task in self.branches)

    def describe(self) -> str:
        """Names something that is still running, or returns an empty string."""
        if self.has_branches():
            return "a branch of its asyncio.gather"
        if self._futures:
            return "a function that it runs in an executor"
        return next((f"its subprocess {pid}" for pid in self.running_processes()), "")


current: ContextVar[Leftovers] = ContextVar("windlass_leftovers")
