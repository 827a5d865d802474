"""The steps, waits and signals of one job in the fake. The caller holds the lock of the store."""

from __future__ import annotations

import collections
import dataclasses
import math
from collections.abc import Iterable, Sequence
from typing import Any

from .._errors import WindlassError
from .._step_table import Key


@dataclasses.dataclass(eq=False)
class FakeSteps:
    #: The entries have the form of the HTTP API. Signals are in the order of their arrival.
    entries: dict[Key, dict[str, Any]] = dataclasses.field(default_factory=dict)
    #: The name that the job waits for while it is suspended.
    awaited: str | None = None
    #: The idempotency keys of each series, one for each of its signals.
    _series: dict[str, set[str]] = dataclasses.field(default_factory=lambda: collections.defaultdict(set))

    def save(self, name: str, value: Any, forget: Iterable[Key]) -> bool:
        """Returns whether the name is new."""
        is_new = Key("steps", name) not in self.entries
        for key in forget:
            self.entries.pop(key, None)
        self.entries[Key("steps", name)] = {"state": "saved", "value": value}
        return is_new

    def wait(self, name: str, timeout_ms: int | None, signals: Sequence[str], now_ms: int) -> dict[str, Any]:
        deadline = math.inf if timeout_ms is None else now_ms + timeout_ms
        is_new = Key("waits", name) not in self.entries
        wait = self.entries.setdefault(Key("waits", name), {"state": "suspended", "value": None, "deadline": deadline})
        if wait["state"] != "suspended":
            return wait
        wait["signals"] = list(signals)
        for key, signal in self.entries.items() if signals else ():
            if signal["state"] == "signalled" and key.name in signals and (is_new or signal["at"] < wait["deadline"]):
                wait.update(state="signalled", value={"signal": key.name, "value": signal["value"]}, at=now_ms)
                return wait
        if wait["deadline"] <= now_ms:
            wait["state"] = "timed_out"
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
        return self.signal(f"{series}#{len(keys)}", value, now_ms)

    def is_woken(self) -> bool:
        """Whether the job is suspended, and its wait has a signal or was reset."""
        if self.awaited is None:
            return False
        wait = self.entries.get(Key("waits", self.awaited))
        signals = (
            self.entries.get(Key("waits", name), {}) for name in (self.awaited, *(wait or {}).get("signals", ()))
        )
        return wait is None or any(signal.get("state") == "signalled" for signal in signals)
