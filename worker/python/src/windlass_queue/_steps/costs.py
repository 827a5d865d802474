"""Draws the cost of a step before its function is called, and corrects it afterwards."""

import functools
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar, cast

from .._core import Budget, Cost, checked_amounts, offload
from .._errors import Dead, WindlassError
from .._transport import persist
from .engine import Steps
from .scopes import Draw, Scope, current_draw
from .table import Key

F = TypeVar("F", bound=Callable[..., Any])
T = TypeVar("T")

_COST = "_windlass_cost"


class _NoRoom(Exception):
    """Leaves `Run.working`, inside which the job cannot be suspended."""

    def __init__(self, wait: dict[str, Any]) -> None:
        self.wait = wait


def with_cost(function: F, budget: Budget, /, **amounts: float) -> F:
    """Gives a step's function a cost, as in `job.step("ask", with_cost(ask, openai, requests=1, tokens=4000), text)`.

    The step draws all amounts from the budget each time it calls the function, so a retry pays again and a saved step
    does not. While the budget has no room, the job is suspended without using an attempt. The amounts are estimates,
    which the function can correct with `Job.used`.

    A cost that can never fit makes the job dead, and so does such a step inside another step. An unknown budget or
    unit fails the attempt.
    """
    if not isinstance(budget, Budget):
        raise TypeError(f"expected a budget from jobs.budget(), not {type(budget).__name__}")
    if not callable(function):
        raise TypeError(f"expected a function, not {type(function).__name__}; pass it without calling it")
    cost = Cost(budget.name, checked_amounts(amounts))

    @functools.wraps(function, updated=())
    def paid(*args: Any, **kwargs: Any) -> Any:
        if (draw := current_draw()) is None or draw.cost is not cost:
            advice = 'pass it to the step itself, as in job.step("ask", with_cost(ask, ...), text), and only one cost'
            raise Dead(f"a function of with_cost was called although nothing was drawn for it; {advice}")
        return function(*args, **kwargs)

    setattr(paid, _COST, cost)
    return cast("F", paid)


def cost_of(function: Any) -> Cost | None:
    """Finds the cost of a function behind partial applications and decorators."""
    while isinstance(function, functools.partial) or hasattr(function, "__wrapped__"):
        if isinstance(cost := getattr(function, _COST, None), Cost):
            return cost
        function = function.func if isinstance(function, functools.partial) else function.__wrapped__
    return None


async def draw(steps: Steps, key: Key, cost: Cost) -> Draw:
    """Draws a cost. The caller must be inside `when_paid`."""
    send = functools.partial(steps.flows.draw, steps.job, key.name, next(steps.draw_numbers), cost)
    try:
        response = await offload(steps.request, key.name, send)
    except WindlassError as error:
        # The handler must not take these errors for a failure of the step's function.
        raise steps.run.fail(Dead(str(error)) if error.code == "too_large" else error) from None
    if response["draw"] is None:
        raise _NoRoom(response["wait"])
    return Draw(response["draw"], cost)


async def when_paid(steps: Steps, call: Callable[[], Awaitable[T]]) -> T:
    """Repeats the call of a step until its budget has room, and waits in between."""
    while True:
        try:
            return await call()
        except _NoRoom as refusal:
            key, timeout_ms = Key("waits", refusal.wait["name"]), refusal.wait["timeout_ms"]
        try:
            await steps.wait(key, timeout_ms=timeout_ms)
        finally:
            # The next draw deletes the wait on the server, so that it can begin again.
            steps.table.remove([key])


def correct(steps: Steps, scope: Scope) -> None:
    """Sends the amounts that the function of a step has reported, if any."""
    paid, scope.draw = scope.draw, None
    if paid and paid.used:
        persist(steps.job, functools.partial(steps.flows.correct, steps.job, paid.id, dict(paid.used)))


def used(amounts: dict[str, float | None]) -> None:
    if (paid := current_draw()) is None:
        raise RuntimeError("call used inside the function of a step that has a cost, or in a copy of its context")
    if unknown := amounts.keys() - paid.cost.amounts.keys():
        raise TypeError(f"the cost of the step has no unit {min(unknown)}; give it an estimate, which may be 0")
    # A provider may omit the figure, which must not fail a call that has been paid for.
    known = {unit: amount for unit, amount in amounts.items() if amount is not None}
    for unit, amount in (checked_amounts(known) if known else {}).items():
        paid.used[unit] = paid.used.get(unit, 0) + amount
