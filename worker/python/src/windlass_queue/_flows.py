"""Defines the requests about workflows and steps, and sends them to one namespace of a server."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from ._errors import WindlassError
from ._http import Connection, malformed, query, segment
from ._options import OutgoingJob, encode_json, without_none
from ._outages import outlast
from ._outages import persist as persist  # noqa: PLC0414

if TYPE_CHECKING:
    from ._job import Job

#: The server's limit for the entries of a page.
_PAGE_MAX = 1_000
#: How long the server may take to retry the dead jobs of a workflow, in seconds.
_RETRY_WAIT = 3600


class Member(NamedTuple):
    """A job of a batch that has passed the hooks."""

    job: OutgoingJob[Any]
    #: The encoded body of `POST /jobs`, without an id.
    data: bytes


class Flows(Protocol):
    """Stores workflows and steps. Bodies and return values have the form of the HTTP API."""

    def start(self, body: dict[str, Any], jobs: Mapping[str, OutgoingJob[Any]]) -> dict[str, Any]:
        """Starts a workflow. `jobs` has the job of each node that is not a batch."""

    def view(self, name: str, wait: float | None = None) -> dict[str, Any] | None:
        """Returns a workflow. With `wait`, returns it once it has stopped running, or `None` after that many seconds."""

    def cancel(self, name: str) -> None: ...

    def retry(self, name: str) -> int: ...

    def results(self, name: str, node: str) -> list[Any]: ...

    def add(self, name: str, node: str, members: Sequence[Member], key: str) -> None: ...

    def close(self, name: str, node: str) -> int: ...

    def steps(self, job: Job) -> list[dict[str, Any]]: ...

    def save(self, job: Job, name: str, value: bytes) -> None:
        """Saves an encoded JSON value."""

    def wait(self, job: Job, name: str, timeout_ms: int | None) -> dict[str, Any]: ...


class ServerFlows:
    """The `Flows` of a real server."""

    def __init__(self, server: Connection) -> None:
        self._server = server

    def start(self, body: dict[str, Any], jobs: Mapping[str, OutgoingJob[Any]]) -> dict[str, Any]:
        started: dict[str, Any] = outlast(self._server, lambda: self._server.request("POST", "/workflows", body))
        return started

    def view(self, name: str, wait: float | None = None) -> dict[str, Any] | None:
        path = _path(name) + ("" if wait is None else f"/wait{query(timeout_ms=int(wait * 1000))}")
        try:
            view: dict[str, Any] = self._server.request("GET", path, wait=wait or 0)
        except WindlassError as error:
            if error.code == "timeout":
                return None
            raise
        return view

    def cancel(self, name: str) -> None:
        self._server.request("POST", f"{_path(name)}/cancel")

    def retry(self, name: str) -> int:
        count: int = self._server.request_once("POST", f"{_path(name)}/retry", wait=_RETRY_WAIT)["count"]
        return count

    def results(self, name: str, node: str) -> list[Any]:
        return self._pages(f"{_path(name, node)}/results", "results")

    def add(self, name: str, node: str, members: Sequence[Member], key: str) -> None:
        data = b'{"jobs":[%b]}' % b",".join(member.data for member in members)
        path, headers = f"{_path(name, node)}/jobs", {"Idempotency-Key": key}
        outlast(self._server, lambda: self._server.request("POST", path, data, headers=headers))

    def close(self, name: str, node: str) -> int:
        path = f"{_path(name, node)}/close"
        count: int = outlast(self._server, lambda: _with_keys(self._server.request("POST", path), "count"))["count"]
        return count

    def steps(self, job: Job) -> list[dict[str, Any]]:
        return persist(job, lambda: self._pages(f"/jobs/{job.id}/steps", "steps", queue=job.queue))

    def save(self, job: Job, name: str, value: bytes) -> None:
        body = b'{"lease":%b,"value":%b}' % (encode_json(job._lease), value)
        path = f"/jobs/{job.id}/steps/{segment(name)}"
        persist(job, lambda: _with_keys(self._server.request("PUT", path, body), "count"))

    def wait(self, job: Job, name: str, timeout_ms: int | None) -> dict[str, Any]:
        path = f"/jobs/{job.id}/steps/{segment(name)}/wait"
        body = without_none({"lease": job._lease, "timeout_ms": timeout_ms})
        return persist(job, lambda: _with_keys(self._server.request("POST", path, body), "state"))

    def _pages(self, path: str, key: str, **options: str) -> list[Any]:
        entries, cursor = [], None
        while True:
            page = self._server.request("GET", path + query(limit=_PAGE_MAX, cursor=cursor, **options))
            entries += _with_keys(page, key, "next")[key]
            if (cursor := page["next"]) is None:
                return entries


def _with_keys(response: Any, *keys: str) -> dict[str, Any]:
    if not isinstance(response, dict) or not response.keys() >= set(keys):
        raise malformed(f"the response lacks {' or '.join(keys)}")
    return response


def _path(name: str, node: str | None = None) -> str:
    return f"/workflows/{segment(name)}" + ("" if node is None else f"/nodes/{segment(node)}")
