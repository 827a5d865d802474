"""Compares unique keys for the fake's `find`."""

from collections.abc import Mapping
from typing import Any

from .._core import unique_key

#: The states in which a job holds its key, for each value of `until`. With `time` it does so in every state.
_HOLDING_STATES = {"start": ("ready",), "end": ("ready", "running"), "success": ("ready", "running", "dead")}


def holds_key(job: Mapping[str, Any], state: str, wanted: Mapping[str, Any]) -> bool:
    """Whether `job` holds the unique key of `wanted` in this state. Both are bodies of `POST /jobs`."""
    if "unique" not in job or job.get("queue") != wanted["queue"]:
        return False
    # With `rerun`, the server also finds the running job.
    until = "end" if job["unique"].get("rerun") else job["unique"].get("until", "end")
    return (until == "time" or state in _HOLDING_STATES[until]) and _key(job) == _key(wanted)


def _key(job: Mapping[str, Any]) -> bytes:
    return unique_key(job["kind"], job["unique"], job["payload"])
