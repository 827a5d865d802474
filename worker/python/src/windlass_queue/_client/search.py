"""Defines the selection and the entries of `list_jobs`, and the requests that list, count and change such jobs."""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import Any, Literal, Protocol, TypedDict, get_args

from .._core import queue_name, refuse_unknown
from .._errors import WindlassError, ignoring
from .._quantities import time_of
from .._transport import Connection, query, segment
from .foreign import ForeignTask, is_task
from .polling import from_view

State = Literal["scheduled", "ready", "running", "retrying", "succeeded", "dead", "cancelled", "expired"]
BulkAct = Literal["cancel", "retry", "delete"]

#: The jobs of one page. They have their payloads, so a page can be large.
_PAGE_MAX = 100
#: How many jobs a list remembers in order to yield each once. They take about 150 MB.
_REMEMBERED_MAX = 1_000_000
#: How long one request waits for the server's scan, in seconds.
_SCAN_WAIT = 2
#: The first and the longest pause between two requests about a bulk operation, in seconds.
_POLL_MIN, _POLL_MAX = 0.01, 0.5
#: The states whose jobs each queue counts, so that no scan is needed.
_COUNTED_STATES = ("scheduled", "ready", "running", "retrying", "dead")


class HasKind(Protocol):
    """A job type."""

    kind: str


class SearchOptions(TypedDict, total=False):
    """The arguments of `list_jobs` and the other methods that select jobs. A job must match all of them."""

    queue: str | None
    state: State | None
    kind: str | HasKind | ForeignTask | None
    #: A filter, such as `args.user:7 age>10m`.
    filter: str | None


@dataclasses.dataclass(frozen=True)
class ListedJob:
    """A job at the moment of a search. `job_type.handle(job.id)` cancels, retries or awaits it."""

    id: str
    """The job's id."""
    queue: str
    """The job's queue."""
    kind: str
    """The kind. For a message it is the topic."""
    state: str
    """One of the states in `Status.state`."""
    payload: Any
    """The payload as plain JSON values."""
    attempt: int
    """The number of attempts used, including a running one."""
    enqueued_at: datetime
    """When the job was enqueued, in UTC."""
    reason: str
    """Why the job is in this state, for example its last error."""


def listed(view: Mapping[str, Any]) -> ListedJob:
    return from_view(ListedJob, view, enqueued_at=time_of(view["enqueued_at"]))


@dataclasses.dataclass(frozen=True)
class Search:
    """Checked `SearchOptions`."""

    queue: str | None
    state: str | None
    kind: str | None
    filter: str | None

    @classmethod
    def parse(cls, options: Mapping[str, Any]) -> Search:
        refuse_unknown(options, SearchOptions)
        queue, state, kind, filter = map(options.get, ("queue", "state", "kind", "filter"))
        kind = kind.module_path if is_task(kind) else getattr(kind, "kind", kind)
        if state is not None and state not in get_args(State):
            raise ValueError(f"state must be one of {', '.join(get_args(State))}, not {state!r}")
        if not isinstance(kind, str | None) or kind == "":
            raise TypeError(f"kind must be a job type or its kind, not {kind!r}")
        if not isinstance(filter, str | None):
            raise TypeError(f'filter must be a string such as "age>10m", not {filter!r}')
        return cls(None if queue is None else queue_name(queue), state, kind, filter or None)

    def pages(self, server: Connection) -> Iterator[list[dict[str, Any]]]:
        # A job that the caller retries or postpones moves to a later page, and the list would never end.
        seen: set[str] = set()
        cursor = None
        while page := _get(server, "/jobs" + query(filter=self._terms(), limit=_PAGE_MAX, cursor=cursor)):
            jobs = {key: job for job in page["jobs"] if (key := job["id"] + job["queue"]) not in seen}
            if len(seen) < _REMEMBERED_MAX:
                seen.update(jobs)
            yield list(jobs.values())
            if (cursor := page["next"]) is None:
                return

    def count(self, server: Connection) -> int:
        if self.queue is not None and self.state in _COUNTED_STATES and self.kind is None and self.filter is None:
            found = _get(server, f"/queues/{segment(self.queue)}")
            return int(found["queue"]["counts"][self.state]) if found else 0
        path = "/jobs/summary" + query(filter=self._terms(), within_ms=_SCAN_WAIT * 1000)
        # The scan continues with each request. Until it is complete, the counts are too low.
        while summary := _get(server, path, _SCAN_WAIT):
            if summary["scan"]["complete"]:
                return sum(summary["counts"].values())
        return 0

    def change(self, server: Connection, act: BulkAct) -> int:
        """Runs a bulk operation to its end, and returns the number of jobs that it has changed."""
        if self.queue is not None and not _get(server, f"/queues/{segment(self.queue)}"):
            return 0
        bulk, pause = server.request_once("POST", "/bulk", {"act": act, "filter": self._terms()}), _POLL_MIN
        while bulk["state"] in ("counting", "running"):
            time.sleep(pause)
            bulk, pause = server.request("GET", f"/bulk/{bulk['id']}"), min(2 * pause, _POLL_MAX)
        if bulk["state"] != "done":
            cause = bulk["error"] or "it was cancelled"
            raise WindlassError(
                f"the bulk operation {bulk['id']} ended after {bulk['done']} jobs: {cause}", "incomplete"
            )
        return int(bulk["done"])

    def is_empty(self) -> bool:
        return not (self._terms() or "").strip()

    def _terms(self) -> str | None:
        exact = {"queue": self.queue, "state": self.state, "kind": self.kind}
        terms = [f"{name}:{quoted(text)}" for name, text in exact.items() if text is not None]
        return " ".join([*terms, self.filter] if self.filter else terms) or None


def _get(server: Connection, path: str, wait: float = 0) -> Any:
    """Returns `None` for an unknown queue, because a queue exists only from its first job on."""
    with ignoring("not_found"):
        return server.request("GET", path, wait=wait)
    return None


def quoted(text: str) -> str:
    """Returns a value for a filter, in which no character has a special meaning."""
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'
