"""Distinguishes the server's responses from a proxy's JSON page with status 200."""

import re
from typing import Any

from .._errors import malformed

#: For each key, the routes whose responses have it. A route is a method and a path without its names.
_ROUTES = {
    "count": "PUT (subscriptions|jobs/steps)"
    "|DELETE (jobs|schedules|streams|streams/consumers|jobs/steps|jobs/signals|workflows)"
    "|POST (subscriptions/topics|queues/(pause|resume|purge)|workflows/nodes/close)"
    "|POST jobs/(wake-on-cancel|children/cancel|ack|fail|snooze|release)",
    "state": "POST (jobs/(update|retry|steps/wait)|(jobs|workflows)/(cancel|terminate))",
    "next": "GET (jobs/steps|workflows/nodes/results)",
    "name": "PUT schedules|POST schedules/(pause|resume)",
    "may_work": "POST queues/declarations",
    "end": "(GET|PUT) streams",
    "offset": "PUT streams/consumers",
}
_PATTERN = re.compile("|".join(f"(?P<{key}>{routes})" for key, routes in _ROUTES.items()))


def expected_key(method: str, path: str) -> str | None:
    """Returns a key that the server's response has, or `None` if the route is not checked here."""
    segments = path.partition("?")[0].split("/")[1:]
    found = len(segments) > 1 and _PATTERN.fullmatch(f"{method} {'/'.join(segments[::2])}")
    return found.lastgroup if found else None


def entries_of(response: Any, key: str, count: int, field: str) -> list[dict[str, Any]]:
    """Returns the list `key` of a response. Raises unless it has `count` entries with the text `field`."""
    entries = response.get(key) if isinstance(response, dict) else None
    if not isinstance(entries, list) or len(entries) != count:
        raise malformed(f"the response has no list of {count} {key}")
    if not all(isinstance(entry, dict) and isinstance(entry.get(field), str) for entry in entries):
        raise malformed(f"one of the {key} in the response has no {field}")
    return entries
