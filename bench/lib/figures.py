"""Reduces the rounds of a measurement to a median and a range, and formats them as Markdown."""

import statistics
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

Record = dict[str, Any]

# A published figure needs this many rounds of this length. Otherwise it gets the mark.
ROUNDS = 3
SECONDS = 5
MARK = "†"
ABSENT = "–"


def lasted(measured: float, seconds: float) -> bool:
    """Compares to a tenth of a second, because the last job of a timed run can end just before the deadline."""
    return round(measured, 1) >= seconds


@dataclass(frozen=True)
class Figure:
    """The values of one cell, one for each round."""

    values: Sequence[float]
    too_short: bool = False
    failed: bool = False

    def __bool__(self) -> bool:
        return bool(self.values)

    @property
    def median(self) -> float:
        return statistics.median(self.values)

    @property
    def mark(self) -> str:
        return f" {MARK}" if self.too_short or len(self.values) < ROUNDS else ""

    def text(self, digits: int = 0, bold: bool = False) -> str:
        if not self:
            return "failed" if self.failed else ABSENT
        median, low, high = (f"{value:,.{digits}f}" for value in (self.median, min(self.values), max(self.values)))
        return f"{f'**{median}**' if bold else median} ({low} to {high}){self.mark}"

    def brief(self) -> str:
        """Formats the median without the range."""
        return f"{self.median:,.0f}{self.mark}" if self else self.text()

    def ratio(self, base: "Figure") -> str:
        """Formats the ratio of the medians, which inherits the mark of either figure."""
        if not (self and base and base.median):
            return ABSENT
        return f"{self.median / base.median:.2f}{self.mark or base.mark}"


class Rows:
    """The records of a suite, or a selection of them."""

    def __init__(self, records: Sequence[Record]) -> None:
        self.about: Record = next((record for record in records if record.get("record") == "about"), {})
        self.records = [record for record in records if "peer" in record]

    def where(self, **wanted: object) -> "Rows":
        return Rows([record for record in self.records if all(record.get(key) == wanted[key] for key in wanted)])

    def systems(self) -> list["Rows"]:
        """Splits the records by system and setting, in the order of measurement."""
        keys = dict.fromkeys((record["peer"], record.get("setting")) for record in self.records)
        return [self.where(peer=peer, setting=setting) for peer, setting in keys]

    def label(self, key: str) -> str:
        value = self.records[0].get(key, "")
        return ("yes" if value else "no") if isinstance(value, bool) else str(value)

    def figure(self, test: str, key: str = "rate") -> Figure:
        runs = self.where(test=test).records
        good = [run for run in runs if "error" not in run and key in run and run.get("n") != 0]
        # `ms` is the duration of one operation, which has no minimum.
        too_short = key != "ms" and not all(lasted(run.get("secs", 0), SECONDS) for run in good)
        return Figure([run[key] for run in good], too_short, failed=bool(runs or self.where(test="").records))


def table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    head, *body = (f"| {' | '.join(cells)} |" for cells in (heads, *rows))
    return "\n".join([head, "|---" * len(heads) + "|", *body]) if body else "Not measured."
