"""Tracks the concurrent steps and waits of a run, to decide which of them goes first."""

import contextlib
import itertools
import threading
import time
from collections import OrderedDict
from collections.abc import Iterator

#: How long no step must have run before a wait that was set aside suspends the job, in seconds.
_QUIET_TIME = 2.0


class Calls:
    """The calls of one kind that are in progress. Each has a number, in the order in which they began."""

    def __init__(self) -> None:
        self._lock, self._numbers = threading.Lock(), itertools.count()
        self._open: OrderedDict[int, None] = OrderedDict()

    def __bool__(self) -> bool:
        return bool(self._open)

    @contextlib.contextmanager
    def one(self) -> Iterator[int]:
        with self._lock:
            self._open[number := self.next_number()] = None
        try:
            yield number
        finally:
            with self._lock:
                del self._open[number]

    def next_number(self) -> int:
        return next(self._numbers)

    def has_before(self, number: int) -> bool:
        with self._lock:
            return next(iter(self._open), number) < number


class Waits:
    """The waits in progress. After the error of a step, `gather` no longer awaits them, but does not cancel them."""

    def __init__(self) -> None:
        self._open: set[str] = set()
        self.aside: set[str] = set()
        self._timed: set[str] = set()
        self._active_at = 0.0

    @contextlib.contextmanager
    def one(self, name: str) -> Iterator[None]:
        self._open.add(name)
        try:
            yield
        finally:
            self._open.discard(name)
            self.aside.discard(name)
            self._timed.discard(name)

    def note_timeout(self, name: str, timeout_ms: int | None) -> None:
        if timeout_ms is not None and name in self._open:
            self._timed.add(name)

    def delayed_by(self, name: str) -> set[str]:
        """Returns the waits whose time does not run while the job is suspended at this one. A backoff has none."""
        return self._timed - self.aside - {name} if name in self._open else set()

    def set_aside(self) -> None:
        """Postpones the open waits after the error of a step, so that the handler can undo its work first."""
        self.note_activity()
        self.aside |= self._open

    def note_activity(self) -> None:
        self._active_at = time.monotonic()

    def may_begin(self, name: str) -> bool:
        return name not in self.aside or (self._open <= self.aside and time.monotonic() > self._active_at + _QUIET_TIME)
