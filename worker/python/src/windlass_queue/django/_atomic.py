"""Ties jobs to the transaction of the enclosing `atomic()`."""

from __future__ import annotations

from collections.abc import Callable

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from .._backend import redirected
from .._transaction import CustomTransaction
from ._settings import entries


def _open_transactions() -> list[BaseDatabaseWrapper]:
    return [connection for connection in connections.all(initialized_only=True) if connection.in_atomic_block]


class _OnCommit(CustomTransaction):
    """Sends jobs when the transactions that are open in this thread have all committed."""

    def defer(self, send: Callable[[], object]) -> None:
        transactions = _open_transactions()
        uncommitted = len(transactions)

        def committed() -> None:
            nonlocal uncommitted
            uncommitted -= 1
            if uncommitted == 0:
                send()

        for connection in transactions:
            connection.on_commit(committed)


# Jobs are sent in one batch only if they have the same `tx` object.
_ON_COMMIT = _OnCommit()


def current_transaction(outbox: str | None) -> object:
    """Returns the `tx` for a job that is enqueued now, or `None` outside `atomic()`."""
    transactions = _open_transactions()
    # The server of a test fixture does not read the project's outbox, so it receives the jobs on commit.
    if redirected() is None:
        for connection in transactions:
            if connection.alias == outbox:
                return connection
    return _ON_COMMIT if transactions else None


def transaction_for_jobs() -> object:
    """Returns the `tx` for `@jobs.job` functions and messages, which use the outbox of the first backend."""
    if not _open_transactions():
        return None
    return current_transaction(next((entry.outbox() for entry in entries()), None))
