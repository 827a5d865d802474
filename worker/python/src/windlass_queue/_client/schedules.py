"""Defines the entries of `Windlass.schedules`."""

import dataclasses
from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any

from .._quantities import time_of


@dataclasses.dataclass(frozen=True)
class Schedule:
    """A stored schedule at the moment of a request."""

    name: str
    """The schedule's name."""
    cron: str | None
    """Its cron expression, or `None` if it has an interval."""
    every: timedelta | None
    """Its interval, or `None` if it has a cron expression."""
    zone: str | None
    """The time zone of `cron`."""
    queue: str | None
    """The queue of its job, or `None` for a workflow."""
    kind: str | None
    """The kind of its job, or `None` for a workflow."""
    payload: Any
    """The payload of its job as plain JSON values."""
    paused: bool
    """Whether it is paused."""
    next: list[datetime]
    """The times of its next firings in UTC, at most five."""
    last_fired: datetime | None
    """The planned time of its last firing, or `None`."""
    error: str | None
    """Why it cannot fire or has skipped its last time, or `None`."""


def schedule_of(view: Mapping[str, Any]) -> Schedule:
    return Schedule(
        **{name: view.get(name) for name in Schedule.__annotations__}  # type: ignore[arg-type]
        | {
            "every": timedelta(milliseconds=view["every_ms"]) if "every_ms" in view else None,
            "next": [*map(time_of, view["next"])],
            "last_fired": view["last_fired"] and time_of(view["last_fired"]),
        }
    )
