"""Compares unique keys for the fake's `find`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

#: The states in which a job holds its key, for each value of `until`. With `time` it does so in every state.
_HOLDING_STATES = {"start": ("ready",), "end": ("ready", "running"), "success": ("ready", "running", "dead")}


def holds_key(job: Mapping[str, Any], state: str, wanted: Mapping[str, Any]) -> bool:
    """Whether `job` holds the unique key of `wanted` in this state. Both are bodies of `POST /jobs`."""
    if "unique" not in job or job.get("queue") != wanted["queue"]:
        return False
    # With `rerun`, the server also finds the running job.
    until = "end" if job["unique"].get("rerun") else job["unique"].get("until", "end")
    return (until == "time" or state in _HOLDING_STATES[until]) and _key(job) == _key(wanted)


def _key(job: Mapping[str, Any]) -> tuple[object, ...]:
    unique = job["unique"]
    scope = None if unique.get("per") == "queue" else job["kind"]
    if "key" in unique:
        return scope, "key", unique["key"]
    if "by" in unique:
        return scope, "by", [_select(job["payload"], path) for path in unique["by"]]
    return scope, "payload", job["payload"]


def _select(payload: Any, path: str) -> Any:
    parts = path.split(".")
    if parts[0] in ("args", "payload", "$") and not (isinstance(payload, dict) and parts[0] in payload):
        del parts[0]
    for part in parts:
        payload = _member(payload, part)
    return payload


def _member(value: Any, name: str) -> Any:
    if isinstance(value, list) and name.isdecimal():
        return value[int(name)] if int(name) < len(value) else None
    if isinstance(value, list):
        return [_member(item, name) for item in value]
    return value.get(name) if isinstance(value, dict) else None
