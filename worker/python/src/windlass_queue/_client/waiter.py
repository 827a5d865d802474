"""Lets threads and coroutines wait for an outcome that another thread produces for many of them at once."""

import asyncio
import contextlib
import copy
import threading
from collections.abc import Iterable
from typing import Any, Generic, TypeVar

T = TypeVar("T")


class Waiter(Generic[T]):
    """One waiting call. With `is_async` it belongs to the running event loop, and otherwise to a thread."""

    __slots__ = ("_future", "_lock", "_outcome", "is_done")

    def __init__(self, is_async: bool) -> None:
        #: Whether the call has its outcome, or has stopped waiting.
        self.is_done = False
        self._outcome: T | BaseException | None = None
        self._future: asyncio.Future[None] | None = asyncio.get_running_loop().create_future() if is_async else None
        if not is_async:
            self._lock = threading.Lock()
            self._lock.acquire()

    def wait(self, timeout: float = threading.TIMEOUT_MAX) -> T | None:
        """Returns or raises the outcome. Returns `None` after `timeout` seconds."""
        try:
            self._lock.acquire(timeout=min(timeout, threading.TIMEOUT_MAX))
        finally:
            self.is_done = True
        return self._result()

    async def await_(self, timeout: float = threading.TIMEOUT_MAX) -> T | None:
        """Like `wait`."""
        assert self._future is not None
        loop = self._future.get_loop()
        timer = loop.call_later(timeout, _wake, [self._future]) if timeout < threading.TIMEOUT_MAX else None
        try:
            await self._future
        finally:
            self.is_done = True
            if timer is not None:
                timer.cancel()
        return self._result()

    def _result(self) -> T | None:
        if isinstance(self._outcome, BaseException):
            # Many calls share the error, and each adds its own traceback and attributes.
            raise copy.copy(self._outcome) from self._outcome.__cause__
        return self._outcome


def settle(outcomes: Iterable[tuple[Waiter[Any], object]]) -> None:
    """Gives each waiter its outcome, and wakes each event loop once. A waiter must not be settled concurrently."""
    futures: dict[asyncio.AbstractEventLoop, list[asyncio.Future[None]]] = {}
    for waiter, outcome in outcomes:
        if waiter.is_done:
            continue
        waiter._outcome, waiter.is_done = outcome, True
        if waiter._future is None:
            waiter._lock.release()
        else:
            futures.setdefault(waiter._future.get_loop(), []).append(waiter._future)
    for loop, waiting in futures.items():
        with contextlib.suppress(RuntimeError):  # The loop is closed.
            loop.call_soon_threadsafe(_wake, waiting)


def _wake(futures: list[asyncio.Future[None]]) -> None:
    for future in futures:
        if not future.done():
            future.set_result(None)
