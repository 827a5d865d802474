"""Waits for the work that a real server does for workflows in the background, so that tests have no races."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any

from .._backend import Server
from .._errors import WindlassError
from .._flows import Member, ServerFlows
from .._options import OutgoingJob

#: How long background work may take, in seconds. A cancellation takes longer only if a worker runs one of the jobs.
_BACKGROUND_TIME_MAX = 5.0
_POLL = 0.002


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
        #: The workflows of `run_all` whose parents have not been signalled, with the outcome that they wait for.
        self._children: dict[str, str] = {}

    def start(self, body: dict[str, Any], jobs: Mapping[str, OutgoingJob[Any]]) -> dict[str, Any]:
        self._prepare_for(jobs.values())
        started = super().start(body, jobs)
        if "parent" in body:
            self._children[started["id"]] = body["parent"]["on"]
        return started

    def add(self, name: str, node: str, members: Sequence[Member], key: str) -> None:
        self._prepare_for(member.job for member in members)
        super().add(name, node, members, key)

    def view(self, name: str, wait: float | None = None) -> dict[str, Any] | None:
        """Ends a wait that could never succeed, because no worker serves the workflow's queues."""
        self.settle()
        view = self._get(name)
        if wait is not None and view["state"] == "running":
            self._require_worker(f"the workflow {name}", [queue for node in view["nodes"] for queue in node["queues"]])
        return view if wait is None else super().view(name, wait)

    def cancel(self, name: str) -> None:
        super().cancel(name)
        _wait_until(lambda: not _has_running_node(self._get(name)))

    def settle(self) -> bool:
        """Returns once the nodes behind ended jobs are enqueued and their parents are signalled.

        Returns whether that may have made a job ready.
        """
        if (name := self._unfinished_name()) is not None:
            # Starting a workflow again changes nothing, but is answered only after the ends of jobs have been counted.
            super().start({"name": name, "nodes": {"x": {"batch": {}}}}, {})
        children = list(self._children.items())
        for id, on in children:
            _wait_until(partial(self._is_settled, id, on))
        return name is not None or bool(children)

    def _unfinished_name(self) -> str | None:
        """Finished workflows do not count, because one may be deleted at any moment after the clock has moved."""
        try:
            for state in ("dead", "running"):
                for workflow in self._server.request("GET", f"/workflows?state={state}&limit=1")["workflows"]:
                    return str(workflow["name"])
        except WindlassError as error:
            if error.code != "not_found":  # An older server has no workflows.
                raise
        return None

    def _is_settled(self, id: str, on: str) -> bool:
        try:
            view = self._get(id)
            parent = view["parent"]
            job = self._server.request("GET", f"/jobs/{parent['job']}")
        except WindlassError as error:
            if error.code != "not_found":
                raise
        else:
            if job["state"] == "cancelled" and _has_running_node(view):
                return False
            if view["state"] == "running" or (view["state"] == "dead" and on == "success"):
                return True
            if dict(job["headers"]).get("windlass-steps") == parent["step"] and job["state"] == "scheduled":
                return False
        self._children.pop(id, None)
        return True

    def _get(self, name: str) -> dict[str, Any]:
        view = super().view(name)
        assert view is not None
        return view


def _has_running_node(view: dict[str, Any]) -> bool:
    return any(node["state"] == "running" for node in view["nodes"])


def _wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + _BACKGROUND_TIME_MAX
    while not condition() and time.monotonic() < deadline:
        time.sleep(_POLL)
