"""Keeps one run's copy of the steps, waits and signals that the server has stored for a job."""

import re
import threading
from collections.abc import Iterable
from typing import Any, Literal, NamedTuple

from .._core import UnreadSignals, encode_json, positions_in

#: The member of the value that `try_step` saves in place of a result.
FAILED = "windlass_failed"
_LOOP_MEMBERS = {"turn", "state", "done", "series"}


class Key(NamedTuple):
    """Steps have their own names. Waits and signals share theirs."""

    space: Literal["steps", "waits"]
    name: str


class Failure(NamedTuple):
    """The last failure of a `try_step`."""

    failures: int
    error: str
    #: The name of the wait before the next try, or `None` after the last try.
    wait: str | None
    #: When the next try is due, in milliseconds since 1970 by the worker's clock.
    due: int | None = None


class StepTable:
    """The entries have the form of the HTTP API, but only the loaded ones have `at`. It is safe across threads."""

    def __init__(self, entries: Iterable[dict[str, Any]] = ()) -> None:
        self._lock = threading.Lock()
        #: Each entry with the size that counts towards the job's limit.
        self._entries: dict[Key, tuple[dict[str, Any], int]] = {}
        self._bytes = 0
        #: Like `_bytes`, it omits the signals of series, whose backlog must not stop the job that reads them.
        self.count = 0
        for entry in entries:
            self.put(Key("steps" if entry["state"] == "saved" else "waits", entry["name"]), entry)
        self.unread = UnreadSignals((key, entry) for key, (entry, _) in self._entries.items())

    def get(self, key: Key) -> dict[str, Any] | None:
        found = self._entries.get(key)
        return None if found is None else found[0]

    def is_older(self, key: Key, time: float) -> bool:
        """Whether an earlier run has stored the entry before this time of the server."""
        at = (self.get(key) or {}).get("at")
        return at is not None and at < time

    def failure(self, name: str) -> Failure | None:
        step = self.get(Key("steps", name))
        if step is None or not isinstance(value := step["value"], dict) or value.keys() != {FAILED}:
            return None
        failure = value[FAILED]
        is_record = isinstance(failure, dict) and failure.keys() | {"due"} == set(Failure._fields)
        return Failure(**failure) if is_record else None

    def has_steps(self) -> bool:
        with self._lock:
            return any(key.space == "steps" for key in self._entries)

    def is_loop(self, name: str) -> bool:
        value = (self.get(Key("steps", name)) or {}).get("value")
        return isinstance(value, dict) and value.keys() == _LOOP_MEMBERS and isinstance(value["series"], dict)

    def series_positions(self) -> dict[str, tuple[int, int]]:
        """Returns the calls of `receive` and the last signal that they have returned, as loops and waits show them."""
        with self._lock:
            values = [(key, entry["value"]) for key, (entry, _) in self._entries.items()]
        positions: dict[str, tuple[int, int]] = {}
        for key, value in values:
            for series, calls, received in positions_in(key.space, key.name, value):
                known = positions.get(series, (0, 0))
                positions[series] = max(known[0], calls), max(known[1], received)
        return positions

    def has_result(self, name: str) -> bool:
        return Key("steps", name) in self._entries and self.failure(name) is None

    def bytes_after(self, key: Key, size: int, removed: Iterable[Key]) -> int:
        """Returns the size of all values after one has been put and others removed."""
        with self._lock:
            return self._bytes + size - sum(self._entries[it][1] for it in {key, *removed} if it in self._entries)

    def put(self, key: Key, entry: dict[str, Any], size: int | None = None, removed: Iterable[Key] = ()) -> None:
        if not _is_counted(key):
            size = 0
        elif size is None:
            size = len(encode_json(entry["value"]))
        with self._lock:
            self._remove(removed)
            # Another thread may be reading the entry, so it is replaced and never absent.
            old = self._entries.get(key)
            self._entries[key] = entry, size
            self._bytes += size - (0 if old is None else old[1])
            self.count += old is None and _is_counted(key)

    def _remove(self, keys: Iterable[Key]) -> None:
        for key in keys:
            if (old := self._entries.pop(key, None)) is not None:
                self._bytes -= old[1]
                self.count -= _is_counted(key)


def _is_counted(key: Key) -> bool:
    return key.space == "steps" or re.search(r"#[0-9]+$", key.name) is None
