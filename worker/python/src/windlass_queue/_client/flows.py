"""Sends the requests about workflows and steps to one namespace of a server."""

import time
from collections.abc import Mapping, Sequence
from concurrent import futures
from functools import partial
from typing import Any

from .._core import ON_CANCEL_HEADER, Leased, Member, OutgoingJob, OutgoingSignal, encode_json, gap_test, without_none
from .._errors import Dead, Unreachable, WindlassError, ignoring
from .._transport import Connection, Repeatable, needs_0_1_2, outlast, query, segment, with_optional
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
        with needs_0_1_2("a workflow with a deadline or on_failure", "deadline_ms", "on_failure"):
            return dict(self.repeat("POST", "/workflows", Repeatable(encode_json(body))))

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

    def signal_node(self, name: str, node: str, signal: OutgoingSignal) -> bool:
        with needs_0_1_2("a signal for a node"):
            return self.signal(_path(name, node), signal)

    def signal(self, path: str, signal: OutgoingSignal, queue: str | None = None) -> bool:
        # An older server would ignore the turn.
        if signal.turn is not None and self.now_ms() is None:
            raise WindlassError("turn needs a server of version 0.1.3 or later", "unsupported")
        path += f"/signals/{segment(signal.name)}{query(queue=queue, turn=signal.turn)}"
        return not self.repeat("POST", path, signal.data, signal.key)["duplicate"]

    def repeat(self, method: str, path: str, body: bytes | None = None, key: str | None = None) -> Any:
        """Sends a request that is safe to repeat, with an optional idempotency key."""
        headers = without_none({"Idempotency-Key": key})
        return outlast(self._server, lambda: self._server.request(method, path, body, headers=headers))

    def now_ms(self) -> int | None:
        with ignoring("unknown_route"):
            return int(self.repeat("GET", "/time")["now_ms"])
        return None

    def retry(self, name: str) -> int:
        count: int = self._server.request_once("POST", f"{_path(name)}/retry", wait=_RETRY_WAIT)["count"]
        return count

    def results(self, name: str, node: str) -> list[Any]:
        return self.pages(f"{_path(name, node)}/results", "results")

    def add(self, name: str, node: str, members: Sequence[Member], key: str | None, offset: int | None) -> None:
        data = b'{"jobs":[%b]}' % b",".join(member.data for member in members)
        method, end = ("POST", "") if offset is None else ("PUT", f"/{offset}")
        self.repeat(method, f"{_path(name, node)}/jobs{end}", Repeatable(data), key)

    def close(self, name: str, node: str) -> int:
        return int(self.repeat("POST", f"{_path(name, node)}/close")["count"])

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
        def put(optional: dict[str, Any]) -> Any:
            body = {"lease": job.lease, **members, "abandon": None, **optional}
            if "abandon" not in optional:
                # The next turn must not inherit the deadlines of these waits.
                body["forget"] = body["forget"] | {"waits": body["forget"]["waits"] + members["abandon"]}
            data = b'{"value":%b,%b' % (value, encode_json(without_none(body))[1:])
            return self._server.request("PUT", f"/jobs/{job.id}/steps/{segment(name)}", data)

        optional = {"keep_attempts": job.keeps_attempts or None, "abandon": members.get("abandon") or None}
        with needs_0_1_2("loop", "forget"), needs_0_1_2("close_series", "close", version="0.1.3"):
            return dict(with_optional(optional, put))

    def wait(self, job: Leased, waits: list[dict[str, Any]], members: dict[str, Any]) -> list[dict[str, Any]]:
        self.flush(job)
        post = partial(self._server.request, "POST")
        with ignoring("unknown_route"):
            path, request = f"/jobs/{job.id}/waits", {"lease": job.lease, "waits": waits, **members}
            optional = {"keep_attempts": True} if job.keeps_attempts else {}
            return list(with_optional(optional, lambda known: post(path, request | known))["ended"])
        body = {"lease": job.lease, **waits[0]}
        if "until_ms" in body:
            body["timeout_ms"] = max(body.pop("until_ms") - int(time.time() * 1000), 0)
        with needs_0_1_2("wait_for_first or receive", "signals"):
            wait = post(f"/jobs/{job.id}/steps/{segment(name := body.pop('name'))}/wait", body)
        if wait["state"] == "saved":
            raise Dead(f"a step and a wait are both named {name!r}, which needs a server of version 0.1.2 or later")
        return [] if wait["state"] == "suspended" else [wait]

    def check_waits(self, job: Leased, waits: list[dict[str, Any]], members: dict[str, Any]) -> dict[str, Any]:
        body = {"lease": job.lease, "waits": waits, "suspend": False, **members}
        return dict(self._server.request("POST", f"/jobs/{job.id}/waits", body))

    def wake_on_cancel(self, job: Leased) -> None:
        path, body = f"/jobs/{job.id}/wake-on-cancel", {"lease": job.lease}
        with needs_0_1_2("on_cancel"):
            self._server.request("POST", path, body)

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
