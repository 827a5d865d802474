"""Waits until the server has taken the committed rows of an outbox.

The counts of `GET /outboxes` may be a second old, so the table is read with the application's own driver.
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import importlib.util
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

#: Returns a refused row if there is one, or else a waiting row.
_QUERY = "SELECT refused FROM windlass_outbox ORDER BY refused NULLS LAST LIMIT 1"
_POLL_INTERVAL = 0.02


def wait_until_empty(url: str, timeout: float) -> None:
    """Raises `RuntimeError` if the server has refused a row, or `TimeoutError` after `timeout` seconds."""
    deadline = time.monotonic() + timeout
    while (row := _first_row(url)) is not None:
        if row[0] is not None:
            raise RuntimeError(f"the server refused a row of the outbox: {row[0]}")
        if time.monotonic() > deadline:
            raise TimeoutError(f"the outbox still has rows after {timeout:g} s; see the server's standard error")
        time.sleep(_POLL_INTERVAL)


def _first_row(url: str) -> Any:
    name = next(filter(importlib.util.find_spec, ("psycopg", "psycopg2", "asyncpg")), None)
    if name is None:
        raise ImportError("windlass_server needs psycopg, psycopg2 or asyncpg to wait for an outbox")
    driver = importlib.import_module(name)
    if name == "asyncpg":
        # The calling thread may already run an event loop.
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(asyncio.run, _first_row_with_asyncpg(driver, url)).result()
    with contextlib.closing(driver.connect(url)) as connection, connection.cursor() as cursor:
        cursor.execute(_QUERY)
        return cursor.fetchone()


async def _first_row_with_asyncpg(asyncpg: Any, url: str) -> Any:
    connection = await asyncpg.connect(url)
    try:
        return await connection.fetchrow(_QUERY)
    finally:
        await connection.close()
