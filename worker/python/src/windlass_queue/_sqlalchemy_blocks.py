"""Finds the `with ....begin()` blocks of SQLAlchemy that a handler is in, and the writes that it has not committed.

It never imports SQLAlchemy by itself.
"""

from __future__ import annotations

import contextlib
import sys
import threading
import weakref
from collections.abc import Callable, Container, Iterable, Iterator
from contextvars import ContextVar
from typing import Any

from . import _writes
from ._running import running

#: The sessions and connections that have begun or continued a transaction in this thread or task.
_begun: ContextVar[tuple[weakref.ref[Any], ...]] = ContextVar("windlass_sqlalchemy", default=())
#: The unflushed changes from before the current step. A mere query of the step may flush those.
_changes_before: ContextVar[Container[object]] = ContextVar("windlass_sqlalchemy_changes", default=())
#: The session whose last flush in the current step had only such changes.
_flushing_earlier: ContextVar[Any] = ContextVar("windlass_sqlalchemy_flush", default=None)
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
def watching_objects() -> Iterator[Callable[[], bool]]:
    """Yields a function that says whether the block has changed objects of a session without flushing them.

    It must follow `open_blocks`. Transactions that began outside any handler, such as that of a test, do not count.
    """
    token = _changes_before.set(before := dict(_changes_in(_sessions())))
    flush_token = _flushing_earlier.set(None)
    try:
        yield lambda: any(change not in before for change, _ in _changes_in(_sessions()))
    finally:
        _changes_before.reset(token)
        _flushing_earlier.reset(flush_token)


def _is_open(reference: weakref.ref[Any] | None) -> bool:
    """The application may have committed through the driver, which SQLAlchemy does not notice."""
    transaction = None if reference is None else reference()
    if transaction is None or not transaction.is_active or transaction.connection.invalidated:
        return False
    # Another thread may close the connection meanwhile, after which its public attribute raises.
    driver = getattr(transaction.connection._dbapi_connection, "driver_connection", None)
    is_idle = getattr(getattr(driver, "info", None), "transaction_status", None) == 0
    return not is_idle and getattr(driver, "in_transaction", None) is not False


def _sessions() -> list[Any]:
    return [it for owner in _begun.get() if hasattr(it := owner(), "is_modified")]


def _changes_in(sessions: Iterable[Any]) -> Iterator[tuple[object, object]]:
    """Yields the identity of each unflushed change, with the objects that must be kept for it to stay unique."""
    for session in sessions:
        yield from ((id(it), it) for it in (*session.new, *session.deleted))
        for instance in (*session.new, *session.dirty):
            state = sys.modules["sqlalchemy"].inspect(instance)
            for name in list(state.committed_state):
                added, _, deleted = state.attrs[name].history
                for is_added, values in enumerate((deleted, added)):
                    yield from (((id(instance), name, is_added, id(it)), (instance, it)) for it in values or ())


def _record_flush(session: Any, *_: Any) -> None:
    if before := _changes_before.get():
        _flushing_earlier.set(session if all(change in before for change, _ in _changes_in([session])) else None)


def _record_write(connection: Any, cursor: Any, statement: str, *_: Any) -> None:
    if (writes := _writes.current.get()) is None or not hasattr(connection, "get_transaction"):
        return
    if getattr(_flushing_earlier.get(), "_flushing", False):
        return
    # SQLAlchemy keeps a transaction object in autocommit mode too.
    driver = getattr(connection.connection, "dbapi_connection", None)
    is_autocommit = getattr(driver, "autocommit", None) is True or getattr(driver, "in_transaction", None) is False
    is_autocommit = is_autocommit or getattr(connection, "_is_autocommit_isolation", bool)()
    transaction = connection.get_transaction()
    is_counted = transaction is not None and not is_autocommit and connection in _of_handlers
    # Other databases, such as MySQL, commit a definition by themselves.
    with_definitions = connection.dialect.name in ("postgresql", "sqlite")
    # A statement that does not count may still create a temporary table.
    reference = weakref.ref(transaction) if is_counted else None
    writes.record(reference, _is_open, statement, has_no_rows=cursor.rowcount == 0, with_definitions=with_definitions)


def _listen() -> None:
    with _lock:
        for module, name, event, listener in list(_unwatched):
            # Another thread may still be importing the modules.
            target = getattr(sys.modules.get(module), name, None)
            if target is not None and (listen := getattr(sys.modules.get("sqlalchemy.event"), "listen", None)):
                # The application's own listeners may change objects before a flush.
                listen(target, event, listener, **({"insert": True} if listener is _record_flush else {}))
                _writes.follow_thread_pools()
                _unwatched.remove((module, name, event, listener))


def _record(owner: Any, transaction: Any = None) -> None:
    # A flush has an inner transaction, and the outer one may be that of a test.
    if getattr(transaction, "parent", None) is not None:
        return
    if running.get(None) is None and _writes.current.get() is None:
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
    ("sqlalchemy.orm", "Session", "before_flush", _record_flush),
    ("sqlalchemy.orm", "Session", "after_attach", _record_use),
    ("sqlalchemy.orm", "Session", "loaded_as_persistent", _record_use),
]
