"""Refuses steps inside transactions, and uncommitted writes."""

import contextlib
import functools
import importlib
from collections.abc import Callable, Iterator

from .._core import UnstartedCalls
from .._errors import Dead
from .._steps import ROLLBACK_RISK, Checks, uses_django
from . import driver_blocks, sqlalchemy_blocks
from .writes import Writes, current_writes, follow_thread_pools, watching


class DevelopmentChecks(Checks):
    def __init__(self, kind: str) -> None:
        super().__init__(kind)
        #: The transactions that were open before the handler began, such as one around a test.
        self._outer = _list_open()

    @contextlib.contextmanager
    def around_handler(self) -> Iterator[None]:
        with self._calls, _watching_writes():
            yield

    @contextlib.contextmanager
    def around_work(self, subject: str) -> Iterator[Callable[[], None]]:
        def check() -> None:
            calls.check()
            if written.are_uncommitted():
                raise Dead(f"{subject} has not committed its writes, and {ROLLBACK_RISK}; commit in its function")

        with (calls := UnstartedCalls()), _watching_writes() as written:
            yield check

    def before_step(self, name: str) -> None:
        if any(it not in self._outer for it in _list_open()):
            advice = "open the transaction inside the function of each step, or make it read-only (psycopg, asyncpg)"
            raise RuntimeError(
                f"the step or wait {name!r} is inside a database transaction, and {ROLLBACK_RISK}; {advice}"
            )

    def before_save(self, name: str) -> None:
        if (written := current_writes.get()) and written.are_uncommitted():
            raise RuntimeError(
                f"save({name!r}) follows writes that are not committed, and {ROLLBACK_RISK}; commit first"
            )


@contextlib.contextmanager
def _watching_writes() -> Iterator[Writes]:
    with watching(current_writes.get()) as written, sqlalchemy_blocks.watching_objects() as written.has_unflushed:
        yield written


def _list_open() -> list[object]:
    """Returns an object for each transaction that the application has explicitly opened in this thread or task."""
    blocks = [*sqlalchemy_blocks.open_blocks(), *driver_blocks.open_blocks.get()]
    if not uses_django():
        return blocks
    from . import django_blocks

    return [*django_blocks.list_open(), *blocks]


@functools.cache
def observe_drivers() -> None:
    """Imports the installed drivers, because a handler may import one and use it at once."""
    for name, observe in {**driver_blocks.OBSERVERS, "sqlalchemy.orm": sqlalchemy_blocks.listen}.items():
        with contextlib.suppress(ImportError):
            observe(importlib.import_module(name))
    follow_thread_pools()
