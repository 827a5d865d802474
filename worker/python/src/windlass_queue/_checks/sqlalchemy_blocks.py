"""Finds the `with ....begin()` blocks of SQLAlchemy that a handler is in, and the writes that it has not committed."""

import contextlib
import sys
import weakref
from collections.abc import Callable, Container, Iterable, Iterator
from contextvars import ContextVar
from typing import Any

from .._core import running
from .writes import current_writes, is_in_handler

#: The sessions and connections that have begun or continued a transaction in this thread or task.
_begun: ContextVar[tuple[weakref.ref[Any], ...]] = ContextVar("windlass_sqlalchemy", default=())
#: The unflushed changes from before the current step. A mere query of the step may flush those.
_changes_before: ContextVar[Container[object]] = ContextVar("windlass_sqlalchemy_changes", default=())
#: The session whose last flush in the current step had only such changes.
_flushing_earlier: ContextVar[Any] = ContextVar("windlass_sqlalchemy_flush", default=None)
#: The sessions and connections whose present transaction any handler has begun. A `scoped_session` outlives a job.
_of_handlers: weakref.WeakSet[Any] = weakref.WeakSet()


def open_blocks() -> list[object]:
    """Returns the blocks that a handler has entered.

    A transaction that SQLAlchemy has begun implicitly does not count, because every query leaves one open.
    """
    # SQLAlchemy has no public way to tell a block from an implicit transaction of a connection.
    blocks = (getattr(owner(), "_trans_context_manager", None) for owner in _begun.get())
    return [block for block in blocks if block is not None and block.is_active and not _is_autocommit(block)]


def is_autocommit(connection: Any) -> bool:
    """Whether the driver's connection is in autocommit mode.

    This asks the driver, because SQLAlchemy has a transaction object in that mode too.
    """
    driver = getattr(connection.connection, "dbapi_connection", None)
    return getattr(driver, "autocommit", None) is True or getattr(driver, "in_transaction", None) is False


def _is_autocommit(block: Any) -> bool:
    # The block of a session has a method of that name instead of a connection.
    return bool(getattr(getattr(block, "connection", None), "_is_autocommit_isolation", bool)())


@contextlib.contextmanager
def watching_objects() -> Iterator[Callable[[], bool]]:
    """Yields a function that says whether the block has changed objects of a session without flushing them.

    Transactions that began outside any handler, such as that of a test, do not count.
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
    if (writes := current_writes.get()) is None or getattr(_flushing_earlier.get(), "_flushing", False):
        return
    transaction = connection.get_transaction()
    is_counted = transaction is not None and not is_autocommit(connection) and connection in _of_handlers
    # Other databases, such as MySQL, commit a definition by themselves.
    with_definitions = connection.dialect.name in ("postgresql", "sqlite")
    # A statement that does not count may still create a temporary table.
    reference = weakref.ref(transaction) if is_counted else None
    writes.record(reference, _is_open, statement, has_no_rows=cursor.rowcount == 0, with_definitions=with_definitions)


def listen_to_connections(engine: Any) -> None:
    sys.modules["sqlalchemy.event"].listen(engine.Engine, "begin", _record)


def listen_to_sessions(orm: Any) -> None:
    sys.modules["sqlalchemy.event"].listen(orm.Session, "after_transaction_create", _record)


def listen(orm: Any) -> None:
    from sqlalchemy import Engine, event

    event.listen(Engine, "after_cursor_execute", _record_write)
    # The application's own listeners may change objects before a flush.
    event.listen(orm.Session, "before_flush", _record_flush, insert=True)
    for name in "after_attach", "loaded_as_persistent":
        event.listen(orm.Session, name, _record_use)


def _record(owner: Any, transaction: Any = None) -> None:
    # A flush has an inner transaction, and the outer one may be that of a test.
    if getattr(transaction, "parent", None) is not None:
        return
    if not is_in_handler():
        _of_handlers.discard(owner)
    else:
        _of_handlers.add(owner)
        _record_use(owner)


def _record_use(owner: Any, _instance: Any = None) -> None:
    if running.get() and weakref.ref(owner) not in _begun.get() and owner in _of_handlers:
        others = (it for it in _begun.get() if (other := it()) is not None and other.in_transaction())
        _begun.set((*others, weakref.ref(owner)))
