"""Defines the result of `erase` and `erasure`."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from datetime import datetime
from typing import Any, Literal

from .._quantities import time_of


@dataclasses.dataclass(frozen=True)
class Erasure:
    """An erasure at the moment of a request."""

    id: int
    """The number of the erasure."""
    state: Literal["deleting", "in_store", "in_backup", "done"]
    """Where the data still is. After `deleting`, nothing can be read."""
    counts: Mapping[str, int]
    """The numbers of deleted `jobs`, `messages`, `schedules` and `workflows`, and of `shared_workflows`."""
    shared: list[str]
    """The ids of the first hundred shared workflows. Their later jobs and their parents may have copies."""
    store_deadline: datetime
    """The time by which the store has no copy."""
    last_copy_at: datetime
    """The time by which the continuous backup has no copy either."""
    obstacle: str | None
    """Why the erasure cannot go on at the moment."""


def erasure_of(view: Mapping[str, Any]) -> Erasure:
    counts = {name: count for name, count in view["counts"].items() if name != "is_partial"}
    deadlines = time_of(view["store_deadline"]), time_of(view["last_copy_at"])
    return Erasure(view["id"], view["state"], counts, view["shared"], *deadlines, view["obstacle"])
