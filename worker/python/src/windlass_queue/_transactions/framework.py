"""Lets a framework tie jobs to its own transactions. The Django application replaces `current`."""

import threading
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any, NamedTuple

from .._core import log


class CustomTransaction:
    """A value of `tx` that is not a database connection. This base class never sends its jobs."""

    def defer(self, server: Any, batch: Any) -> Sequence[Future[Any]]:
        """Sends the batch after the commit, and returns a future for the receipt of each job."""
        return [Future() for _ in batch]


class CallersTransaction(NamedTuple):
    """The open transaction of the thread that waits for a coroutine, as with asgiref's `async_to_sync`."""

    tx: object
    #: Calls a function in that thread, which alone may use the transaction.
    run: Callable[[Callable[[], None]], Awaitable[None]]


class Framework:
    """This base class has no transactions."""

    def transaction(self) -> object:
        """Returns the `tx` for a job that was given none."""

    async def callers_transaction(self) -> CallersTransaction | None:
        """Like `transaction`, for a coroutine."""

    def refuse_workflow(self) -> None:
        """Raises inside a transaction, whose rollback could not undo the start of a workflow."""

    def wait_for_outbox(self, queue: str) -> bool | None:
        """Waits until the server has taken the queue's committed rows that have unique keys. True if one is left."""

    async def await_outbox(self, queue: str) -> bool | None:
        """Like `wait_for_outbox`."""

    def has_row(self, id: str) -> bool:
        """Whether the job is a committed row that the server has neither taken nor refused."""
        return False

    def resend(self, finished: threading.Event, servers: Any) -> None:
        """Starts to send the committed jobs that other processes have not sent, until the worker has finished."""

    def on_rollback(self, function: Callable[[], object], *, in_tests: bool) -> None:
        """Calls the function if the open transaction or savepoint is rolled back. `in_tests` includes that of a test."""


current = Framework()


def note_change(description: str) -> None:
    """Call it after a request that has taken effect at once, although the caller may be in a transaction."""
    text = "a transaction was rolled back, but %s stays in effect; make that call through transaction.on_commit"
    current.on_rollback(partial(log.warning, text, description), in_tests=False)


def resolve(tx: object) -> object:
    """Returns the transaction that the option `tx` selects, or `None` if the job is to be sent at once."""
    if tx is None:
        return current.transaction()
    return None if tx is False else tx
