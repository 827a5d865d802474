"""Defines the connection of a worker, and the requests that both a worker and its supervisor send."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from .._errors import StoreFull, WindlassError
from .._http import Connection, Settings, is_from_proxy, is_transient, malformed
from .._node import Node

#: The server's limit for the leases in one heartbeat.
_HEARTBEAT_LEASES_MAX = 1_000
#: Short enough to leave time for a try on another node before a lease ends, in seconds.
HEARTBEAT_TIMEOUT = 3.0


class WorkerConnection(Connection):
    """Declares that the worker enforces timeouts, so that the server keeps the lease of a handler that still runs."""

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings)
        self._headers["Windlass-Timeouts"] = "worker"
        #: Set when the server says that the namespace does not exist. If it is created again, it is empty.
        self.was_deleted = False
        #: The monotonic time until which the server may hold a lease from a fetch whose response has not arrived.
        self.in_doubt_until = 0.0

    def _after_error(self, node: Node, error: WindlassError) -> WindlassError:
        if lacks_namespace(error):
            self.was_deleted = True
        elif error.status == 403 and "omit the worker id" in str(error):
            # The server's advice is meant for programs that choose the id themselves.
            error = WindlassError("the server still lists this worker under its previous token", error.code, 403)
        return super()._after_error(node, error)

    def request_if_room(self, method: str, path: str, body: Any) -> Any:
        """Like `request`, but does not wait for room, which may not return until this worker takes jobs."""
        return self._repeat(
            lambda timeout: self.send(method, path, body, timeout),
            may_repeat=lambda error: is_transient(error) and not lacks_room(error),
        )


def lacks_namespace(error: WindlassError) -> bool:
    return error.code == "unknown_namespace"


def lacks_room(error: WindlassError) -> bool:
    """Whether the cause is a quota or a low disk, and not an outage of the database."""
    return isinstance(error, StoreFull) and not error._is_outage


def entries_of(response: Any, key: str, count: int, field: str) -> list[dict[str, Any]]:
    """Returns the list `key` of a response. Raises unless it has `count` entries with the text `field`."""
    entries = response.get(key) if isinstance(response, dict) else None
    if not isinstance(entries, list) or len(entries) != count:
        raise malformed(f"the response has no list of {count} {key}")
    if not all(isinstance(entry, dict) and isinstance(entry.get(field), str) for entry in entries):
        raise malformed(f"one of the {key} in the response has no {field}")
    return entries


def heartbeat(server: Connection, leases: Sequence[Mapping[str, str]]) -> list[str]:
    """Renews leases, and returns `held`, `cancel_requested` or `lost` for each."""
    states: list[str] = []
    for start in range(0, len(leases), _HEARTBEAT_LEASES_MAX):
        part = leases[start : start + _HEARTBEAT_LEASES_MAX]
        response = server.send("POST", "/heartbeat", {"leases": part}, HEARTBEAT_TIMEOUT)
        states += [entry["state"] for entry in entries_of(response, "leases", len(part), "state")]
    return states


def check_recorded(response: Any) -> None:
    """Raises unless this is the server's response to a single report. A proxy may respond with a success of its own."""
    if not isinstance(response, dict) or response.get("count") != 1:
        raise malformed("the response does not confirm the outcome")


def leave(server: Connection, worker_id: str) -> bool:
    """Unregisters a worker, ends its waiting fetch and releases its jobs. Returns whether the server has responded."""
    try:
        server.send("DELETE", f"/workers/{worker_id}", timeout=HEARTBEAT_TIMEOUT)
    except WindlassError as error:
        # The server has already removed the worker, or will when its heartbeats stop.
        return not is_transient(error) and not is_from_proxy(error)
    return True
