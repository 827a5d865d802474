"""Reads the table of an outbox, so that a test can wait until the server has taken the committed rows.

The counts of `GET /outboxes` may be a second old, so the table is read with the application's own driver.
"""

import asyncio
import contextlib
import importlib
import importlib.util
import threading
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

#: Returns a refused row if there is one, or else the oldest waiting row.
_QUERY = "SELECT seq, refused FROM windlass_outbox ORDER BY refused NULLS LAST, seq LIMIT 1"


class OutboxTable:
    """Opens one connection at the first read, and keeps it until `close`."""

    def __init__(self, url: str) -> None:
        self._url, self._lock, self._open = url, threading.Lock(), contextlib.ExitStack()
        self._query: Callable[[], Any] | None = None

    def oldest_row(self) -> int | None:
        """Returns its `seq`, or `None` if the table is empty. Raises `RuntimeError` if the server has refused a row."""
        with self._lock:
            row = self._read()
        if row is not None and row[1] is not None:
            raise RuntimeError(f"the server refused a row of the outbox: {row[1]}")
        return None if row is None else int(row[0])

    def _read(self) -> Any:
        if self._query is not None:
            # The test may have ended the database's connections. A lasting error is raised by the new connection.
            with contextlib.suppress(Exception):
                return self._query()
            self.close()
        self._query = self._open.enter_context(_connection(self._url))
        return self._query()

    def close(self) -> None:
        self._query = None
        self._open.close()


def _connection(url: str) -> contextlib.AbstractContextManager[Callable[[], Any]]:
    """The context has a function that runs the query."""
    name = next(filter(importlib.util.find_spec, ("psycopg", "psycopg2", "asyncpg")), None)
    if name is None:
        raise ImportError("windlass_server needs psycopg, psycopg2 or asyncpg to wait for an outbox")
    return (_with_asyncpg if name == "asyncpg" else _with_psycopg)(importlib.import_module(name), url)


@contextlib.contextmanager
def _with_psycopg(psycopg: Any, url: str) -> Iterator[Callable[[], Any]]:
    def query() -> Any:
        with connection.cursor() as cursor:
            cursor.execute(_QUERY)
            return cursor.fetchone()

    with contextlib.closing(psycopg.connect(url)) as connection:
        # An open transaction would block a test that truncates or drops the table.
        connection.autocommit = True
        yield query


@contextlib.contextmanager
def _with_asyncpg(asyncpg: Any, url: str) -> Iterator[Callable[[], Any]]:
    def run(coroutine: Coroutine[Any, Any, Any]) -> Any:
        # The calling thread may already run an event loop.
        return thread.submit(loop.run_until_complete, coroutine).result()

    with contextlib.closing(asyncio.new_event_loop()) as loop, ThreadPoolExecutor(1) as thread:
        connection = run(asyncpg.connect(url))
        try:
            yield lambda: run(connection.fetchrow(_QUERY))
        finally:
            with contextlib.suppress(Exception):  # The connection is already broken.
                run(connection.close())
