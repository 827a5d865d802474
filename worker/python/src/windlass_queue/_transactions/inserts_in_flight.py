"""Delays the error of an async call until the other calls on its transaction have inserted their rows.

`asyncio.gather` raises the first error while the other calls go on. Their statements would then follow the
application's rollback, and commit on their own or with the connection's next transaction.
"""

import asyncio
import contextlib
from collections.abc import Iterable, Iterator

from .outbox import async_connection

#: A future for each insertion in flight, by the id of its connection or session.
_in_flight: dict[int, set[asyncio.Future[None]]] = {}


@contextlib.contextmanager
def inserting(tx: object) -> Iterator[None]:
    if (connection := async_connection(tx)) is None:
        yield
        return
    ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    (others := _in_flight.setdefault(id(connection), set())).add(ended)
    try:
        yield
    finally:
        others.remove(ended)
        if not others:
            del _in_flight[id(connection)]
        ended.set_result(None)


async def wait_for_inserts(transactions: Iterable[object]) -> None:
    """Returns once no insertion is in flight on these values of `tx`."""
    distinct = {id(tx): tx for tx in transactions}.values()
    if not (connections := [it for tx in distinct if (it := async_connection(tx)) is not None]):
        return
    await asyncio.sleep(0)  # The later calls of the same `gather` have not started yet.
    while pending := [ended for it in connections for ended in _in_flight.get(id(it), ())]:
        await asyncio.wait(pending)
