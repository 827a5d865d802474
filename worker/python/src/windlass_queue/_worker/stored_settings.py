"""Compares declarations with the stored settings, so that a starting worker undoes nothing that protects jobs."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from .._errors import WindlassError
from .._http import Connection, is_transient
from .._rules import stored_name
from .connection import lacks_namespace

#: Without these members of a retention, the server keeps jobs without a limit. Without the others, it stores none.
_UNLIMITED_BY_DEFAULT = ("dead_ms", "max_bytes")
#: The member that names the groups or the kind of a limit.
_NAME_KEYS = {"groups": "groups", "kinds": "kind"}


class StoredSettings:
    """The settings of one namespace. Each resource is read at most once."""

    def __init__(self, server: Connection, warn: Callable[[str], None]) -> None:
        self._server, self._warn = server, warn
        self._responses: dict[str, dict[str, Any]] = {}

    def harmless_part(self, description: str, path: str, body: dict[str, Any]) -> dict[str, Any] | None:
        """Returns the body that a starting worker may store, or `None` if it must skip the declaration."""
        queue, _, resource = path.rpartition("/")
        if not queue.startswith("/queues/"):
            return body
        if resource == "retention":
            return self._without_lowered(description, queue, body) or None
        if resource == "length" and self._read(path).get("max_length") == 0 and body["max_length"] != 0:
            self._skip(description, "it would let a draining queue accept jobs (max_length is 0)")
            return None
        if resource not in ("groups", "kinds"):
            return body
        if (limits := self._listed(queue, resource)) is None:
            return body
        name = _name_in(resource, body)
        stored = limits.get(name, {})
        # A new pattern takes its groups from the most specific pattern that covers them.
        current = _covering(limits, name) if resource == "groups" and not stored else stored
        if current.get("at_once") == 0 and body.get("at_once") != 0:
            self._skip(description, "it would end a pause")
            return None
        if turned_off := [name for name in ("in_order", "dead_blocks") if current.get(name) and not body.get(name)]:
            self._skip(description, f"it would turn off {' and '.join(turned_off)}")
            return None
        # Storing the limits of a group ends its throttle.
        return None if resource == "groups" and _members(stored) == _members(body) else body

    def has_group_limit(self, path: str, body: dict[str, Any]) -> bool:
        """Whether this is the limit of a group that is stored already. Storing it again would end a throttle."""
        queue, _, resource = path.rpartition("/")
        if not queue.startswith("/queues/") or resource != "groups":
            return False
        stored = (self._listed(queue, resource) or {}).get(_name_in(resource, body))
        return stored is not None and _members(stored) == _members(body)

    def describe_removal(self, description: str, path: str, body: dict[str, Any]) -> str | None:
        """Returns a warning if storing the body removes a member of a limit, which an operator may have set."""
        queue, _, resource = path.rpartition("/")
        if not queue.startswith("/queues/") or resource == "retention":
            return None
        if resource in ("groups", "kinds"):
            stored = (self._listed(queue, resource) or {}).get(_name_in(resource, body), {})
        else:
            stored = self._read(path)
        old, new = _members(stored), _members(body)
        if not (removed := [name for name in old if name not in new]):
            return None
        change = f"it was {_describe(old)} and is now {_describe(new)}"
        return f"a starting worker has removed {' and '.join(removed)} from {description}: {change}"

    def _listed(self, queue: str, resource: str) -> dict[str, dict[str, Any]] | None:
        """Returns the limits of the groups or kinds by name, or `None` if they cannot be read."""
        limits = self._read(f"{queue}/groups").get("limits" if resource == "groups" else "kinds")
        return None if limits is None else {it[_NAME_KEYS[resource]]: it for it in limits}

    def _without_lowered(self, description: str, queue: str, body: dict[str, Any]) -> dict[str, Any]:
        stored = self._read(f"{queue}/retention")
        kept = {}
        for name, declared in body.items():
            old = stored.get(name)
            if old is not None and (name not in _UNLIMITED_BY_DEFAULT if declared is None else declared < old):
                self._skip(f"{name} in {description}", f"it is lower than the stored {old} and could delete jobs")
            elif stored and old is None and declared is not None and self._has_jobs_under(name, queue):
                # Every queue begins without these limits, so the first one is stored unless there are jobs to lose.
                self._skip(f"{name} in {description}", "the stored value is unlimited and it could delete jobs")
            else:
                kept[name] = declared
        return kept

    def _has_jobs_under(self, name: str, queue: str) -> bool:
        """Returns whether the queue has jobs that a first value of this member of its retention could delete."""
        if name == "dead_ms":
            return bool(self._read(queue).get("queue", {}).get("counts", {}).get("dead"))
        return name == "max_bytes" and bool(self._read(f"{queue}/retention").get("jobs"))

    def _skip(self, subject: str, cause: str) -> None:
        advice = "`windlass-worker --apply` or apply() stores it"
        self._warn(f"a starting worker does not store {subject}, because {cause}; {advice}")

    def _read(self, path: str) -> dict[str, Any]:
        """Returns no settings if the queue is new, the token may not read them, or the server lacks the route."""
        if path not in self._responses:
            try:
                response = self._server.request("GET", path)
            except WindlassError as error:
                is_unknown = error.status >= 500 or error.code == "malformed_response"
                if is_transient(error) or is_unknown or lacks_namespace(error):
                    raise
                response = None
            self._responses[path] = response if isinstance(response, dict) else {}
        return self._responses[path]


def _name_in(resource: str, body: Mapping[str, Any]) -> str:
    return stored_name(body[_NAME_KEYS[resource]])


def _covering(limits: Mapping[str, dict[str, Any]], groups: str) -> dict[str, Any]:
    patterns = [it for it in limits if it.endswith("*") and groups.startswith(it[:-1])]
    return limits[max(patterns, key=len)] if patterns else {}


def _members(limit: Mapping[str, Any]) -> dict[str, object]:
    """Returns the members that are set. A response has `null` or `false` where a declaration has no member."""
    members = {
        name: limit.get(name) for name in ("at_once", "weight", "in_order", "dead_blocks", "max_length", "max_bytes")
    }
    if rate := limit.get("rate"):
        members |= {"rate": f"{rate['starts']}/{rate['per_ms']}ms", "burst": rate.get("burst")}
    return {name: value for name, value in members.items() if value is not None and value is not False}


def _describe(members: Mapping[str, object]) -> str:
    return ", ".join(f"{name}={value}" for name, value in members.items()) or "unlimited"
