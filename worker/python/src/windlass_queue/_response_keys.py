"""Distinguishes the server's responses about settings, streams and changes from a proxy's JSON page with status 200."""

from __future__ import annotations

#: A key of each response, by the methods and by the path without its names.
_ROUTES = [
    ("PUT", "schedules", "name"),
    ("DELETE", "schedules", "count"),
    ("PUT", "subscriptions", "count"),
    ("POST", "subscriptions/topics", "count"),
    ("GET", "queues", "queue"),
    ("GET PUT", "queues/limits", "at_once"),
    ("GET PUT", "queues/groups", "limits"),
    ("GET PUT", "queues/kinds", "kinds"),
    ("GET PUT", "queues/length", "max_length"),
    ("GET PUT", "queues/retention", "dead_ms"),
    ("GET PUT", "streams", "end"),
    ("DELETE", "streams", "count"),
    ("PUT", "streams/consumers", "offset"),
    ("DELETE", "streams/consumers", "count"),
    *(("POST", f"queues/{action}", "count") for action in ("pause", "resume", "purge")),
    *(("POST", f"jobs/{action}", "state") for action in ("cancel", "terminate", "update", "retry")),
    *(("DELETE", route, "count") for route in ("jobs/steps", "jobs/signals", "workflows")),
    *(("POST", f"workflows/{action}", "state") for action in ("cancel", "terminate")),
]
_KEYS = {(method, route): key for methods, route, key in _ROUTES for method in methods.split()}


def expected_key(method: str, path: str) -> str | None:
    """Returns a key that the server's response has, or `None` if the route is not checked here."""
    segments = path.partition("?")[0].split("/")[1:]
    return _KEYS.get((method, "/".join(segments[::2]))) if len(segments) > 1 else None
