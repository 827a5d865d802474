"""Finds the transactions that a handler has opened with psycopg or asyncpg, and its uncommitted writes with psycopg.

The drivers have no events, so a few of their public methods are wrapped once a handler runs. Neither is imported.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any

from ._running import running
from ._statements import has_lasting, targets_of

#: The `transaction()` blocks that this thread or task has entered and not left.
_blocks: ContextVar[tuple[object, ...]] = ContextVar("windlass_driver_blocks", default=())
#: The objects that the current step has changed in the present transaction of each connection.
_written: ContextVar[dict[Any, set[str]] | None] = ContextVar("windlass_driver_writes", default=None)
#: The connections whose present transaction a handler has begun. That of a test's fixture does not count.
_begun: weakref.WeakSet[Any] = weakref.WeakSet()
#: The objects that had been changed when each block of psycopg began. Its rollback undoes only the others.
_written_before: weakref.WeakKeyDictionary[Any, set[str]] = weakref.WeakKeyDictionary()
#: The status that libpq reports outside a transaction.
_IDLE = 0
#: These packages send their statements through psycopg, and are asked about their transactions directly.
_FRAMEWORKS = ("django.", "sqlalchemy.")
#: How many callers of a statement are searched for a framework. Tracing libraries add a few.
_CALLERS_MAX = 10
_lock = threading.Lock()


def _enter(block: Any, *_: Any, **__: Any) -> None:
    # asyncpg needs a transaction for a cursor, and SQLAlchemy starts one for every query.
    is_harmless = getattr(block, "_readonly", False) or getattr(getattr(block, "connection", None), "read_only", False)
    if not is_harmless and not _is_called_by_framework():
        _blocks.set((*_blocks.get(), block))
    if getattr(block, "_outer_transaction", False):
        _begin(block.connection)
    if hasattr(block, "force_rollback"):
        _written_before[block] = set((_written.get() or {}).get(block.connection, ()))


def _leave(block: Any, error_type: object = None, *_: Any, **__: Any) -> None:
    _blocks.set(tuple(it for it in _blocks.get() if it is not block))
    if block in _written_before and (error_type or block.force_rollback) and (written := _written.get()):
        written[block.connection] = _written_before[block]


def _begin(connection: Any) -> None:
    _begun.add(connection)
    (_written.get() or {}).pop(connection, None)


def _execute(cursor: Any, query: object = "", *_: Any, **__: Any) -> None:
    connection = cursor.connection
    if connection.pgconn.transaction_status == _IDLE:
        _begin(connection)
    written = _written.get()
    if (
        written is not None
        and connection in _begun
        and not _is_called_by_framework()
        and (targets := targets_of(query))
    ):
        written.setdefault(connection, set()).update(targets)


def _is_called_by_framework() -> bool:
    frame = inspect.currentframe()
    for _ in range(_CALLERS_MAX):
        if frame is None or (frame := frame.f_back) is None:
            break
        if frame.f_globals.get("__name__", "").startswith(_FRAMEWORKS):
            return True
    return False


#: The module, class and method to wrap, with the function that is told of its calls. Wrapped ones are removed.
_unwrapped: list[tuple[str, str, str, Callable[..., None]]] = [
    ("psycopg", "Transaction", "__enter__", _enter),
    ("psycopg", "Transaction", "__exit__", _leave),
    ("psycopg", "AsyncTransaction", "__aenter__", _enter),
    ("psycopg", "AsyncTransaction", "__aexit__", _leave),
    ("asyncpg.transaction", "Transaction", "start", _enter),
    *(("asyncpg.transaction", "Transaction", method, _leave) for method in ("__aexit__", "commit", "rollback")),
    *(
        ("psycopg", name, method, _execute)
        for name in ("Cursor", "AsyncCursor")
        for method in ("execute", "executemany", "copy", "stream")
    ),
]


def _wrap(method: Callable[..., Any], notify: Callable[..., None]) -> Callable[..., Any]:
    """Notifies before each call in a handler. A block is reported afterwards, because entering it may fail."""

    @contextlib.contextmanager
    def notifying(args: Any, kwargs: Any) -> Iterator[None]:
        if notify is not _enter:
            notify(*args, **kwargs)
        yield
        if notify is _enter:
            notify(*args, **kwargs)

    @functools.wraps(method)
    def call(*args: Any, **kwargs: Any) -> Any:
        if running.get(None) is None:
            return method(*args, **kwargs)
        with notifying(args, kwargs):
            return method(*args, **kwargs)

    @functools.wraps(method)
    async def acall(*args: Any, **kwargs: Any) -> Any:
        if running.get(None) is None:
            return await method(*args, **kwargs)
        with notifying(args, kwargs):
            return await method(*args, **kwargs)

    return acall if inspect.iscoroutinefunction(method) else call


def open_blocks() -> tuple[object, ...]:
    """Returns the blocks that a handler has entered since the first call, and has not left."""
    if "psycopg" in sys.modules or "asyncpg" in sys.modules:
        with _lock:
            for entry in list(_unwrapped):
                module, name, method, notify = entry
                # Another thread may still be importing the module.
                if (target := getattr(sys.modules.get(module), name, None)) is not None:
                    setattr(target, method, _wrap(getattr(target, method), notify))
                    _unwrapped.remove(entry)
    return _blocks.get()


@contextlib.contextmanager
def watching_writes() -> Iterator[Callable[[], bool]]:
    """Yields a function that says whether the block has written something that is not committed."""
    written: dict[Any, set[str]] = {}
    token = _written.set(written)
    try:
        yield lambda: _is_uncommitted(written)
    finally:
        _written.reset(token)


def has_uncommitted() -> bool:
    """Returns whether the innermost `watching_writes` has seen a write that is not committed."""
    return _is_uncommitted(_written.get() or {})


def _is_uncommitted(written: dict[Any, set[str]]) -> bool:
    return any(has_lasting(targets) and _is_open(it) for it, targets in written.items())


def _is_open(connection: Any) -> bool:
    return not connection.closed and connection.pgconn.transaction_status != _IDLE
