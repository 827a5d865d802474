"""Finds the positions of a job's series in its stored steps, waits and signals."""

import bisect
import collections
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any

#: The space and name of each entry, with the entry in the form of the HTTP API.
Entries = Iterable[tuple[tuple[str, str], dict[str, Any]]]


def place_in_series(signal: str) -> tuple[str, int] | None:
    """Splits the name `NAME#m`."""
    place = re.fullmatch(r"(.*)#([0-9]+)", signal)
    return (place[1], int(place[2])) if place else None


def number_in(series: str, signal: object) -> int:
    """Returns the number of a signal, or 0 if it is not part of this series."""
    place = place_in_series(str(signal))
    return place[1] if place and place[0] == series else 0


def positions_in(space: str, name: str, value: Any) -> Iterator[tuple[str, int, int]]:
    """Yields the series, the number of calls and the last signal that a wait or the record of a loop shows."""
    value = value if isinstance(value, dict) else {}
    if space == "waits":
        if wait := re.fullmatch(r"(.+)@([0-9]+)", name):
            yield wait[1], int(wait[2]), number_in(wait[1], value.get("signal"))
    elif value.keys() >= {"turn", "state", "done"} and isinstance(value.get("series"), dict):
        for series, position in value["series"].items():
            match position:
                case [int(calls), int(received)]:
                    yield series, calls, received


def gap_test(entries: Iterable[dict[str, Any]]) -> Callable[[dict[str, Any]], bool] | None:
    """Returns a test for the signals that are missing between those of a listing, or `None` if it has no gap."""
    numbers: dict[str, set[int]] = collections.defaultdict(set)
    for series, number in filter(None, map(_signal_place, entries)):
        numbers[series].add(number)
    ends = {series: max(found) for series, found in numbers.items() if max(found) - min(found) >= len(found)}

    def is_in_gap(entry: dict[str, Any]) -> bool:
        series, number = _signal_place(entry) or ("", 0)
        return number < ends.get(series, 0) and number not in numbers[series]

    return is_in_gap if ends else None


def _signal_place(entry: dict[str, Any]) -> tuple[str, int] | None:
    return place_in_series(entry["name"]) if entry["state"] == "signalled" else None


class UnreadSignals:
    """The signals that no call of `receive` had returned when the run began.

    A replay cannot count them, because a loop that has deleted signals may since have been renamed, moved or reset.
    """

    def __init__(self, entries: Entries) -> None:
        stored: set[tuple[str, int]] = set()
        taken: set[tuple[str, int]] = set()
        self._highest: collections.Counter[str] = collections.Counter()
        for (space, name), entry in entries:
            if place := _signal_place(entry):
                stored.add(place)
                self._highest[place[0]] = max(self._highest[place[0]], place[1])
            for series, _, received in positions_in(space, name, entry["value"]):
                self._highest[series] = max(self._highest[series], received)
                if space == "waits":
                    taken.add((series, received))
        self._unread = sorted(stored - taken)

    def restore(self, value: Any) -> None:
        """Makes the signal unread that the loser of a race has taken, given the value of that wait."""
        if isinstance(value, dict) and (place := place_in_series(str(value.get("signal")))):
            bisect.insort(self._unread, place)

    def next_after(self, series: str, received: int) -> int:
        """Returns the number of the oldest unread signal after `received`, or else that of the next one to be sent."""
        index = bisect.bisect_right(self._unread, (series, received))
        if index < len(self._unread) and self._unread[index][0] == series:
            return self._unread[index][1]
        return max(received, self._highest[series]) + 1
