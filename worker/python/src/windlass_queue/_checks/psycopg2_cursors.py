"""Observes the statements of psycopg2. Its classes cannot be changed, so new connections get subclasses."""

import functools
from collections.abc import Callable
from typing import Any

from .observed import AfterCall, observed

#: The number of an application's own classes for connections, and for cursors, whose subclasses are kept.
_CLASSES_MAX = 64


def observe_psycopg2(module: Any, notify: Callable[[Any, object], AfterCall], is_exempt: Callable[[], bool]) -> None:
    """Calls `notify` with the cursor before each statement, unless `is_exempt` held when its connection was opened."""

    def notifying(method: Callable[..., Any], statement_of: Callable[..., object]) -> Callable[..., Any]:
        return observed(method, lambda cursor, *args, **kwargs: notify(cursor, statement_of(cursor, *args, **kwargs)))

    @functools.lru_cache(_CLASSES_MAX)
    def cursor_class(base: type) -> type:
        return _subclass(base, {name: notifying(getattr(base, name), it) for name, it in _STATEMENTS.items()})

    @functools.lru_cache(_CLASSES_MAX)
    def connection_class(base: type) -> type:
        # The base's own `cursor` comes first, because it may choose the class of the cursor.
        return own if base is plain else _subclass(base, {}, own)

    def cursor(connection: Any, name: Any = None, cursor_factory: Any = None, *args: Any, **kwargs: Any) -> Any:
        factory = cursor_factory or connection.cursor_factory or module.extensions.cursor
        is_class = _derives(factory, module.extensions.cursor)
        return plain.cursor(connection, name, cursor_class(factory) if is_class else factory, *args, **kwargs)

    def connect(dsn: str, connection_factory: Any = None, **kwargs: Any) -> Any:
        base = connection_factory or plain
        if _derives(base, plain) and not _derives(base, own) and not is_exempt():
            connection_factory = connection_class(base)
        return original(dsn, connection_factory=connection_factory, **kwargs)

    plain, original = module.extensions.connection, module._connect
    own = _subclass(plain, {"cursor": cursor})
    # The public `connect` calls this one, so it also works after `from psycopg2 import connect`.
    module._connect = connect


def _derives(factory: object, base: type) -> bool:
    """A factory may also be a function."""
    return isinstance(factory, type) and issubclass(factory, base)


def _subclass(base: type, members: dict[str, Any], *others: type) -> type:
    return type(base.__name__, (base, *others), {"__module__": base.__module__, **members})


def _query(cursor: Any, query: Any = "", *_: Any, sql: Any = None, **__: Any) -> object:
    query = query if sql is None else sql
    return query.as_string(cursor) if hasattr(query, "as_string") else query


#: For each method of a cursor, a function that takes the same arguments and returns the statement.
_STATEMENTS: dict[str, Callable[..., object]] = {
    "execute": _query,
    "executemany": _query,
    "copy_expert": _query,
    "copy_from": lambda _cursor, file=None, table="", *_, **__: f'COPY "{table}" FROM STDIN',
    "callproc": lambda _cursor, name="", *_, **__: f"SELECT {name}()",
}
