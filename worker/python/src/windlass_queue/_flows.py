"""Defines the requests about workflows and steps, and sends them to one namespace of a server."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from ._errors import WindlassError
from ._http import Connection, malformed, query, segment
from ._options import OutgoingJob, encode_json, without_none
from ._outages import outlast
from ._outages import persist as persist  # noqa: PLC0414
from ._step_series import gap_test
from ._versions import needs_0_1_2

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

    def terminate(self, name: str) -> None: ...

    def delete(self, name: str) -> None: ...

    def signal_node(self, name: str, node: str, signal: str, value: bytes) -> bool:
        """Sends an encoded JSON value. Returns `False` if the node already had this signal."""

    def retry(self, name: str) -> int: ...

    def results(self, name: str, node: str) -> list[Any]: ...

    def add(self, name: str, node: str, members: Sequence[Member], key: str | None, offset: int | None) -> None:
        """`offset` is the position of the first job among those with this idempotency key, or in the whole batch."""

    def close(self, name: str, node: str) -> int: ...

    def steps(self, job: Job) -> list[dict[str, Any]]: ...

    def save(self, job: Job, name: str, value: bytes, forget: Mapping[str, list[str]] | None) -> bool:
        """Saves an encoded JSON value, and deletes the `steps` and `waits` in `forget`.

        Returns whether the job was cancelled, and should be released for its compensation.
        """

    def wait(self, job: Job, name: str, timeout_ms: int | None, signals: Sequence[str]) -> dict[str, Any]: ...

    def wake_on_cancel(self, job: Job) -> None: ...


class ServerFlows:
    """The `Flows` of a real server."""

    def __init__(self, server: Connection) -> None:
        self._server = server

    def start(self, body: dict[str, Any], jobs: Mapping[str, OutgoingJob[Any]]) -> dict[str, Any]:
        with needs_0_1_2("a workflow with a deadline or on_failure", "deadline_ms", "on_failure"):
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

    def terminate(self, name: str) -> None:
        with needs_0_1_2("terminate"):
            self._server.request("POST", f"{_path(name)}/terminate")

    def delete(self, name: str) -> None:
        # A repeated request could delete a new workflow with this name.
        with needs_0_1_2("deleting a workflow"):
            self._server.request_once("DELETE", _path(name))

    def signal_node(self, name: str, node: str, signal: str, value: bytes) -> bool:
        path = f"{_path(name, node)}/signals/{segment(signal)}"
        with needs_0_1_2("a signal for a node"):
            return not outlast(self._server, lambda: self._server.request("POST", path, value))["duplicate"]

    def retry(self, name: str) -> int:
        count: int = self._server.request_once("POST", f"{_path(name)}/retry", wait=_RETRY_WAIT)["count"]
        return count

    def results(self, name: str, node: str) -> list[Any]:
        return self._pages(f"{_path(name, node)}/results", "results")

    def add(self, name: str, node: str, members: Sequence[Member], key: str | None, offset: int | None) -> None:
        data = b'{"jobs":[%b]}' % b",".join(member.data for member in members)
        method, end = ("POST", "") if offset is None else ("PUT", f"/{offset}")
        path, headers = f"{_path(name, node)}/jobs{end}", without_none({"Idempotency-Key": key})
        outlast(self._server, lambda: self._server.request(method, path, data, headers=headers))

    def close(self, name: str, node: str) -> int:
        path = f"{_path(name, node)}/close"
        count: int = outlast(self._server, lambda: _with_keys(self._server.request("POST", path), "count"))["count"]
        return count

    def steps(self, job: Job) -> list[dict[str, Any]]:
        def read() -> list[dict[str, Any]]:
            return persist(job, lambda: self._pages(f"/jobs/{job.id}/steps", "steps", queue=job.queue))

        entries = read()
        # Of the signals that arrive between two pages, only some may be listed, and `receive` would skip the others.
        if len(entries) > _PAGE_MAX and (is_in_gap := gap_test(entries)):
            entries += filter(is_in_gap, read())
        return entries

    def save(self, job: Job, name: str, value: bytes, forget: Mapping[str, list[str]] | None) -> bool:
        more = b"" if forget is None else b',"forget":%b' % encode_json(forget)
        body = b'{"lease":%b,"value":%b%b}' % (encode_json(job._lease), value, more)
        path = f"/jobs/{job.id}/steps/{segment(name)}"
        with needs_0_1_2("loop", "forget"):
            saved = persist(job, lambda: _with_keys(self._server.request("PUT", path, body), "count"))
        return bool(saved.get("cancelled"))

    def wait(self, job: Job, name: str, timeout_ms: int | None, signals: Sequence[str]) -> dict[str, Any]:
        path = f"/jobs/{job.id}/steps/{segment(name)}/wait"
        body = without_none({"lease": job._lease, "timeout_ms": timeout_ms, "signals": list(signals) or None})
        with needs_0_1_2("wait_for_first or receive", "signals"):
            return persist(job, lambda: _with_keys(self._server.request("POST", path, body), "state"))

    def wake_on_cancel(self, job: Job) -> None:
        path, body = f"/jobs/{job.id}/wake-on-cancel", {"lease": job._lease}
        with needs_0_1_2("on_cancel"):
            persist(job, lambda: _with_keys(self._server.request("POST", path, body), "count"))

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
