"""Records what a handler, step or turn has written in database transactions. The observers of drivers report here."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from typing import Any

from .._core import running
from .statements import Statement, has_lasting

#: Says whether the transaction that is its argument has not ended.
IsOpen = Callable[[Any], bool]


current_writes: ContextVar[Writes | None] = ContextVar("windlass_writes", default=None)


def is_in_handler() -> bool:
    return bool(running.get()) or current_writes.get() is not None


class Changes:
    """The writes of one step in one transaction."""

    def __init__(self, is_open: IsOpen) -> None:
        self.is_open = is_open
        self.targets: set[str] = set()
        self._savepoints: dict[object, set[str]] = {}

    def savepoint(self, verb: str, name: object) -> None:
        """`verb` is the first word of the statement. A savepoint from before the step undoes all of its writes."""
        if verb == "savepoint":
            self._savepoints[name] = set(self.targets)
        elif verb == "rollback":
            self.targets = set(self._savepoints.get(name, ()))
        else:
            self._savepoints.pop(name, None)


class Writes:
    """The writes of one call of a handler, a step's function or a turn."""

    def __init__(self, outer: Writes | None) -> None:
        #: The names of the temporary objects that the job has created.
        self._temporary: set[str] = set() if outer is None else outer._temporary
        self._changes: dict[object, Changes] = {}
        #: Says whether objects of an ORM have changes that are not yet sent.
        self.has_unflushed: Callable[[], bool] = bool

    def changes(self, transaction: object, is_open: IsOpen) -> Changes:
        if transaction not in self._changes:
            # A step may run millions of transactions.
            for other, changes in list(self._changes.items()):
                if not changes.is_open(other):
                    self._changes.pop(other, None)
        return self._changes.setdefault(transaction, Changes(is_open))

    def record(
        self, transaction: object, is_open: IsOpen, query: object, *, has_no_rows: bool, with_definitions: bool = True
    ) -> None:
        changes = self.changes(transaction, is_open)
        statement = Statement(query)
        if has_no_rows and statement.counts_its_rows():
            return
        changes.targets |= statement.targets(self._temporary, with_definitions=with_definitions)
        if savepoint := statement.savepoint():
            changes.savepoint(*savepoint)
        elif statement.ends_transaction():
            self._changes.pop(transaction, None)

    def add(self, other: Writes) -> None:
        for transaction, theirs in list(other._changes.items()):
            changes = self.changes(transaction, theirs.is_open)
            changes.targets |= theirs.targets

    def are_uncommitted(self) -> bool:
        left_open = [changes for it, changes in list(self._changes.items()) if changes.is_open(it)]
        return any(has_lasting(it.targets, self._temporary) for it in left_open) or self.has_unflushed()


@contextlib.contextmanager
def watching(outer: Writes | None) -> Iterator[Writes]:
    token = current_writes.set(writes := Writes(outer))
    try:
        yield writes
    finally:
        current_writes.reset(token)


def follow_thread_pools() -> None:
    """Counts the writes of a call in a thread pool, which has no context, for the step that has submitted it."""
    submit: Callable[..., Any] = ThreadPoolExecutor.submit

    @functools.wraps(submit)
    def submit_watched(pool: ThreadPoolExecutor, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        # A pool of interpreters is a subclass, and cannot take a local function.
        if (outer := current_writes.get()) is None or type(pool) is not ThreadPoolExecutor:
            return submit(pool, function, *args, **kwargs)

        def run() -> Any:
            with watching(outer) as writes:
                result = function(*args, **kwargs)
            # A call that is still running may be about to commit, so only a finished one counts.
            outer.add(writes)
            return result

        return submit(pool, run)

    ThreadPoolExecutor.submit = submit_watched  # type: ignore[method-assign, assignment]
