"""Records the writes that a job makes through Django, and the transactions that enclose its coroutines.

Django's connections belong to threads, and a step may use several of those. Its methods are therefore wrapped when this
module is imported, and report to the context of the step.
"""

import functools
import sys
import weakref
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from typing import Any, NamedTuple

from asgiref.sync import AsyncToSync
from django.db import Error
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.utils import CursorWrapper

from ..django._open_transactions import is_driver_in_transaction, open_blocks
from .observed import AfterCall, observe
from .writes import current_writes, is_in_handler


class _Identity:
    """Stands for one transaction that a handler has begun."""

    #: Whether its connection was closed without a commit or a rollback.
    is_lost = False


#: The open blocks of the threads that wait for this context in `async_to_sync`.
blocks_of_callers: ContextVar[Sequence[object]] = ContextVar("windlass_django_blocks", default=())
#: The connections whose autocommit a handler has turned off, and not the `atomic()` of a test.
_manual: weakref.WeakSet[BaseDatabaseWrapper] = weakref.WeakSet()
#: An object for the present transaction of each connection, or `None` if no handler has begun it.
_begun: weakref.WeakKeyDictionary[BaseDatabaseWrapper, _Identity | None] = weakref.WeakKeyDictionary()


class _Transaction(NamedTuple):
    connection: weakref.ref[BaseDatabaseWrapper]
    identity: _Identity | None

    def is_open(self) -> bool:
        """A lost transaction stays open, because its writes will never be committed."""
        if self.identity is not None and self.identity.is_lost:
            return True
        if (connection := self.connection()) is None or self.identity is None:
            return False
        return _begun.get(connection) is self.identity and not _is_idle(connection)


def _is_idle(connection: BaseDatabaseWrapper) -> bool:
    if connection.connection is None or connection.closed_in_transaction:
        return True
    is_open = is_driver_in_transaction(connection)
    return connection.autocommit if is_open is None else not is_open


def _execute(cursor: CursorWrapper, sql: object = "", *_: Any, **__: Any) -> AfterCall:
    connection = cursor.db
    if _is_idle(connection) or connection not in _begun:
        # With autocommit, only a `BEGIN` in raw SQL opens a transaction.
        is_own = is_in_handler() and (connection.autocommit or connection in _manual)
        _begun[connection] = _Identity() if is_own else None
    if (writes := current_writes.get()) is None:
        return None
    transaction = _Transaction(weakref.ref(connection), _begun[connection])
    # Other databases, such as MySQL, commit a definition by themselves.
    definitions = connection.vendor in ("postgresql", "sqlite")
    return lambda _: writes.record(
        transaction, _Transaction.is_open, sql, has_no_rows=cursor.rowcount == 0, with_definitions=definitions
    )


def _set_autocommit(connection: BaseDatabaseWrapper, autocommit: bool, *_: Any, **__: Any) -> AfterCall:
    is_change = connection.autocommit != autocommit

    # This must follow the call, which may connect first and thereby turn autocommit on.
    def changed(_result: object) -> None:
        if autocommit or not is_in_handler():
            _manual.discard(connection)
        else:
            _manual.add(connection)
        if is_change:
            _begun.pop(connection, None)

    return changed


def _close(connection: BaseDatabaseWrapper) -> None:
    # Closing is the usual way to recover from a database error, and then stands for a rollback.
    if (identity := _begun.get(connection)) and not isinstance(sys.exc_info()[1], Error) and not _is_idle(connection):
        identity.is_lost = True


def _end(connection: BaseDatabaseWrapper) -> AfterCall:
    """Not every driver reports whether a transaction is open."""

    def ended(_result: object) -> None:
        _begun.pop(connection, None)

    return ended


def _observe() -> None:
    observe(CursorWrapper, "execute executemany", _execute)
    observe(BaseDatabaseWrapper, "set_autocommit", _set_autocommit)
    observe(BaseDatabaseWrapper, "commit rollback", _end)
    observe(BaseDatabaseWrapper, "close", _close)
    call: Callable[..., Any] = AsyncToSync.__call__

    @functools.wraps(call)
    def call_inside_blocks(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        if not is_in_handler():
            return call(self, *args, **kwargs)
        token = blocks_of_callers.set([*blocks_of_callers.get(), *open_blocks()])
        try:
            return call(self, *args, **kwargs)
        finally:
            blocks_of_callers.reset(token)

    AsyncToSync.__call__ = call_inside_blocks  # type: ignore[method-assign, assignment]


_observe()
