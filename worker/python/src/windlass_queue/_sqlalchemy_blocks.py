"""Finds the `with ....begin()` blocks of SQLAlchemy that a handler is in. It never imports SQLAlchemy by itself."""

from __future__ import annotations

import sys
import threading
import weakref
from contextvars import ContextVar
from typing import Any

from ._running import running

#: The sessions and connections that have begun a transaction in this thread or task.
_begun: ContextVar[tuple[weakref.ref[Any], ...]] = ContextVar("windlass_sqlalchemy", default=())
#: The module, class and event by which SQLAlchemy reports a transaction. An entry is removed once it has a listener.
_unwatched = [("sqlalchemy", "Engine", "begin"), ("sqlalchemy.orm", "Session", "after_transaction_create")]
_lock = threading.Lock()


def open_blocks() -> list[object]:
    """Returns the blocks that a handler has entered since the first call.

    A transaction that SQLAlchemy has begun implicitly does not count, because every query leaves one open.
    """
    if any(module in sys.modules for module, _, _ in _unwatched):
        _listen()
    # SQLAlchemy has no public way to tell a block from an implicit transaction of a connection.
    blocks = (getattr(owner(), "_trans_context_manager", None) for owner in _begun.get())
    return [block for block in blocks if block is not None and block.is_active]


def _listen() -> None:
    with _lock:
        for module, name, event in list(_unwatched):
            # Another thread may still be importing the modules.
            target = getattr(sys.modules.get(module), name, None)
            if target is not None and (listen := getattr(sys.modules.get("sqlalchemy.event"), "listen", None)):
                listen(target, event, _record)
                _unwatched.remove((module, name, event))


def _record(owner: Any, transaction: Any = None) -> None:
    # A flush has an inner transaction, and the outer one may be that of a test.
    if running.get(None) is not None and getattr(transaction, "parent", None) is None:
        others = (it for it in _begun.get() if (other := it()) not in (None, owner) and other.in_transaction())
        _begun.set((*others, weakref.ref(owner)))
