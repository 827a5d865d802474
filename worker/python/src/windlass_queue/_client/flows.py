"""Sends the requests about workflows and steps to one namespace of a server."""

from collections.abc import Mapping, Sequence
from concurrent import futures
from functools import partial
from typing import Any

from .._core import (
    ON_CANCEL_HEADER,
    Cost,
    Leased,
    Member,
    OutgoingJob,
    OutgoingSignal,
    encode_json,
    gap_test,
    with_member,
    without_none,
)
from .._errors import Unreachable, ignoring
from .._transport import Connection, Repeatable, outlast, query, segment
from .output_sender import OutputSender

#: The server's limit for the entries of a page.
_PAGE_MAX = 1_000
#: How long the server may take to retry the dead jobs of a workflow, in seconds.
_RETRY_WAIT = 3600


class ServerFlows:
    """The `Flows` of a real server."""

    def __init__(self, server: Connection) -> None:
        self._server, self.urls = server, server.settings.urls
        self.output = OutputSender(server)

    def start(self, body: dict[str, Any], jobs: Mapping[str, OutgoingJob[Any]]) -> dict[str, Any]:
        return dict(self.repeat("POST", "/workflows", Repeatable(encode_json(body))))

    def view(self, name: str, wait: float | None = None) -> dict[str, Any] | None:
        path = _path(name) + ("" if wait is None else f"/wait{query(timeout_ms=int(wait * 1000))}")
        with ignoring("timeout"):
            return dict(self._server.request("GET", path, wait=wait or 0))
        return None

    def cancel(self, name: str) -> None:
        self._server.request("POST", f"{_path(name)}/cancel")

    def terminate(self, name: str) -> None:
        self._server.request("POST", f"{_path(name)}/terminate")

    def delete(self, name: str) -> None:
        # A repeated request could delete a new workflow with this name.
        self._server.request_once("DELETE", _path(name))

    def signal_node(self, name: str, node: str, signal: OutgoingSignal) -> bool:
        return self.signal(_path(name, node), signal)

    def signal(self, path: str, signal: OutgoingSignal, queue: str | None = None) -> bool:
        path += f"/signals/{segment(signal.name)}{query(queue=queue, turn=signal.turn)}"
        return not self.repeat("POST", path, signal.data, signal.key)["duplicate"]

    def repeat(self, method: str, path: str, body: bytes | None = None, key: str | None = None) -> Any:
        """Sends a request that is safe to repeat, with an optional idempotency key."""
        headers = without_none({"Idempotency-Key": key})
        return outlast(self._server, lambda: self._server.request(method, path, body, headers=headers))

    def now_ms(self) -> int:
        return int(self.repeat("GET", "/time")["now_ms"])

    def retry(self, name: str) -> int:
        return int(self._server.request_once("POST", f"{_path(name)}/retry", wait=_RETRY_WAIT)["count"])

    def results(self, name: str, node: str) -> list[Any]:
        return self.pages(f"{_path(name, node)}/results", "results")

    def add(self, name: str, node: str, members: Sequence[Member], key: str | None, offset: int | None) -> None:
        data = b'{"jobs":[%b]}' % b",".join(member.data for member in members)
        method, end = ("POST", "") if offset is None else ("PUT", f"/{offset}")
        self.repeat(method, f"{_path(name, node)}/jobs{end}", Repeatable(data), key)

    def close(self, name: str, node: str) -> int:
        return int(self.repeat("POST", f"{_path(name, node)}/close")["count"])

    def cancel_children(self, job: Leased, step: str) -> None:
        self._server.request("POST", f"/jobs/{job.id}/children/{segment(step)}/cancel", {"lease": job.lease})

    def emit(self, job: Leased, event: bytes | None) -> None:
        self.output.add(job, event)

    def flush(self, job: Leased, with_progress: bool = True) -> None:
        sent = self.output.flush(job, with_progress)
        if sent and not futures.wait([sent], self._server.settings.timeout).done:
            raise Unreachable("the server has not confirmed the job's output", "unreachable")

    def steps(self, job: Leased) -> list[dict[str, Any]]:
        read = partial(self.pages, f"/jobs/{job.id}/steps", "steps", queue=job.queue)

        entries = read()
        # Of the signals that arrive between two pages, only some may be listed, and `receive` would skip the others.
        if len(entries) > _PAGE_MAX and (is_in_gap := gap_test(entries)):
            entries += filter(is_in_gap, read())
        return entries

    def save(self, job: Leased, name: str, value: bytes, members: dict[str, Any]) -> dict[str, Any]:
        body = {"keep_attempts": job.keeps_attempts or None, "lease": job.lease, **members}
        data = with_member(without_none(body | {"abandon": members.get("abandon") or None}), b"value", value)
        return dict(self._server.request("PUT", f"/jobs/{job.id}/steps/{segment(name)}", data))

    def wait(self, job: Leased, waits: list[dict[str, Any]], members: dict[str, Any]) -> list[dict[str, Any]]:
        self.flush(job)
        body = {"lease": job.lease, "waits": waits, **members, "keep_attempts": job.keeps_attempts or None}
        return list(self._server.request("POST", f"/jobs/{job.id}/waits", without_none(body))["ended"])

    def check_waits(self, job: Leased, waits: list[dict[str, Any]], members: dict[str, Any]) -> dict[str, Any]:
        body = {"lease": job.lease, "waits": waits, "suspend": False, **members}
        return dict(self._server.request("POST", f"/jobs/{job.id}/waits", body))

    def draw(self, job: Leased, step: str, number: int, cost: Cost) -> dict[str, Any]:
        body = {"lease": job.lease, "step": step, "try": number, "budget": cost.budget, "amounts": cost.amounts}
        return dict(self._server.request("POST", f"/jobs/{job.id}/draws", body))

    def correct(self, job: Leased, draw: str, used: dict[str, float]) -> None:
        self._server.request("PUT", f"/jobs/{job.id}/draws/{segment(draw)}", {"lease": job.lease, "used": used})

    def wake_on_cancel(self, job: Leased) -> None:
        self._server.request("POST", f"/jobs/{job.id}/wake-on-cancel", {"lease": job.lease})

    def is_cancel_requested(self, job: Leased) -> bool:
        headers = self._server.request("GET", f"/jobs/{job.id}{query(queue=job.queue)}")["headers"]
        return dict(headers).get(ON_CANCEL_HEADER) == "requested"

    def pages(self, path: str, key: str, **options: str) -> list[Any]:
        entries, cursor = [], None
        while True:
            page = self._server.request("GET", path + query(limit=_PAGE_MAX, cursor=cursor, **options))
            entries += page[key]
            if (cursor := page["next"]) is None:
                return entries


def _path(name: str, node: str | None = None) -> str:
    return f"/workflows/{segment(name)}" + ("" if node is None else f"/nodes/{segment(node)}")
