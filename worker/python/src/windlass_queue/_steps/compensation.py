"""Runs `on_cancel`, which asks for a run after a cancellation, and compensates in that run."""

from collections.abc import Callable
from typing import Any

from .._core import offload, warn_once
from .._errors import WindlassError
from .._transport import persist
from .._values import check_function
from .calls import call_anywhere
from .engine import ON_CANCEL_HEADER, Steps


async def compensate(steps: Steps, function: Callable[[], Any]) -> None:
    check_function(function, "on_cancel(undo)")
    steps.check_alive()
    if steps.scope().parent is not None:
        raise RuntimeError("on_cancel is inside a step or loop, which later runs skip; call it in the handler")
    if steps.has_compensation:
        raise RuntimeError("on_cancel is called twice in this job; undo all steps in one function")
    steps.has_compensation = True
    if ON_CANCEL_HEADER not in steps.job.headers:
        await offload(_register, steps)
    elif steps.is_compensating():
        await steps.begin_compensation()
        uses = steps.uses
        await call_anywhere("aon_cancel", function)
        await steps.end_compensation()
        if steps.uses == uses and steps.table.has_steps():
            advice = "the code after on_cancel does not run again and sets no variable, so read its steps with saved"
            warn_once(steps.job.kind, "the compensation of %s has used no step; %s", advice)
    steps.check_alive()


def _register(steps: Steps) -> None:
    with steps.turn():
        try:
            persist(steps.job, lambda: steps.flows.wake_on_cancel(steps.job))
        except WindlassError as error:
            steps.stop_after(error, "on_cancel")
