"""Collects subscriptions, schedules and limits, and stores them on the server."""

from __future__ import annotations

import logging
from typing import Any, NamedTuple

from ._errors import WindlassError
from ._http import Connection, is_transient, segment
from ._options import OutgoingJob, without_none
from ._quantities import Duration, milliseconds, start_rate

log = logging.getLogger("windlass")


class _Declaration(NamedTuple):
    path: str
    body: dict[str, Any]


class Declarations:
    """The settings that an application declares. Each is stored with one `PUT`, which is safe to repeat."""

    def __init__(self) -> None:
        #: The key describes the declaration in messages.
        self._declared: dict[str, _Declaration] = {}
        #: The topics and the filter of each queue that has subscribers.
        self.subscriptions: dict[str, dict[str, Any]] = {}

    def _add(self, description: str, path: str, body: dict[str, Any]) -> None:
        if description in self._declared:
            raise ValueError(f"{description} is declared twice")
        self._declared[description] = _Declaration(path, body)

    def subscribe(self, queue: str, topics: list[str], filter: str) -> None:
        # The server keeps one list of topics and one filter for each queue.
        first = _Declaration(f"/subscriptions/{segment(queue)}", {"topics": [], "filter": filter})
        body = self._declared.setdefault(f"the subscription of the queue {queue}", first).body
        if body["filter"] != filter:
            raise ValueError(f"all subscribers of the queue {queue} must have the same filter; use another queue")
        body["topics"] += topics
        self.subscriptions[queue] = body

    def schedule(self, name: str, job: OutgoingJob[Any], every: Duration | None, **timing: str | None) -> None:
        if not isinstance(job, OutgoingJob):
            raise TypeError(f"a schedule takes a job such as report.job(...), not {type(job).__name__}")
        if (timing["cron"] is None) == (every is None):
            raise ValueError(f"the schedule {name} needs either cron or every")
        for option in ("delay", "run_at", "expires_in", "id", "idempotency_key", "tx"):
            if getattr(job, option) is not None:
                raise ValueError(f"a scheduled job cannot have {option}; remove it with using({option}=None)")
        every_ms = None if every is None else milliseconds(every, "every")
        body = job.body() | without_none({"every_ms": every_ms, **timing})
        self._add(f"the schedule {name}", f"/schedules/{segment(name)}", body)

    def limit(
        self, queue: str, kind: str | None, group: str | None, rate: str | None, burst: int | None, **limits: Any
    ) -> None:
        if kind is not None and group is not None:
            raise ValueError("a limit applies to a kind or to a group, not both")
        if burst is not None and rate is None:
            raise ValueError("burst needs a rate")
        body = without_none(limits)
        if group is None and (misplaced := sorted(body.keys() - {"at_once"})):
            raise ValueError(f'{misplaced[0]} applies only to groups; add group="*" or the name of a group')
        if rate is not None:
            body["rate"] = start_rate(rate) | without_none({"burst": burst})
        path = f"/queues/{segment(queue)}"
        if group is not None:
            self._add(f"the limit of the group {group} in {queue}", f"{path}/groups", {"groups": group, **body})
        elif kind is not None:
            self._add(f"the limit of the kind {kind} in {queue}", f"{path}/kinds", {"kind": kind, **body})
        else:
            self._add(f"the limit of the queue {queue}", f"{path}/limits", body)

    def store(self, server: Connection, *, skip_denied: bool = False) -> list[str]:
        """Stores the declarations and returns their descriptions. `skip_denied` turns status 403 into one warning."""
        stored, denied = [], []
        for description, (path, body) in self._declared.items():
            try:
                server.request("PUT", path, body)
                stored.append(description)
            except WindlassError as error:
                if is_transient(error):
                    raise
                if error.status != 403 or not skip_denied:
                    raise WindlassError(f"cannot store {description}: {error}", error.code, error.status) from None
                denied.append(description)
        if denied:
            advice = "run `windlass-worker --apply` with an operator's token when you deploy"
            log.warning("the access token may not store %s; %s", ", ".join(denied), advice)
        return stored
