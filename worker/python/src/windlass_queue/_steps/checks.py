"""Refuses steps whose work a rollback could undo."""

import contextlib
import functools
import sys
import weakref
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from contextvars import ContextVar
from typing import Any

from .._checks.blocks import list_open, observe_blocks
from .._checks.sqlalchemy_blocks import is_autocommit
from .._core import UnstartedCalls
from .._errors import Dead

ROLLBACK_RISK = "a rollback would undo the work, but not the record that it is done"

#: The transactions of SQLAlchemy in which the running step has changed rows.
_written: ContextVar[weakref.WeakSet[Any]] = ContextVar("windlass_written")


class Checks:
    """The checks of one call of a handler in production. The development checks override them."""

    def __init__(self) -> None:
        self._calls = UnstartedCalls()

    def around_handler(self) -> AbstractContextManager[object]:
        return self._calls

    @contextlib.contextmanager
    def around_work(self, subject: str) -> Iterator[Callable[[], None]]:
        """Surrounds a step's or turn's function, and yields a check to call before its result is saved."""

        def check() -> None:
            calls.check()
            if are_uncommitted():
                raise Dead(f"{subject} has not committed its writes, and {ROLLBACK_RISK}; commit in its function")

        with self._watching_writes() as are_uncommitted, (calls := UnstartedCalls()):
            yield check

    @contextlib.contextmanager
    def _watching_writes(self) -> Iterator[Callable[[], bool]]:
        if hasattr(sys.modules.get("sqlalchemy"), "Engine"):
            _listen()
        written: weakref.WeakSet[Any] = weakref.WeakSet()
        token = _written.set(written)
        try:
            yield lambda: any(transaction.is_active for transaction in written)
        finally:
            _written.reset(token)

    def before_step(self, name: str) -> None:
        if self._is_in_transaction():
            advice = "open the transaction inside the function of each step, or make it read-only (psycopg, asyncpg)"
            raise RuntimeError(
                f"the step or wait {name!r} is inside a database transaction, and {ROLLBACK_RISK}; {advice}"
            )

    def _is_in_transaction(self) -> bool:
        observe_blocks()
        return bool(list_open())

    def before_save(self, name: str) -> None:
        pass

    def check_awaited(self) -> None:
        self._calls.check()


@functools.cache
def _listen() -> None:
    sys.modules["sqlalchemy.event"].listen(sys.modules["sqlalchemy"].Engine, "after_cursor_execute", _record)


def _record(connection: Any, cursor: Any, _statement: str, _parameters: Any, context: Any, _many: bool) -> None:
    if (written := _written.get(None)) is not None and connection.in_transaction() and not is_autocommit(connection):
        is_write = getattr(context, "isinsert", False) or (cursor.description is None and cursor.rowcount > 0)
        written.update([connection.get_transaction()] if is_write else ())
