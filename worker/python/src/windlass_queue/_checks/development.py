"""Also finds uncommitted writes, for which it wraps the statements of the database drivers."""

import contextlib
import functools
import importlib
from collections.abc import Callable, Iterator

from .._steps import ROLLBACK_RISK, Checks
from . import driver_blocks, sqlalchemy_blocks
from .blocks import list_open, observe_blocks, uses_django
from .writes import current_writes, follow_thread_pools, watching


class DevelopmentChecks(Checks):
    def __init__(self) -> None:
        super().__init__()
        #: The transactions that were open before the handler began, such as one around a test.
        self._outer = _list_open()

    @contextlib.contextmanager
    def around_handler(self) -> Iterator[None]:
        with self._calls, self._watching_writes():
            yield

    @contextlib.contextmanager
    def _watching_writes(self) -> Iterator[Callable[[], bool]]:
        with watching(current_writes.get()) as written, sqlalchemy_blocks.watching_objects() as written.has_unflushed:
            yield written.are_uncommitted

    def _is_in_transaction(self) -> bool:
        return any(it not in self._outer for it in _list_open())

    def before_save(self, name: str) -> None:
        if (written := current_writes.get()) and written.are_uncommitted():
            raise RuntimeError(
                f"save({name!r}) follows writes that are not committed, and {ROLLBACK_RISK}; commit first"
            )


def _list_open() -> list[object]:
    if not uses_django():
        return list_open()
    from .django_blocks import blocks_of_callers

    return [*blocks_of_callers.get(), *list_open()]


@functools.cache
def observe_drivers() -> None:
    """Imports the installed drivers, because a handler may import one and use it at once."""
    for name, observe in {**driver_blocks.OBSERVERS, "sqlalchemy.orm": sqlalchemy_blocks.listen}.items():
        with contextlib.suppress(ImportError):
            observe(importlib.import_module(name))
    observe_blocks(is_forced=True)
    follow_thread_pools()
