"""The steps, waits and signals of one job in the fake. The caller holds the lock of the store."""

import collections
import dataclasses
import math
import re
import time
from collections.abc import Sequence
from typing import Any

from .._core import place_in_series
from .._errors import WindlassError
from .._steps import FAILED, Key


@dataclasses.dataclass(eq=False)
class FakeSteps:
    #: The entries have the form of the HTTP API.
    entries: dict[Key, dict[str, Any]] = dataclasses.field(default_factory=dict)
    #: The names of the waits at which the job is suspended.
    awaited: Sequence[str] = ()
    #: The wait whose signal has last woken the job.
    woken_by: str = ""
    cancelled_at: float = 0
    #: The signals and series that the job was waiting for when it was cancelled.
    interrupted: set[str] = dataclasses.field(default_factory=set)
    #: Whether a request has had `not_before_ms`. Its value is not needed, because each new time is the highest.
    is_ordered: bool = False
    #: The names and idempotency keys of the signals so far. The name of a series ends with `#`.
    receipts: set[tuple[str, str]] = dataclasses.field(default_factory=set)
    #: The receipts of the second signals that were refused.
    refused: set[tuple[str, str]] = dataclasses.field(default_factory=set, init=False)
    #: The highest number that each series has used.
    _counts: collections.Counter[str] = dataclasses.field(default_factory=collections.Counter)
    _last_time: float = 0

    def _time(self, now_ms: int) -> float:
        """The fake's clock stands still, but the times of entries must show their order."""
        self._last_time = math.nextafter(max(self._last_time, now_ms), math.inf)
        return self._last_time

    def cancel(self, now_ms: int) -> None:
        self.cancelled_at, self.interrupted = self._time(now_ms), self.signals_of(self.open_waits())
        self.awaited = ()

    def open_waits(self) -> list[str]:
        return [key.name for key, entry in self.entries.items() if entry["state"] == "suspended"]

    def failure_before(self, wait: str) -> dict[str, Any]:
        """Returns the failure of the step whose backoff this wait is, and an empty one for any other wait."""
        value = self.entries.get(Key("steps", self.get(wait).get("step", "")), {}).get("value")
        return value.get(FAILED, {}) if isinstance(value, dict) else {}

    def signals_of(self, waits: Sequence[str]) -> set[str]:
        """Returns the names of the signals that end these waits. The name of a series ends with `#`."""
        return {re.sub(r"#\d+$", "#", it) for wait in waits for it in (wait, *self.get(wait).get("signals", ()))}

    def get(self, wait: str) -> dict[str, Any]:
        return self.entries.get(Key("waits", wait), {"state": None})

    def _is_closed(self, signal: str) -> bool:
        return Key("steps", f"windlass:close:{signal.rpartition('#')[0]}") in self.entries

    def save(self, name: str, value: Any, members: dict[str, Any], now_ms: int) -> bool:
        """Returns whether the save counts as progress."""
        is_progress = Key("steps", name) not in self.entries or "forget" in members
        for key in (Key(space, it) for space, names in members.get("forget", {}).items() for it in names):
            if key.space == "waits" and (place := place_in_series(key.name)):
                self._counts[place[0]] = max(self._counts[place[0]], place[1])
            self.entries.pop(key, None)
        for wait in members.get("abandon", ()):
            if self.get(wait)["state"] != "signalled" or self.get(wait).get("turn"):
                self.entries.pop(Key("waits", wait), None)
        self.entries[Key("steps", name)] = {"state": "saved", "value": value, "at": self._time(now_ms)}
        return is_progress and "keep_attempts" not in members

    def reset(self, key: Key) -> None:
        if key not in self.entries:
            raise conflict(f"the job has no {key.space[:-1]} named {key.name!r}")
        if key.space == "waits":
            if (place := place_in_series(key.name)) and place[1] <= self._counts[place[0]]:
                raise conflict("the job would wait for ever at a gap in a series")
            taken = self.entries[key].get("taken", key.name)
            signal = key if place_in_series(taken) else Key("waits", taken)
            self.entries = {
                it: wait for it, wait in self.entries.items() if it != signal and wait.get("taken") != signal.name
            }
        self.entries.pop(key, None)

    def wait(self, body: dict[str, Any], now_ms: int) -> dict[str, Any]:
        key, signals = Key("waits", body["name"]), body.get("signals", ())
        deadline = min(body.get("until_ms", math.inf) - time.time() * 1000, now_ms + body.get("timeout_ms", math.inf))
        begun = {"state": "suspended", "value": None, "deadline": deadline, "at": self._time(now_ms)}
        if (wait := self.entries.setdefault(key, begun))["state"] == "suspended":
            wait.update(signals=signals, type=body.get("type", "signal"), step=body.get("step", ""))
            arrived = [(self.get(it)["at"], it) for it in signals if self.get(it)["state"] == "signalled"]
            at, first = min(arrived, default=(math.inf, ""))
            if first and (wait is begun or at < wait["deadline"]):
                value = {"signal": first, "value": self.get(first)["value"]}
                wait.update(state="signalled", value=value, taken=first, at=max(at, wait["at"]), deadline=at)
            elif wait["deadline"] <= now_ms or (signals and all(map(self._is_closed, signals))):
                wait.update(state="timed_out", at=max(min(wait["deadline"], now_ms), wait.get("open_at", wait["at"])))
            elif self.is_ordered:
                wait["open_at"] = self._time(now_ms)
        return wait | {"name": key.name}

    def signal(self, name: str, value: Any, now_ms: int, turn: str | None = None) -> bool:
        """Returns whether the signal is new."""
        for place in () if turn is None else re.split(r"(?<=\d)@", turn):
            loop, _, number = place.rpartition(":")
            record = self.entries.get(Key("steps", loop), {}).get("value")
            if not isinstance(record, dict) or record.get("done") or str(record.get("turn")) != number:
                raise conflict("the signal is for another turn of its loop")
        if (wait := self.get(name))["state"] == "signalled":
            return False
        if wait["state"] == "timed_out" or wait.get("deadline", math.inf) <= now_ms:
            raise conflict(f"the wait {name!r} has timed out", "timed_out")
        value = {"signal": name, "value": value} if wait.get("signals") else value
        self.entries[Key("waits", name)] = {
            "state": "signalled",
            "value": value,
            "at": self._time(now_ms),
            "turn": turn,
        }
        return True

    def append(self, series: str, value: Any, now_ms: int) -> None:
        if self._is_closed(f"{series}#"):
            raise conflict("the job has closed this series", "ended")
        while True:
            # A single signal may already have the next name.
            self._counts[series] += 1
            if self.signal(f"{series}#{self._counts[series]}", value, now_ms):
                return

    def wakes(self, name: str) -> bool:
        """Whether a wait has a signal or was reset, or its series has passed it, as after the reset of a loop."""
        signals = (wait := self.get(name)).get("signals", ())
        return (
            wait["state"] != "suspended"
            or any(self.get(it)["state"] == "signalled" for it in signals)
            or any(number < self._counts[series] for series, number in filter(None, map(place_in_series, signals)))
        )


def conflict(detail: str, reason: str = "conflict") -> WindlassError:
    error = WindlassError(detail, "conflict", 409)
    error.reason = reason
    return error
