"""Defines the connection of a worker, and the requests that both a worker and its supervisor send."""

import contextlib
from collections.abc import Mapping, Sequence
from typing import Literal

from .._core import encode_json, start_thread
from .._errors import WindlassError, is_from_proxy, is_transient
from .._transport import Connection, Node, Repeatable, Settings, entries_of

#: The server's limit for the leases in one heartbeat.
_HEARTBEAT_LEASES_MAX = 1_000
#: The timeout of a heartbeat, in seconds. It is short enough to leave time for a try on another node before a
#: lease ends.
HEARTBEAT_TIMEOUT = 3.0


class WorkerConnection(Connection):
    """A connection that tells the server that this worker enforces timeouts itself.

    The server then keeps the lease of a handler that is still running after its timeout.
    """

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings)
        self._headers["Windlass-Timeouts"] = "worker"
        #: Set when the server says that the namespace does not exist. A namespace that is created again is
        #: empty, so the worker must then store its declarations again.
        self.was_deleted = False
        #: The monotonic time until which the server may hold a lease from a fetch whose response has not arrived.
        self.in_doubt_until = 0.0
        #: The queues whose jobs the worker must not take, because their declared limits are not stored.
        self.held_queues: set[str] = set()
        #: Whether the last fetch has succeeded.
        self.is_serving = False

    def _after_error(self, node: Node, error: WindlassError) -> WindlassError:
        if error.code == "unknown_namespace":
            self.was_deleted = True
        elif error.reason == "foreign_worker":
            # Replace the server's message, whose advice is meant for programs that choose their worker id
            # themselves.
            error = WindlassError("the server still lists this worker under its previous token", error.code, 403)
        return super()._after_error(node, error)


def heartbeat(server: Connection, leases: Sequence[Mapping[str, str]]) -> list[str]:
    """Renews leases, and returns `held`, `cancel_requested` or `lost` for each."""
    states: list[str] = []
    for start in range(0, len(leases), _HEARTBEAT_LEASES_MAX):
        part = leases[start : start + _HEARTBEAT_LEASES_MAX]
        response = server.send("POST", "/heartbeat", Repeatable(encode_json({"leases": part})), HEARTBEAT_TIMEOUT)
        states += [entry["state"] for entry in entries_of(response, "leases", len(part), "state")]
    return states


def leave(server: Connection, worker_id: str) -> bool:
    """Unregisters a worker, ends its waiting fetch and releases its jobs. Returns whether the server has responded."""
    try:
        server.send("DELETE", f"/workers/{worker_id}", timeout=HEARTBEAT_TIMEOUT)
    except WindlassError as error:
        # The server has already removed the worker, or will when its heartbeats stop.
        return not is_transient(error) and not is_from_proxy(error)
    return True


def announce(servers: Sequence[Connection], worker_id: str, state: Literal["stopping", "blocked"]) -> None:
    """Reports a state in the background. After `stopping`, a kill does not count as a crash of the jobs."""

    def send(server: Connection) -> None:
        with contextlib.suppress(WindlassError):
            server.send("POST", f"/workers/{worker_id}/{state}", Repeatable())

    for server in servers:
        start_thread(state, send, server)
