"""Finds the transaction blocks of all supported libraries that enclose the caller, also in production."""

import sys
from collections.abc import Callable
from typing import Any

from .._patches import installer
from . import driver_blocks, sqlalchemy_blocks

#: The observers that are not installed yet. Those of SQLAlchemy use its events, and the others are patches.
_observers: dict[str, Callable[[Any], None]] = {
    **driver_blocks.BLOCK_OBSERVERS,
    "sqlalchemy.engine": sqlalchemy_blocks.listen_to_connections,
    "sqlalchemy.orm": sqlalchemy_blocks.listen_to_sessions,
}


def observe_blocks(*, is_forced: bool = False) -> None:
    """Begins to observe the libraries that the application has imported since the last call."""
    for name in [*_observers]:
        module = sys.modules.get(name)
        is_loaded = module is not None and not getattr(module.__spec__, "_initializing", False)
        is_allowed = is_forced or installer.is_enabled or name not in driver_blocks.BLOCK_OBSERVERS
        if is_loaded and is_allowed and (observe := _observers.pop(name, None)):
            observe(module)


def list_open() -> list[object]:
    """Returns an object for each transaction that the application has explicitly opened in this thread or task."""
    blocks = [*sqlalchemy_blocks.open_blocks(), *driver_blocks.open_blocks.get()]
    if not uses_django():
        return blocks
    from ..django._open_transactions import open_blocks

    return [*open_blocks(), *blocks]


def uses_django() -> bool:
    """Whether Django is set up in this process.

    This does not look for Windlass in `INSTALLED_APPS`, because a handler may use Django's models without it.
    """
    is_ready = getattr(getattr(sys.modules.get("django.apps"), "apps", None), "ready", False)
    # Versions before 4.1 cannot list the existing connections without creating the others.
    return bool(is_ready and "django.db" in sys.modules and sys.modules["django"].VERSION >= (4, 1))
