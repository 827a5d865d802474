"""Defines budgets and the costs of steps."""

import dataclasses
import math
from collections.abc import Mapping, Sequence
from decimal import Decimal
from numbers import Real
from typing import Any, NamedTuple

from .._quantities import budget_rate

#: The rate or rates of each unit, such as `{"requests": ["500/min", "10000/d"], "tokens": "200000/min"}`.
Rates = Mapping[str, str | Sequence[str]]
#: The server's limit for an amount.
_AMOUNT_MAX = 1e12


@dataclasses.dataclass(frozen=True)
class Budget:
    """A named set of rates that the steps of all queues share. `Windlass.budget` returns it."""

    name: str
    """The name of the budget."""


class Cost(NamedTuple):
    """The amounts that one call of a step's function draws from a budget."""

    budget: str
    """The name of the budget."""
    amounts: dict[str, float]
    """The amount of each unit."""


def checked_amounts(amounts: Mapping[str, object]) -> dict[str, float]:
    checked = {}
    for unit, amount in amounts.items():
        if not isinstance(amount, (Real, Decimal)) or isinstance(amount, bool):
            raise TypeError(f"{unit} must be a number, not {type(amount).__name__}")
        if not (math.isfinite(amount) and 0 <= float(amount) <= _AMOUNT_MAX):
            raise ValueError(f"{unit} must be a number from 0 to 10^12, not {amount!r}")
        checked[unit] = float(amount)
    if not checked:
        raise TypeError("give the amount of at least one unit, as in tokens=4000")
    return checked


def encode_rates(rates: Rates | None, group: str | None = None) -> list[dict[str, Any]]:
    """Converts rates to their form in the HTTP API."""
    if not isinstance(rates, Mapping | None):
        raise TypeError(f'the rates of a budget must be a dict such as {{"tokens": "200000/min"}}, not {rates!r}')
    scope = {} if group is None else {"group": group}
    return [
        {"unit": unit, **budget_rate(text, unit), **scope}
        for unit, given in (rates or {}).items()
        for text in (given if isinstance(given, (list, tuple)) else [given])
    ]
