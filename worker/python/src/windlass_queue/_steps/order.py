"""Makes the times of a job's records show the order in which the handler has got their outcomes."""

import contextlib
import math
import threading
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

from .._classification import unknown_member
from .._errors import WindlassError
from .run import Run
from .table import Key, StepTable

T = TypeVar("T")


class Order:
    def __init__(self, run: Run, table: StepTable) -> None:
        self._run, self._table = run, table
        #: Held during a request about waits, and during a save that deletes waits, which that request would restore.
        self.changing_waits = threading.Lock()
        #: The unfinished steps and loops outside steps, and whether two of them have ever run side by side.
        self._calls: set[Key] = set()
        self._has_branches = False
        #: The version of the run at which each of them has sent a save whose outcome is not queued yet, ascending.
        self.saving: dict[Key, int] = {}

    @contextlib.contextmanager
    def calling(self, key: Key) -> Iterator[None]:
        """Encloses the call of a step or loop."""
        with self._run.lock:
            if (scope := self._run.root.current()).step is None:
                self._has_branches |= len(self._calls) > len([*scope.chain()])
                self._calls.add(key)
        try:
            yield
        finally:
            with self._run.lock:
                self._calls.discard(key)
                self.saving.pop(key, None)

    def is_saving_since(self, version: int) -> bool:
        """Whether a save from before this version is in flight. It may get an earlier time than a known outcome."""
        return next(iter(self.saving.values()), math.inf) <= version

    def save(self, key: Key, send: Callable[[dict[str, Any]], T]) -> T:
        with self._run.lock:
            if key in self._calls and self._table.is_ordered:
                self.saving.setdefault(key, self._run.version)
        # Sequential steps may share a time, or fast ones would push the times ahead of the clock.
        return self.request(send, self._table.latest + self._has_branches)

    def request(self, send: Callable[[dict[str, Any]], T], not_before_ms: float) -> T:
        """Passes further members of the body to `send`. If the server is too old, the run continues without an order."""
        if self._table.is_ordered:
            try:
                return send({"not_before_ms": not_before_ms})
            except WindlassError as error:
                if error.reason != "unknown_route" and unknown_member(str(error)) not in ("not_before_ms", "suspend"):
                    raise
            with self._run:
                self._table.is_ordered = False
                self.saving.clear()
        return send({})
