"""Wraps a method of a database driver, so that its calls are reported."""

import functools
import inspect
from collections.abc import Callable
from typing import Any

#: A function that gets the result of the call if that succeeds.
AfterCall = Callable[[Any], None] | None


def observe(target: type, methods: str, notify: Callable[..., AfterCall]) -> None:
    """Replaces the methods, whose names are separated by spaces."""
    for name in methods.split():
        setattr(target, name, observed(getattr(target, name), notify))


def observed(method: Callable[..., Any], notify: Callable[..., AfterCall]) -> Callable[..., Any]:
    """Calls `notify` with the same arguments before each call."""

    @functools.wraps(method)
    def call(*args: Any, **kwargs: Any) -> Any:
        after, result = notify(*args, **kwargs), method(*args, **kwargs)
        if after is not None:
            after(result)
        return result

    @functools.wraps(method)
    async def acall(*args: Any, **kwargs: Any) -> Any:
        after, result = notify(*args, **kwargs), await method(*args, **kwargs)
        if after is not None:
            after(result)
        return result

    return acall if inspect.iscoroutinefunction(method) else call
