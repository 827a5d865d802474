"""Defines the entries of `Status.waiting_for`."""

import dataclasses
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, Literal, get_args

from .._quantities import time_of
from .polling import from_view


@dataclasses.dataclass(frozen=True)
class SignalWait:
    """The job waits for the signal `name`, or for the first of `signals` if there are any. `until` is its timeout."""

    name: str
    signals: Sequence[str] = ()
    until: datetime | None = None
    type: Literal["signal"] = "signal"


@dataclasses.dataclass(frozen=True)
class SleepWait:
    """The job is in the sleep `name`, which ends at `until`."""

    name: str
    until: datetime | None = None
    type: Literal["sleep"] = "sleep"


@dataclasses.dataclass(frozen=True)
class StepRetryWait:
    """The step `name` has had `failures`, the last with `error`. It is tried again at `until`, or after `signal`."""

    name: str
    signal: str
    failures: int
    error: str
    until: datetime | None = None
    type: Literal["step_retry"] = "step_retry"


@dataclasses.dataclass(frozen=True)
class ChildrenWait:
    """The job waits for its `run_all` named `name`, whose jobs form `workflow`. `until` is its timeout.

    `pending` counts the children that have not ended, and `dead` those that need a retry. `reason` has the last error.
    """

    name: str
    workflow: str
    pending: int
    dead: int
    reason: str
    until: datetime | None = None
    type: Literal["children"] = "children"


@dataclasses.dataclass(frozen=True)
class BudgetWait:
    """A step waits for room in the budget `name`. `reason` has the job's place in the line and the limiting rate."""

    name: str
    reason: str
    type: Literal["budget"] = "budget"


WaitingFor = SignalWait | SleepWait | StepRetryWait | ChildrenWait | BudgetWait
_CLASSES = {it.type: it for it in get_args(WaitingFor)}


def waits_of(views: Iterable[Mapping[str, Any]]) -> list[WaitingFor]:
    """Omits the types that only a newer server knows."""
    return [
        from_view(_CLASSES[it["type"]], it, **({"until": time_of(it["until"])} if it.get("until") else {}))
        for it in views
        if it["type"] in _CLASSES
    ]
