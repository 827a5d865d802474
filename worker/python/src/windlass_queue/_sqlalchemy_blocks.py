"""Finds the `with ....begin()` blocks of SQLAlchemy that a handler is in, and the writes that it has not committed.

It never imports SQLAlchemy by itself.
"""

from __future__ import annotations

import contextlib
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any

from ._running import running
from ._statements import has_lasting, targets_of

#: The sessions and connections that have begun or continued a transaction in this thread or task.
_begun: ContextVar[tuple[weakref.ref[Any], ...]] = ContextVar("windlass_sqlalchemy", default=())
#: The objects that the function of the current step has changed in each transaction.
_written: ContextVar[dict[Any, set[str]] | None] = ContextVar("windlass_sqlalchemy_writes", default=None)
#: The sessions that had unflushed changes before the current step. A mere query of the step may flush those.
_dirty_before: ContextVar[tuple[Any, ...]] = ContextVar("windlass_sqlalchemy_dirty", default=())
#: The sessions and connections whose present transaction any handler has begun. A `scoped_session` outlives a job.
_of_handlers: weakref.WeakSet[Any] = weakref.WeakSet()
_lock = threading.Lock()


def open_blocks() -> list[object]:
    """Returns the blocks that a handler has entered since the first call.

    A transaction that SQLAlchemy has begun implicitly does not count, because every query leaves one open.
    """
    if any(module in sys.modules for module, *_ in _unwatched):
        _listen()
    # SQLAlchemy has no public way to tell a block from an implicit transaction of a connection.
    blocks = (getattr(owner(), "_trans_context_manager", None) for owner in _begun.get())
    return [block for block in blocks if block is not None and block.is_active and not _is_autocommit(block)]


def _is_autocommit(block: Any) -> bool:
    # The block of a session has a method of that name instead of a connection.
    return bool(getattr(getattr(block, "connection", None), "_is_autocommit_isolation", bool)())


@contextlib.contextmanager
def watching_writes() -> Iterator[Callable[[], bool]]:
    """Yields a function that says whether the block has written something that is not committed.

    It must follow `open_blocks`. Transactions that began outside any handler, such as that of a test, do not count.
    """
    written: dict[Any, set[str]] = {}
    unflushed, token = _count_unflushed(), _written.set(written)
    dirty_token = _dirty_before.set(tuple(filter(_unflushed_of, _sessions())))
    try:
        yield lambda: _is_uncommitted(written) or _count_unflushed() > unflushed
    finally:
        _written.reset(token)
        _dirty_before.reset(dirty_token)


def has_uncommitted() -> bool:
    """Returns whether the innermost `watching_writes` has seen a write that is not committed."""
    return _is_uncommitted(_written.get() or {}) or _count_unflushed() > 0


def _is_uncommitted(written: dict[Any, set[str]]) -> bool:
    return any(has_lasting(targets) and _is_open(it) for it, targets in written.items())


def _is_open(transaction: Any) -> bool:
    """The application may have committed through the driver, which SQLAlchemy does not notice."""
    if not transaction.is_active:
        return False
    driver = getattr(transaction.connection.connection, "driver_connection", None)
    is_idle = getattr(getattr(driver, "info", None), "transaction_status", None) == 0
    return not is_idle and getattr(driver, "in_transaction", None) is not False


def _sessions() -> list[Any]:
    return [it for owner in _begun.get() if hasattr(it := owner(), "is_modified")]


def _unflushed_of(session: Any) -> int:
    return len(session.new) + len(session.deleted) + sum(1 for it in session.dirty if session.is_modified(it))


def _count_unflushed() -> int:
    return sum(map(_unflushed_of, _sessions()))


def _record_write(connection: Any, _cursor: Any, statement: str, *_: Any) -> None:
    if (written := _written.get()) is None or not hasattr(connection, "get_transaction"):
        return
    if any(getattr(session, "_flushing", False) for session in _dirty_before.get()):
        return
    # Other databases, such as MySQL, commit a definition by themselves.
    if not (targets := targets_of(statement, with_definitions=connection.dialect.name in ("postgresql", "sqlite"))):
        return
    # SQLAlchemy keeps a transaction object in autocommit mode too.
    driver = getattr(connection.connection, "dbapi_connection", None)
    is_autocommit = getattr(driver, "autocommit", None) is True or getattr(driver, "in_transaction", None) is False
    is_autocommit = is_autocommit or getattr(connection, "_is_autocommit_isolation", bool)()
    transaction = connection.get_transaction()
    if transaction is not None and not is_autocommit and connection in _of_handlers:
        written.setdefault(transaction, set()).update(targets)


def _listen() -> None:
    with _lock:
        for module, name, event, listener in list(_unwatched):
            # Another thread may still be importing the modules.
            target = getattr(sys.modules.get(module), name, None)
            if target is not None and (listen := getattr(sys.modules.get("sqlalchemy.event"), "listen", None)):
                listen(target, event, listener)
                _unwatched.remove((module, name, event, listener))


def _record(owner: Any, transaction: Any = None) -> None:
    # A flush has an inner transaction, and the outer one may be that of a test.
    if getattr(transaction, "parent", None) is not None:
        return
    if running.get(None) is None:
        _of_handlers.discard(owner)
    else:
        _of_handlers.add(owner)
        _record_use(owner)


def _record_use(owner: Any, _instance: Any = None) -> None:
    if running.get(None) is not None and weakref.ref(owner) not in _begun.get() and owner in _of_handlers:
        others = (it for it in _begun.get() if (other := it()) is not None and other.in_transaction())
        _begun.set((*others, weakref.ref(owner)))


#: The module, class and event by which SQLAlchemy reports its work. An entry is removed once its listener is added.
_unwatched: list[tuple[str, str, str, Callable[..., None]]] = [
    ("sqlalchemy", "Engine", "begin", _record),
    ("sqlalchemy", "Engine", "after_cursor_execute", _record_write),
    ("sqlalchemy.orm", "Session", "after_transaction_create", _record),
    ("sqlalchemy.orm", "Session", "after_attach", _record_use),
    ("sqlalchemy.orm", "Session", "loaded_as_persistent", _record_use),
]
