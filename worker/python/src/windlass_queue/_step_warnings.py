"""Warns about uses of steps and options that work differently than their author probably expects."""

from __future__ import annotations

import asyncio
import logging
from typing import Any

log = logging.getLogger("windlass")

_warned_kinds: set[tuple[str, str]] = set()


def warn_once(kind: str, message: str, *details: str) -> None:
    """Logs each message once for a kind, which is the first value of the format."""
    if (kind, message) not in _warned_kinds:
        _warned_kinds.add((kind, message))
        log.warning(message, kind, *details)


def is_under_asyncio_timeout(handler_task: asyncio.Task[Any] | None) -> bool:
    """Whether `asyncio.timeout` or `asyncio.wait_for` limits the caller. asyncio has no public way to ask that."""
    task = asyncio.current_task()
    for timer in getattr(asyncio.get_running_loop(), "_scheduled", ()):
        owner = getattr(getattr(timer, "_callback", None), "__self__", None)
        if type(owner).__module__ == "asyncio.timeouts" and getattr(owner, "_task", False) in (task, handler_task):
            return True
    # Before Python 3.12, `wait_for` runs its argument in a task with this callback.
    callbacks = (getattr(callback, "func", None) for callback, _ in getattr(task, "_callbacks", None) or ())
    return any(getattr(callback, "__name__", "") == "_release_waiter" for callback in callbacks)
