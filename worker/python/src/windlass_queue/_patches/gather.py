"""Keeps `asyncio.gather(..., return_exceptions=True)` from returning `Suspended` as a value."""

import asyncio
from typing import Any

from . import installer


def raise_after_branches(handler: asyncio.Task[Any] | None, branch: asyncio.Task[Any]) -> None:
    """Makes the handler's `gather` raise once all branches have ended. Cancelling it would interrupt their clean-up."""
    gathering: Any = getattr(handler, "_fut_waiter", None)
    if installer.is_enabled and branch in getattr(gathering, "_children", ()):
        gathering._cancel_requested = True
