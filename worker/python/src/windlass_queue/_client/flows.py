"""Sends the requests about workflows and steps to one namespace of a server."""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from .._core import Leased, Member, OutgoingJob, encode_json, gap_test, without_none
from .._errors import ignoring
from .._transport import Connection, Repeatable, needs_0_1_2, outlast, query, segment, with_optional

#: The server's limit for the entries of a page.
_PAGE_MAX = 1_000
#: How long the server may take to retry the dead jobs of a workflow, in seconds.
_RETRY_WAIT = 3600


class ServerFlows:
    """The `Flows` of a real server."""

    def __init__(self, server: Connection) -> None:
        self._server, self.urls = server, server.settings.urls

    def start(self, body: dict[str, Any], jobs: Mapping[str, OutgoingJob[Any]]) -> dict[str, Any]:
        with needs_0_1_2("a workflow with a deadline or on_failure", "deadline_ms", "on_failure"):
            started: dict[str, Any] = outlast(
                self._server, lambda: self._server.request("POST", "/workflows", Repeatable(encode_json(body)))
            )
        return started

    def view(self, name: str, wait: float | None = None) -> dict[str, Any] | None:
        path = _path(name) + ("" if wait is None else f"/wait{query(timeout_ms=int(wait * 1000))}")
        with ignoring("timeout"):
            return dict(self._server.request("GET", path, wait=wait or 0))
        return None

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
        outlast(self._server, lambda: self._server.request(method, path, Repeatable(data), headers=headers))

    def close(self, name: str, node: str) -> int:
        path = f"{_path(name, node)}/close"
        count: int = outlast(self._server, lambda: self._server.request("POST", path))["count"]
        return count

    def steps(self, job: Leased) -> list[dict[str, Any]]:
        read = partial(self._pages, f"/jobs/{job.id}/steps", "steps", queue=job.queue)

        entries = read()
        # Of the signals that arrive between two pages, only some may be listed, and `receive` would skip the others.
        if len(entries) > _PAGE_MAX and (is_in_gap := gap_test(entries)):
            entries += filter(is_in_gap, read())
        return entries

    def save(self, job: Leased, name: str, value: bytes, forget: Mapping[str, list[str]] | None) -> bool:
        def put(optional: dict[str, Any]) -> Any:
            members = encode_json(without_none({"lease": job.lease, "forget": forget, **optional}))
            body = b'{"value":%b,%b' % (value, members[1:])
            return self._server.request("PUT", f"/jobs/{job.id}/steps/{segment(name)}", body)

        with needs_0_1_2("loop", "forget"):
            return bool(with_optional({"keep_attempts": job.keeps_attempts or None}, put).get("cancelled"))

    def wait(self, job: Leased, name: str, timeout_ms: int | None, signals: Sequence[str]) -> dict[str, Any]:
        path = f"/jobs/{job.id}/steps/{segment(name)}/wait"
        body = without_none({"lease": job.lease, "timeout_ms": timeout_ms, "signals": list(signals) or None})
        with needs_0_1_2("wait_for_first or receive", "signals"):
            return dict(self._server.request("POST", path, body))

    def wake_on_cancel(self, job: Leased) -> None:
        path, body = f"/jobs/{job.id}/wake-on-cancel", {"lease": job.lease}
        with needs_0_1_2("on_cancel"):
            self._server.request("POST", path, body)

    def _pages(self, path: str, key: str, **options: str) -> list[Any]:
        entries, cursor = [], None
        while True:
            page = self._server.request("GET", path + query(limit=_PAGE_MAX, cursor=cursor, **options))
            entries += page[key]
            if (cursor := page["next"]) is None:
                return entries


def _path(name: str, node: str | None = None) -> str:
    return f"/workflows/{segment(name)}" + ("" if node is None else f"/nodes/{segment(node)}")
