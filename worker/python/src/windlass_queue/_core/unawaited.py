"""Notices that a handler or step has dropped a call such as `aenqueue` without awaiting it."""

import asyncio
import contextlib
import functools
import inspect
import sys
import types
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
                dropped.pop(getattr(task.get_coro(), "watched", task.get_coro()), None)
        # Closing them prevents Python's own warning, which would appear later and not name the call.
        for coroutine in dropped:
            coroutine.close()
        for call in (dropped if accepts_tasks else calls).values():
            raise TypeError(f"the handler never awaited {call}, so that call did nothing; write await before it")


class WatchedCall(Coroutine[Any, Any, T]):
    """A coroutine that adds itself to `suspects` if it is dropped or used as a condition before it starts.

    Neither is an error yet, because `if call: await call` is correct.
    """

    def __init__(self, call: str, coroutine: Any, suspects: UnstartedCalls) -> None:
        self.watched, self._call, self._suspects, self._is_awaited = coroutine, call, suspects, False

    def __bool__(self) -> bool:
        if not self._is_awaited and inspect.getcoroutinestate(self.watched) == inspect.CORO_CREATED:
            self._suspects[self.watched] = self._call, self.watched
        return True

    __del__ = __bool__

    def __await__(self) -> Any:
        self._is_awaited = True
        return self.watched.__await__()

    def send(self, value: Any) -> Any:
        return self.watched.send(value)

    def throw(self, *error: Any) -> Any:
        return self.watched.throw(*error)

    def close(self) -> None:
        self.watched.close()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.watched, name)

    #: Libraries such as anyio accept only what `inspect.iscoroutine` does.
    __class__ = types.CoroutineType  # type: ignore[assignment]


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
