"""Finds open transactions, and ends those that a job has left. The next job would join them and lose its writes."""

import contextlib

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from .._core import log, running

#: The statuses that libpq reports inside a transaction, before and after an error.
_IN_TRANSACTION, _IN_ERROR = 2, 3


def open_transactions() -> list[BaseDatabaseWrapper]:
    return [connection for connection in connections.all(initialized_only=True) if connection.in_atomic_block]


def open_blocks() -> list[object]:
    """Returns the open `atomic()` blocks of this thread, except those in which a `TestCase` runs.

    A connection counts too after `set_autocommit(False)`, which is the other way to open a transaction.
    """
    manual = [it for it in connections.all(initialized_only=True) if it.settings_dict["AUTOCOMMIT"] and is_manual(it)]
    blocks = [block for connection in open_transactions() for block in connection.atomic_blocks]
    return [*manual, *(block for block in blocks if not getattr(block, "_from_testcase", False))]


def is_manual(connection: BaseDatabaseWrapper) -> bool:
    """Whether autocommit is off, so that the application commits by itself."""
    if connection.in_atomic_block:
        return not connection.commit_on_exit
    if connection.connection is None:
        return not connection.settings_dict["AUTOCOMMIT"]
    return not connection.autocommit


def close_open_transactions(*, has_returned: bool) -> None:
    """Raises if the handler has returned, because the job must not succeed without its writes."""
    lost = []
    for connection in connections.all(initialized_only=True):
        if not (connection.in_atomic_block or is_driver_in_transaction(connection)):
            continue
        if not _has_only_read(connection):
            lost.append(connection.alias)
        _discard(connection)
        log.warning(
            "%s has left a transaction open on the database %r; it is rolled back", running.get()[0], connection.alias
        )
    if lost and has_returned:
        problem = f"the handler has returned inside a transaction on the database {lost[0]!r}, so its writes are lost"
        raise RuntimeError(f"{problem}; commit before returning, or use `with transaction.atomic()`")


def _status(connection: BaseDatabaseWrapper) -> int | None:
    return getattr(getattr(connection.connection, "info", None), "transaction_status", None)


def is_driver_in_transaction(connection: BaseDatabaseWrapper) -> bool | None:
    """Django does not know about a `BEGIN` in raw SQL. Returns `None` unless the driver is for PostgreSQL or SQLite."""
    if connection.vendor == "sqlite":
        return connection.connection is not None and connection.connection.in_transaction
    return None if (status := _status(connection)) is None else status in (_IN_TRANSACTION, _IN_ERROR)


def _has_only_read(connection: BaseDatabaseWrapper) -> bool:
    """Without autocommit, a mere query after the last commit opens a transaction."""
    if connection.autocommit or connection.in_atomic_block or _status(connection) != _IN_TRANSACTION:
        return False
    with contextlib.suppress(Exception), connection.cursor() as cursor:
        cursor.execute("SELECT txid_current_if_assigned()")
        return cursor.fetchone()[0] is None
    return False


def _discard(connection: BaseDatabaseWrapper) -> None:
    # An error means that the connection is broken, which ends the transaction too.
    with contextlib.suppress(Exception):
        # A database in memory exists only in its connection.
        if getattr(connection, "is_in_memory_db", bool)():
            connection.connection.rollback()
            return
        connection.close()
    if connection.in_atomic_block:
        # Django's object would refuse all queries until the block ends.
        del connections[connection.alias]
