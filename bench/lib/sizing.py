"""Sizes runs that end after a number of jobs, so that they last for a minimum time."""

import math
from collections.abc import Callable, Hashable

from .figures import Record, lasted

# A run gets this many times the jobs that the expected rate requires, because rounds differ.
MARGIN = 1.25
TRIES = 4


class Sizer:
    """Remembers the highest rate of each measurement, from which it sizes the next round."""

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self.rates: dict[Hashable, float] = {}

    def run(self, key: Hashable, guess: float, measure: Callable[[int], Record]) -> Record:
        """Calls `measure` with a number of jobs, and repeats a run that was too short. `guess` is a rate.

        The last try is returned even if it is too short; the report marks it."""
        for _ in range(TRIES):
            record = measure(math.ceil(self.rates.get(key, guess) * self.seconds * MARGIN))
            if "error" in record or not record["n"]:
                break
            self.rates[key] = max(self.rates.get(key, 0), record["n"] / record["secs"])
            if lasted(record["secs"], self.seconds):
                break
        return record
