"""Notices that a handler has dropped a call such as `aenqueue` without awaiting it."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import sys
import weakref
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any

from .._core import awaited_methods

_current: ContextVar[UnstartedCalls] = ContextVar("windlass_unstarted")


class UnstartedCalls(dict[object, tuple[str, Callable[[], object]]]):
    """The name of each call that a handler has not awaited yet, with a weak reference to its coroutine."""

    @contextlib.contextmanager
    def tracking(self) -> Iterator[None]:
        with contextlib.suppress(IndexError):
            while True:
                _wrap(awaited_methods.pop())
        token = _current.set(self)
        try:
            yield
        finally:
            _current.reset(token)

    def check(self) -> None:
        """A coroutine that still exists does not count, because a task may be about to run it."""
        for key, (name, coroutine) in list(self.items()):
            if coroutine() is None and self.pop(key, None) is not None:
                raise TypeError(
                    f"the handler never awaited {name}(...), so that call did nothing; write await before it"
                )


def _wrap(method: Callable[..., Any]) -> None:
    @functools.wraps(method)
    def call(*args: Any, **kwargs: Any) -> Any:
        unstarted, key = _current.get(UnstartedCalls()), object()

        @functools.wraps(method)
        async def run() -> Any:
            unstarted.pop(key, None)
            return await method(*args, **kwargs)

        unstarted[key] = method.__name__, weakref.ref(coroutine := run())
        return coroutine

    # Mocks and adapters such as `async_to_sync` must still recognise an async function.
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(call)
    else:
        vars(call)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]
    owner = getattr(sys.modules[method.__module__], method.__qualname__.partition(".")[0])
    if getattr(owner, method.__name__) is method:  # A test's mock must stay in place.
        setattr(owner, method.__name__, call)
