"""Chooses the times of new records, so that their order is the order in which the handler got the outcomes."""

import contextlib
import math
import threading
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

from .run import Run
from .table import Key, StepTable

T = TypeVar("T")


class Order:
    def __init__(self, run: Run, table: StepTable) -> None:
        self._run, self._table = run, table
        #: Held during a request about waits, and during a save that deletes waits. If the two overlapped, the
        #: request could register a deleted wait again.
        self.changing_waits = threading.Lock()
        #: The unfinished calls of steps and loops, without those inside a step.
        self._calls: set[Key] = set()
        #: Whether each save needs a time of its own, as it does once two calls have run concurrently.
        self.is_strict = False
        #: The calls that have sent a save and have not queued its outcome yet, oldest first. The value is the
        #: version of the run at which the save was sent.
        self.saving: dict[Key, int] = {}

    @contextlib.contextmanager
    def calling(self, key: Key) -> Iterator[None]:
        """Counts a step or loop as unfinished while the enclosed code runs."""
        with self._run.lock:
            if (scope := self._run.root.current()).step is None:
                self.is_strict |= len(self._calls) > len([*scope.chain()])
                self._calls.add(key)
        try:
            yield
        finally:
            with self._run.lock:
                self._calls.discard(key)
                self.saving.pop(key, None)

    def is_saving_since(self, version: int) -> bool:
        """Whether a save that began at or before this version of the run is still in flight.

        Such a save may get an earlier time than an outcome that is already known, so that outcome must wait.
        """
        return next(iter(self.saving.values()), math.inf) <= version

    def save(self, key: Key, send: Callable[[dict[str, Any]], T]) -> T:
        with self._run.lock:
            if key in self._calls and self._table.is_ordered:
                self.saving.setdefault(key, self._run.version)
        # Sequential steps may share a millisecond. Otherwise fast steps would push the times ahead of the
        # server's clock.
        return self.request(send, self._table.latest + self.is_strict)

    def request(self, send: Callable[[dict[str, Any]], T], not_before_ms: float) -> T:
        """Calls `send` with the members that an ordered run adds to the request's body."""
        return send({"not_before_ms": not_before_ms} if self._table.is_ordered else {})
