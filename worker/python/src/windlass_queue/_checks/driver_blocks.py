"""Finds the transactions that a handler has opened with psycopg, psycopg2 or asyncpg, and reports its writes.

The drivers have no events, so a few of their public methods are wrapped.
"""

import inspect
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, NamedTuple

from .observed import AfterCall, observe
from .psycopg2_cursors import observe_psycopg2
from .writes import current_writes, is_in_handler

#: The `transaction()` blocks that this thread or task has entered and not left.
open_blocks: ContextVar[tuple[object, ...]] = ContextVar("windlass_driver_blocks", default=())
#: An object for the present transaction of each connection, if a handler has begun it and not a test's fixture.
_begun: weakref.WeakKeyDictionary[Any, object] = weakref.WeakKeyDictionary()
#: The status that libpq reports outside a transaction.
_IDLE = 0
#: These packages send their statements through a driver, and are asked about their transactions directly.
_FRAMEWORKS = ("django.", "sqlalchemy.")
#: How many callers of a statement are searched for a framework. Tracing libraries add a few.
_CALLERS_MAX = 10


class _Transaction(NamedTuple):
    #: It is weak, because applications rely on the garbage collector to close a connection.
    connection: weakref.ref[Any]
    identity: object

    def is_open(self) -> bool:
        connection = self.connection()
        return connection is not None and _begun.get(connection) is self.identity and not _is_idle(connection)


def _is_idle(connection: Any) -> bool:
    if hasattr(connection, "is_in_transaction"):
        return bool(connection.is_closed() or not connection.is_in_transaction())
    return bool(connection.closed or connection.info.transaction_status == _IDLE)


def _enter(block: Any, *_: Any, **__: Any) -> AfterCall:
    # asyncpg needs a transaction for a cursor, and SQLAlchemy starts one for every query.
    is_harmless = getattr(block, "_readonly", False) or getattr(getattr(block, "connection", None), "read_only", False)

    def entered(_result: object) -> None:
        if not is_harmless and is_in_handler() and not _is_called_by_framework():
            open_blocks.set((*open_blocks.get(), block))
        if getattr(block, "_outer_transaction", False):
            _begin(block.connection)
        _savepoint("savepoint", block)

    return entered


def _leave(block: Any, error_type: object = None, *_: Any, **__: Any) -> None:
    open_blocks.set(tuple(it for it in open_blocks.get() if it is not block))
    if error_type or getattr(block, "force_rollback", False):
        _savepoint("rollback", block)
    _savepoint("release", block)


def _savepoint(verb: str, block: Any) -> None:
    """Unlike those of asyncpg, the blocks of psycopg send their statements without a cursor."""
    writes = current_writes.get()
    if writes is not None and hasattr(block, "force_rollback") and (identity := _begun.get(block.connection)):
        writes.changes(_Transaction(weakref.ref(block.connection), identity), _Transaction.is_open).savepoint(
            verb, block
        )


def _execute(cursor: Any, query: object = "", *_: Any, **__: Any) -> AfterCall:
    return _before_statement(cursor.connection, query, lambda _: cursor.rowcount == 0)


def _copy(connection: Any, table_name: str = "", *_: Any, **__: Any) -> AfterCall:
    return _send(connection, f'COPY "{table_name}" FROM STDIN')


def _send_prepared(statement: Any, *_: Any, **__: Any) -> AfterCall:
    return _send(statement._connection, statement._query)


def _send(connection: Any, query: object = "", *_: Any, **__: Any) -> AfterCall:
    return _before_statement(connection, query, lambda status: isinstance(status, str) and status.endswith(" 0"))


def _before_statement(connection: Any, query: object, has_no_rows: Callable[[Any], bool]) -> AfterCall:
    if _is_idle(connection):
        _begin(connection)
    if (writes := current_writes.get()) is None or not _begun.get(connection) or _is_called_by_framework():
        return None
    transaction = _Transaction(weakref.ref(connection), _begun[connection])
    return lambda result: writes.record(transaction, _Transaction.is_open, query, has_no_rows=has_no_rows(result))


def _begin(connection: Any) -> None:
    _begun[connection] = object() if is_in_handler() else None


def _is_called_by_framework() -> bool:
    frame = inspect.currentframe()
    for _ in range(_CALLERS_MAX):
        if frame is None or (frame := frame.f_back) is None:
            break
        if frame.f_globals.get("__name__", "").startswith(_FRAMEWORKS):
            return True
    return False


def _observe_psycopg_blocks(psycopg: Any) -> None:
    for block, prefix in (psycopg.Transaction, ""), (psycopg.AsyncTransaction, "a"):
        observe(block, f"__{prefix}enter__", _enter)
        observe(block, f"__{prefix}exit__", _leave)


def _observe_asyncpg_blocks(asyncpg: Any) -> None:
    observe(asyncpg.transaction.Transaction, "start", _enter)
    observe(asyncpg.transaction.Transaction, "__aexit__ commit rollback", _leave)


def _observe_psycopg(psycopg: Any) -> None:
    for cursor in psycopg.Cursor, psycopg.AsyncCursor:
        observe(cursor, "execute executemany copy stream", _execute)


def _observe_asyncpg(asyncpg: Any) -> None:
    queries = "executemany fetch fetchrow fetchval"
    observe(asyncpg.Connection, f"execute {queries}", _send)
    observe(asyncpg.Connection, "copy_to_table copy_records_to_table", _copy)
    observe(asyncpg.prepared_stmt.PreparedStatement, queries, _send_prepared)


BLOCK_OBSERVERS = {"psycopg": _observe_psycopg_blocks, "asyncpg": _observe_asyncpg_blocks}
OBSERVERS: dict[str, Callable[[Any], None]] = {
    "psycopg": _observe_psycopg,
    "asyncpg": _observe_asyncpg,
    "psycopg2": lambda module: observe_psycopg2(module, _execute, _is_called_by_framework),
}
