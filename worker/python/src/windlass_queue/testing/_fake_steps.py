"""The steps, waits and signals of one job in the fake. The caller holds the lock of the store."""

import collections
import dataclasses
import itertools
import math
from collections.abc import Iterator, Sequence
from typing import Any

from .._core import place_in_series
from .._errors import WindlassError
from .._steps import Key


@dataclasses.dataclass(eq=False)
class FakeSteps:
    #: The entries have the form of the HTTP API. Signals are in the order of their arrival.
    entries: dict[Key, dict[str, Any]] = dataclasses.field(default_factory=dict)
    #: The name that the job waits for while it is suspended.
    awaited: str | None = None
    #: The idempotency keys of each series.
    _series: dict[str, set[str]] = dataclasses.field(default_factory=lambda: collections.defaultdict(set))
    #: The highest number that each series has used.
    _counts: collections.Counter[str] = dataclasses.field(default_factory=collections.Counter)
    #: The times of steps and waits, but not of signals. Only their order matters, and the fake's clock stands still.
    _times: Iterator[int] = dataclasses.field(default_factory=itertools.count)

    def save(self, name: str, value: Any, forget: Sequence[Key] | None) -> bool:
        """Returns whether the save counts as progress."""
        is_progress = Key("steps", name) not in self.entries or forget is not None
        for key in forget or ():
            if key.space == "waits" and (place := place_in_series(key.name)):
                self._counts[place[0]] = max(self._counts[place[0]], place[1])
            self.entries.pop(key, None)
        self.entries[Key("steps", name)] = {"state": "saved", "value": value, "at": next(self._times)}
        return is_progress

    def reset(self, key: Key) -> None:
        if key not in self.entries:
            raise WindlassError(f"the job has no {key.space[:-1]} named {key.name!r}", "conflict", 409)
        if key.space == "waits":
            if (place := place_in_series(key.name)) and place[1] <= self._counts[place[0]]:
                raise WindlassError("the job would wait for ever at a gap in a series", "conflict", 409)
            taken = self.entries[key].get("taken", key.name)
            signal = key if place_in_series(taken) else Key("waits", taken)
            self.entries = {
                it: wait for it, wait in self.entries.items() if it != signal and wait.get("taken") != signal.name
            }
        self.entries.pop(key, None)

    def wait(self, name: str, timeout_ms: int | None, signals: Sequence[str], now_ms: int) -> dict[str, Any]:
        deadline = math.inf if timeout_ms is None else now_ms + timeout_ms
        is_new = Key("waits", name) not in self.entries
        begun = {"state": "suspended", "value": None, "deadline": deadline, "at": next(self._times)}
        wait = self.entries.setdefault(Key("waits", name), begun)
        if wait["state"] != "suspended":
            return wait
        wait["signals"] = list(signals)
        for key, signal in self.entries.items() if signals else ():
            if signal["state"] == "signalled" and key.name in signals and (is_new or signal["at"] < wait["deadline"]):
                wait.update(state="signalled", value={"signal": key.name, "value": signal["value"]})
                wait.update(taken=key.name, at=next(self._times))
                return wait
        if wait["deadline"] <= now_ms:
            wait.update(state="timed_out", at=next(self._times))
        return wait

    def signal(self, name: str, value: Any, now_ms: int) -> bool:
        """Returns whether the signal is new."""
        key = Key("waits", name)
        wait = self.entries.get(key, {"state": "suspended", "deadline": math.inf})
        if wait["state"] == "signalled":
            return False
        if wait["state"] != "suspended" or wait["deadline"] <= now_ms:
            raise WindlassError(f"the wait {name!r} has timed out", "conflict", 409)
        self.entries.pop(key, None)
        value = {"signal": name, "value": value} if wait.get("signals") else value
        self.entries[key] = {"state": "signalled", "value": value, "at": now_ms}
        return True

    def append(self, series: str, value: Any, key: str, now_ms: int) -> bool:
        """Returns whether the idempotency key is new."""
        if key in (keys := self._series[series]):
            return False
        keys.add(key)
        while True:
            # A single signal may already have the next name.
            self._counts[series] += 1
            if self.signal(f"{series}#{self._counts[series]}", value, now_ms):
                return True

    def is_woken(self) -> bool:
        """Whether the job is suspended, and its wait has a signal or was reset."""
        if self.awaited is None:
            return False
        wait = self.entries.get(Key("waits", self.awaited))
        signals = (
            self.entries.get(Key("waits", name), {}) for name in (self.awaited, *(wait or {}).get("signals", ()))
        )
        return wait is None or any(signal.get("state") == "signalled" for signal in signals) or self._is_behind(wait)

    def _is_behind(self, wait: dict[str, Any]) -> bool:
        """Whether a series has passed the awaited signal, as after the reset of a loop that has deleted it."""
        places = filter(None, map(place_in_series, wait.get("signals", ())))
        return any(number < self._counts[series] for series, number in places)
