"""Waits for the work that a real server does for workflows in the background, so that tests have no races."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from .._client import Server, ServerFlows
from .._core import Member, OutgoingJob


class LocalFlows(ServerFlows):
    """The `Flows` of `windlass_server`."""

    def __init__(
        self,
        server: Server,
        prepare_for: Callable[[Iterable[OutgoingJob[Any]]], None],
        require_worker: Callable[[str, Sequence[str]], None],
    ) -> None:
        super().__init__(server)
        self._prepare_for, self._require_worker = prepare_for, require_worker

    def start(self, body: dict[str, Any], jobs: Mapping[str, OutgoingJob[Any]]) -> dict[str, Any]:
        self._prepare_for(jobs.values())
        return super().start(body, jobs)

    def add(self, name: str, node: str, members: Sequence[Member], key: str | None, offset: int | None) -> None:
        self._prepare_for(member.job for member in members)
        super().add(name, node, members, key, offset)

    def view(self, name: str, wait: float | None = None) -> dict[str, Any] | None:
        """Ends a wait that could never succeed, because no worker serves the workflow's queues."""
        view = super().view(name)
        assert view is not None
        if wait is not None and view["state"] == "running":
            queues = [queue for node in view["nodes"] for queue in node["queues"]]
            self._require_worker(f"the workflow {view['name']}", queues)
        return view if wait is None else super().view(name, wait)

    def settle(self) -> None:
        """Returns once the nodes behind ended jobs are enqueued, and cancellations and signals have arrived."""
        self._server.request("POST", "/test/advance", {"ms": 0})
