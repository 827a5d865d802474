"""Describes the job whose end has started a failure hook."""

import dataclasses
from collections.abc import Mapping
from typing import Any, Literal

#: The header of a hook that holds the JSON of its `EndedJob`.
ENDED_HEADER = "windlass-ended"


@dataclasses.dataclass(frozen=True)
class EndedJob:
    """The job whose end has started a hook of `Enqueueable.on_failure`."""

    id: str
    """The job's id. The job is in the same queue as its hook."""
    kind: str
    """The job's kind."""
    state: Literal["dead", "cancelled", "expired"]
    """The state in which it has ended."""
    reason: str
    """Why it has ended, with its last error. It is cut at 4 KiB."""
    group: str | None
    """The job's group, or `None`. The hook itself has none."""


def ended_job(view: Mapping[str, Any] | None) -> EndedJob | None:
    return EndedJob(view["id"], view["kind"], view["state"], view["reason"], view.get("group")) if view else None
