"""Defines the events that `Handle.follow` yields."""

import dataclasses
from collections.abc import Iterable, Iterator
from typing import Any


@dataclasses.dataclass(frozen=True)
class Event:
    """The base class of the events of `Handle.follow`. A later version may add subclasses."""

    offset: int
    """The offset from which a reader continues after this event."""


@dataclasses.dataclass(frozen=True)
class OutputEvent(Event):
    """A `value` of `Job.emit` as plain JSON. `step` names the step or loop that has emitted it, or is `None`."""

    value: Any
    step: str | None


@dataclasses.dataclass(frozen=True)
class LogEvent(Event):
    """The `text` of a log line of a job with the option `live_log`."""

    text: str


@dataclasses.dataclass(frozen=True)
class ProgressEvent(Event):
    """The `percent`, `message` and `data` of `Job.progress`. A reader may get only the latest report."""

    percent: int
    message: str
    data: Any


@dataclasses.dataclass(frozen=True)
class DiscardEvent(Event):
    """Supersedes each earlier `OutputEvent` with the same `step` and an offset from `since` on, as after a retry."""

    step: str | None
    since: int


@dataclasses.dataclass(frozen=True)
class DroppedEvent(Event):
    """Output is missing at this place, and `reason` says why."""

    reason: str


@dataclasses.dataclass(frozen=True)
class EndEvent(Event):
    """The last event. Its `state` is `succeeded`, `dead`, `cancelled`, `expired` or `deleted`."""

    state: str


_CLASSES = {it.__name__.removesuffix("Event").lower(): it for it in Event.__subclasses__()}


def typed(events: Iterable[Any]) -> Iterator[Event]:
    """Converts the events of the HTTP API, and skips those of unknown types."""
    for event in events:
        if known := _CLASSES.get(event["type"]):
            yield known(*map(event.get, known.__match_args__))
