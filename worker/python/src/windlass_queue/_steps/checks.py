"""Warns about steps whose work a rollback could undo. It uses only public hooks of Django and SQLAlchemy."""

import contextlib
import functools
import sys
import weakref
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from contextvars import ContextVar
from typing import Any

from .._core import UnstartedCalls, warn_once

ROLLBACK_RISK = "a rollback would undo the work, but not the record that it is done"

#: The transactions of SQLAlchemy in which the running step has changed rows.
_written: ContextVar[weakref.WeakSet[Any]] = ContextVar("windlass_written")


class Checks:
    """The checks of one call of a handler in production. The development checks override them."""

    def __init__(self, kind: str) -> None:
        self.kind, self._calls = kind, UnstartedCalls()

    def around_handler(self) -> AbstractContextManager[object]:
        return self._calls

    @contextlib.contextmanager
    def around_work(self, subject: str) -> Iterator[Callable[[], None]]:
        """Surrounds a step's or turn's function, and yields a check to call before its result is saved."""

        def check() -> None:
            calls.check()
            if any(transaction.is_active for transaction in written):
                warn_once(self.kind, "%s: %s has not committed its writes, and %s", subject, ROLLBACK_RISK)

        if hasattr(sys.modules.get("sqlalchemy"), "Engine"):
            _listen()
        written: weakref.WeakSet[Any] = weakref.WeakSet()
        token = _written.set(written)
        try:
            with (calls := UnstartedCalls()):
                yield check
        finally:
            _written.reset(token)

    def before_step(self, name: str) -> None:
        if uses_django() and any(it.in_atomic_block for it in sys.modules["django.db"].connections.all(True)):
            warn_once(self.kind, "%s: the step or wait %r is inside atomic(), and %s", name, ROLLBACK_RISK)

    def before_save(self, name: str) -> None:
        pass

    def check_awaited(self) -> None:
        self._calls.check()


def uses_django() -> bool:
    """Whether Django is set up in this process.

    This does not look for Windlass in `INSTALLED_APPS`, because a handler may use Django's models without it.
    """
    is_ready = getattr(getattr(sys.modules.get("django.apps"), "apps", None), "ready", False)
    # Versions before 4.1 cannot list the existing connections without creating the others.
    return bool(is_ready and "django.db" in sys.modules and sys.modules["django"].VERSION >= (4, 1))


def is_autocommit(connection: Any) -> bool:
    """Whether the driver's connection is in autocommit mode.

    This asks the driver, because SQLAlchemy has a transaction object in that mode too.
    """
    driver = getattr(connection.connection, "dbapi_connection", None)
    return getattr(driver, "autocommit", None) is True or getattr(driver, "in_transaction", None) is False


@functools.cache
def _listen() -> None:
    sys.modules["sqlalchemy.event"].listen(sys.modules["sqlalchemy"].Engine, "after_cursor_execute", _record)


def _record(connection: Any, cursor: Any, _statement: str, _parameters: Any, context: Any, _many: bool) -> None:
    if (written := _written.get(None)) is not None and connection.in_transaction() and not is_autocommit(connection):
        is_write = getattr(context, "isinsert", False) or (cursor.description is None and cursor.rowcount > 0)
        written.update([connection.get_transaction()] if is_write else ())
