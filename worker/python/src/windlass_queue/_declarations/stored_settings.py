"""Stores declarations. A starting worker may run old code, so it undoes no setting that protects jobs."""

import math
from collections.abc import Callable, Mapping
from typing import Any

from .._core import stored_name, without_none
from .._errors import WindlassError, is_outage, is_transient
from .._transport import Connection

#: Without these members of a retention, the server keeps jobs without a limit. Without the others, it stores none.
_UNLIMITED_BY_DEFAULT = ("dead_ms", "max_bytes")


_MEMBERS = ("at_once", "weight", "in_order", "dead_blocks", "max_length", "max_bytes")


class StoredSettings:
    """The settings of one namespace. Each resource is read at most once."""

    def __init__(self, server: Connection, warn: Callable[[str], None]) -> None:
        self._server, self._warn = server, warn
        self._responses: dict[str, dict[str, Any]] = {}

    def apply(self, description: str, path: str, body: dict[str, Any]) -> None:
        """Stores a declaration as an operator would."""
        if "groups" in body:
            body, stored, current = self._compare(path, body)
            # Storing the limits of a group ends its throttle.
            if stored and _members(stored) == _members(body):
                return
            if not stored and current.get("in_order") and not body.get("in_order"):
                self._warn(f"{description} turns off the in_order of a wider pattern; to keep it, pass inherit=True")
        self._server.request("PUT", path, body)

    def declare(self, description: str, path: str, body: dict[str, Any]) -> None:
        """Stores the part of a queue's declaration that is safe for a starting worker."""
        queue, _, resource = path.rpartition("/")
        if resource == "retention" and not (body := self._without_lowered(description, queue, body)):
            return
        if resource not in ("groups", "kinds"):
            self._patch(description, path, body)
            return
        body, stored, current = self._compare(path, body)
        old, new = _members(stored), _members(body)
        if current.get("max_length") == 0 != body["max_length"]:
            self._skip(description, "it would let a draining queue accept jobs (max_length is 0)")
        elif current.get("at_once") == 0 != body.get("at_once"):
            self._skip(description, "it would end a pause")
        elif turned_off := [name for name in ("in_order", "dead_blocks") if current.get(name) and name not in new]:
            self._skip(description, f"it would turn off {' and '.join(turned_off)}")
        elif resource != "groups" or old != new:
            self._server.request("PUT", path, body, may_repeat=is_outage)
            if removed := [name for name in old if name not in new]:
                change = f"it was {_describe(old)} and is now {_describe(new)}"
                self._warn(f"a starting worker has removed {' and '.join(removed)} from {description}: {change}")

    def _patch(self, description: str, path: str, body: dict[str, Any]) -> None:
        """Lets the server keep an operator's values."""
        queue, _, resource = path.rpartition("/")
        unlimited = dict.fromkeys(["at_once", "rate"] if resource == "limits" else [])
        change: dict[str, Any] = {resource: body} if resource == "retention" else unlimited | body
        view = self._server.request(
            "PATCH", f"{queue}/settings", change | {"as_declaration": True}, may_repeat=is_outage
        )
        for source in view["sources"]:
            if "overridden" in source and source["name"].partition(".")[0] in change:
                self._skip(f"{source['name']} in {description}", f"an operator has set it to {source['value']}")

    def _compare(self, path: str, body: dict[str, Any]) -> tuple[dict[str, Any], Any, Any]:
        """Returns the body with inherited values, the stored limit of the same name, and the limit that applies now."""
        queue, _, resource = path.rpartition("/")
        if resource == "kinds":
            kinds = {it["kind"]: it for it in self._read(f"{queue}/groups").get("kinds", ())}
            return body, (stored := kinds.get(stored_name(body["kind"]), {})), stored
        if resource != "groups":
            return body, self._read(path), self._read(path)
        if "inherit" in body:
            self._responses.pop(path, None)  # The wider pattern may just have been stored.
        limits = {it["groups"]: it for it in self._read(path).get("limits", ())}
        stored = limits.pop(name := stored_name(body["groups"]), {})
        patterns = (it for it in limits if it.endswith("*") and name.startswith(it[:-1]))
        wider = limits.get(max(patterns, key=len, default=""), {})
        if "inherit" in body:
            if stored and wider.get("at_once") == 0:
                wider = wider | {"at_once": stored["at_once"]}  # A copy of a pause would outlast it.
            # The server's own `inherit` would also keep a value that the application no longer declares.
            body = without_none({it: (wider | body).get(it) for it in ("groups", "rate", *_MEMBERS)})
        return body, stored, stored or wider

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
                if is_transient(error) or is_unknown or error.code == "unknown_namespace":
                    raise
                response = None
            self._responses[path] = response if isinstance(response, dict) else {}
        return self._responses[path]


def specificity(groups: str) -> float:
    return len(groups) if groups.endswith("*") else math.inf


def _members(limit: Mapping[str, Any]) -> dict[str, object]:
    """Returns the members that are set. A response has `null` or `false` where a declaration has no member."""
    members = {name: limit.get(name) for name in _MEMBERS}
    if rate := limit.get("rate"):
        members |= {"rate": f"{rate['starts']}/{rate['per_ms']}ms", "burst": rate.get("burst")}
    return {name: value for name, value in members.items() if value is not None and value is not False}


def _describe(members: Mapping[str, object]) -> str:
    return ", ".join(f"{name}={value}" for name, value in members.items()) or "unlimited"
