"""Notices that a handler or step has dropped a call such as `aenqueue` without awaiting it."""

import asyncio
import contextlib
import functools
import inspect
import sys
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, TypeVar

F = TypeVar("F", bound=Callable[..., Any])

#: The methods that are not wrapped yet. The first handler wraps them, so that a producer keeps plain coroutine functions.
_methods: list[Callable[..., Any]] = []


def must_be_awaited(method: F) -> F:
    """Registers an async method for `UnstartedCalls`, and returns it unchanged."""
    _methods.append(method)
    return method


class UnstartedCalls(dict[object, Any]):
    """Collects the coroutines of the calls that are made inside its `with` block, until they start."""

    def __enter__(self) -> None:
        while _methods:
            with contextlib.suppress(IndexError):  # Another thread has taken the last one.
                _wrap(_methods.pop())
        self._token = _current.set(self)

    def __exit__(self, *_: object) -> None:
        _current.reset(self._token)

    def check(self) -> None:
        """Raises `TypeError` for a call that has not started, unless a task is about to start it."""
        if not self:
            return
        calls = set(self.copy().values())
        with contextlib.suppress(RuntimeError):  # This thread has no event loop.
            calls -= {task.get_coro() for task in asyncio.all_tasks()}
        if dropped := [it for it in calls if inspect.getcoroutinestate(it) == inspect.CORO_CREATED]:
            for coroutine in dropped:
                coroutine.close()
            call = f"{dropped[0].__name__}(...)"
            raise TypeError(f"the handler never awaited {call}, so that call did nothing; write await before it")


_current: ContextVar[UnstartedCalls] = ContextVar("windlass_unstarted")


def _wrap(method: Callable[..., Any]) -> None:
    @functools.wraps(method)
    def call(*args: Any, **kwargs: Any) -> Any:
        if (unstarted := _current.get(None)) is None:
            return method(*args, **kwargs)

        key = object()

        async def run() -> Any:
            del unstarted[key]
            return await method(*args, **kwargs)

        run.__name__ = run.__qualname__ = method.__name__
        unstarted[key] = coroutine = run()
        return coroutine

    # Mocks and adapters such as `async_to_sync` must still recognise an async function.
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(call)
    else:
        vars(call)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]
    owner = getattr(sys.modules[method.__module__], method.__qualname__.partition(".")[0])
    if vars(owner).get(method.__name__) is method:  # A test's mock stays in place.
        setattr(owner, method.__name__, call)
