"""Notices that a handler or step has dropped a call such as `aenqueue` without awaiting it."""

import asyncio
import contextlib
import functools
import inspect
import sys
from collections.abc import Awaitable, Callable, Coroutine
from contextvars import ContextVar
from typing import Any, TypeVar

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])

#: The methods that are not wrapped yet. The first handler wraps them, so that a producer keeps plain coroutine functions.
_methods: list[Callable[..., Any]] = []


def must_be_awaited(method: F) -> F:
    """Registers an async method for `UnstartedCalls`, and returns it unchanged."""
    _methods.append(method)
    return method


class UnstartedCalls(dict[object, tuple[str, Any]]):
    """Keeps calls with their coroutines until they start. Inside its `with` block, it gets all `must_be_awaited` ones."""

    def __enter__(self) -> None:
        while _methods:
            with contextlib.suppress(IndexError):  # Another thread has taken the last one.
                _wrap(_methods.pop())
        self._token = _current.set(self)

    def __exit__(self, *_: object) -> None:
        _current.reset(self._token)

    def track(self, call: str, start: Callable[[], Awaitable[T]]) -> Coroutine[Any, Any, T]:
        """Returns a coroutine that awaits `start()`. `call` describes it in the error."""

        async def run() -> T:
            self.pop(key, None)
            return await start()

        key, coroutine = object(), run()
        self[key] = call, coroutine
        return coroutine

    def check(self, *, accepts_tasks: bool = True) -> None:
        """Raises `TypeError` for a call that has not started. With `accepts_tasks`, a task may be about to start it."""
        if not self:
            return
        calls = {it: call for call, it in self.copy().values() if inspect.getcoroutinestate(it) == inspect.CORO_CREATED}
        dropped = calls.copy()
        with contextlib.suppress(RuntimeError):  # This thread has no event loop.
            for task in asyncio.all_tasks():
                dropped.pop(task.get_coro(), None)
        # Closing them prevents Python's own warning, which would appear later and not name the call.
        for coroutine in dropped:
            coroutine.close()
        for call in (dropped if accepts_tasks else calls).values():
            raise TypeError(f"the handler never awaited {call}, so that call did nothing; write await before it")


_current: ContextVar[UnstartedCalls] = ContextVar("windlass_unstarted")


def _wrap(method: Callable[..., Any]) -> None:
    @functools.wraps(method)
    def call(*args: Any, **kwargs: Any) -> Any:
        if (unstarted := _current.get(None)) is None:
            return method(*args, **kwargs)

        coroutine: Any = unstarted.track(f"{method.__name__}(...)", lambda: method(*args, **kwargs))
        coroutine.__name__ = coroutine.__qualname__ = method.__name__
        return coroutine

    # Mocks and adapters such as `async_to_sync` must still recognise an async function.
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(call)
    else:
        vars(call)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]
    owner = getattr(sys.modules[method.__module__], method.__qualname__.partition(".")[0])
    if vars(owner).get(method.__name__) is method:  # A test's mock stays in place.
        setattr(owner, method.__name__, call)
