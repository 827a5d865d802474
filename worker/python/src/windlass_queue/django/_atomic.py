"""Ties jobs to Django's open transaction."""

import functools
import weakref
from collections.abc import Callable, Sequence
from concurrent.futures import Future

from asgiref.sync import AsyncToSync, sync_to_async
from django.db import DEFAULT_DB_ALIAS, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.transaction import Atomic, TransactionManagementError
from django.utils.connection import ConnectionProxy

from .._client import Prepared, Receipt, Server, redirected
from .._core import has_event_loop, running
from .._patches.commit_hooks import on_commit
from .._transactions import CallersTransaction, CustomTransaction
from ._commit import DeferredBatch
from ._open_transactions import is_driver_in_transaction, is_manual, open_blocks, open_transactions
from ._settings import Entry, entry_for
from ._unsent import writable_aliases


class _OnCommit(CustomTransaction):
    """Sends jobs when the transactions that are open in this thread have all committed."""

    def defer(self, server: Server, batch: Sequence[Prepared]) -> Sequence[Future[Receipt]]:
        transactions = open_transactions()
        uncommitted = len(transactions)
        # Only one database gets the rows, because two aliases of the same one would wait for each other.
        aliases = [it.alias for it in transactions if it.alias in writable_aliases()]
        alias = DEFAULT_DB_ALIAS if DEFAULT_DB_ALIAS in aliases or not aliases else aliases[0]
        others = [it for it in transactions if it.alias != alias]
        # A worker must never send the job of a test to the project's server.
        deferred = DeferredBatch(server, batch, alias if redirected() is None else None, is_undecided=bool(others))

        def committed() -> None:
            nonlocal uncommitted
            uncommitted -= 1
            if uncommitted == 0:
                deferred.send()

        for connection in transactions:
            on_commit(connection, committed)
        for connection in others if redirected() is None else ():
            _on_rollback_of(connection, deferred.discard)
        return deferred.receipts


# Jobs are sent in one batch only if they have the same `tx` object.
_ON_COMMIT = _OnCommit()


def on_rollback(function: Callable[[], object], *, in_tests: bool) -> None:
    blocks = [block for connection in open_transactions() for block in connection.atomic_blocks]
    # A `TestCase` always rolls back.
    if not blocks or (not in_tests and any(getattr(block, "_from_testcase", False) for block in blocks)):
        return

    # The first rollback counts, even while the transaction of another database is still open.
    once = functools.cache(function)
    for connection in open_transactions():
        _on_rollback_of(connection, once)


def _on_rollback_of(connection: BaseDatabaseWrapper, function: Callable[[], object]) -> None:
    def committed() -> None:
        finalizer.detach()

    # Django has no callback for a rollback, but it then drops those for the commit.
    finalizer = weakref.finalize(committed, function)
    finalizer.atexit = False
    on_commit(connection, committed)


def _has_raw_transaction(connection: BaseDatabaseWrapper) -> bool:
    return not connection.in_atomic_block and bool(is_driver_in_transaction(connection))


@functools.cache
def _outside_transactions(alias: str) -> object:
    """Returns the `tx` for `always_outbox`, which alone may insert in autocommit mode."""
    proxy = ConnectionProxy(connections, alias)
    vars(proxy)["may_autocommit"] = True
    return proxy


def current_transaction(entry: Entry) -> object:
    """Returns the `tx` for a job that is enqueued now, or `None` if the job is to be sent at once."""
    if (outbox := entry.outbox()) is not None:
        connection = connections[outbox]
        # The server of a test fixture does not read the project's outbox, so it receives the jobs on commit, or at
        # once if Django does not report the commit.
        if is_manual(connection) or _has_raw_transaction(connection):
            return connection if redirected() is None else None
        if connection.in_atomic_block and redirected() is None:
            return connection
    for connection in (connections[DEFAULT_DB_ALIAS], *connections.all(initialized_only=True)):
        # Another database that is configured without autocommit counts only while it is in use.
        is_used = connection.alias == DEFAULT_DB_ALIAS or connection.connection is not None
        if is_used and (is_manual(connection) or _has_raw_transaction(connection)):
            raise TransactionManagementError(
                f"autocommit is off for the database {connection.alias!r}, so a job cannot be sent on commit; "
                f"set the option 'outbox' in TASKS to {connection.alias!r}, or use atomic() with autocommit on. "
                "A @jobs.job function can also be sent at once with using(tx=False)"
            )
    if open_transactions():
        return _ON_COMMIT
    uses_outbox = entry.always_outbox() and redirected() is None
    return _outside_transactions(outbox) if uses_outbox and outbox is not None else None


def transaction_for_jobs() -> object:
    """Returns the `tx` for `@jobs.job` functions and messages, which use the outbox of the first backend."""
    # Django has no transactions in async code.
    if has_event_loop() and not open_transactions():
        return None
    return current_transaction(entry_for("default"))


async def transaction_of_caller() -> CallersTransaction | None:
    """Returns the transaction of the thread that runs this coroutine through `async_to_sync`, if it has one.

    With `always_outbox` it otherwise returns a connection, so that the job cannot overtake earlier rows.
    """
    if getattr(AsyncToSync.executors, "current", None) is None and not _always_uses_outbox():
        return None
    try:
        tx = await sync_to_async(_transaction_of_block)()
    except RuntimeError:
        return None  # That thread has stopped waiting, or is the one that runs this event loop.
    return None if tx is None else CallersTransaction(tx, lambda function: sync_to_async(function)())


def refuse_workflow() -> None:
    # The block around a handler that a test fixture runs belongs to the test.
    if _is_in_block() and not (running.get() and redirected()):
        advice = "use transaction.on_commit(flow.start), or enqueue a job that starts it"
        raise TransactionManagementError(f"a workflow cannot start inside atomic(), which may roll back; {advice}")


def _is_in_block() -> bool:
    return any(isinstance(it, Atomic) for it in open_blocks())


def _transaction_of_block() -> object:
    return transaction_for_jobs() if _is_in_block() or _always_uses_outbox() else None


def _always_uses_outbox() -> bool:
    return redirected() is None and entry_for("default").always_outbox()
