"""Keeps one run's copy of the steps, waits and signals that the server has stored for a job."""

from __future__ import annotations

import re
import threading
from collections.abc import Iterable
from typing import Any, Literal, NamedTuple

from ._options import encode_json

#: The member of the value that `try_step` saves in place of a result.
FAILED = "windlass_failed"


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


class StepTable:
    """The entries have the form of the HTTP API. It is safe across threads."""

    def __init__(self, entries: Iterable[dict[str, Any]] = ()) -> None:
        self._lock = threading.Lock()
        #: Each entry with the size of its value.
        self._entries: dict[Key, tuple[dict[str, Any], int]] = {}
        self._bytes = 0
        #: The number of entries without the signals of series, whose backlog must not stop the job that reads them.
        self.count = 0
        for entry in entries:
            self.put(Key("steps" if entry["state"] == "saved" else "waits", entry["name"]), entry)

    def get(self, key: Key) -> dict[str, Any] | None:
        found = self._entries.get(key)
        return None if found is None else found[0]

    def failure(self, name: str) -> Failure | None:
        step = self.get(Key("steps", name))
        if step is None or not isinstance(value := step["value"], dict) or value.keys() != {FAILED}:
            return None
        failure = value[FAILED]
        return Failure(**failure) if isinstance(failure, dict) and failure.keys() == set(Failure._fields) else None

    def has_result(self, name: str) -> bool:
        return Key("steps", name) in self._entries and self.failure(name) is None

    def bytes_after(self, key: Key, size: int, removed: Iterable[Key]) -> int:
        """Returns the size of all values after one has been put and others removed."""
        with self._lock:
            return self._bytes + size - sum(self._entries[it][1] for it in {key, *removed} if it in self._entries)

    def put(self, key: Key, entry: dict[str, Any], size: int | None = None, removed: Iterable[Key] = ()) -> None:
        size = len(encode_json(entry["value"])) if size is None else size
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
