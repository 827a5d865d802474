"""Collects subscriptions, schedules, limits, budgets, retention and failure hooks, and stores them on the server."""

from __future__ import annotations

import contextlib
import gc
import weakref
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import Any, Literal, NamedTuple, TypedDict
from zoneinfo import ZoneInfo

from .._client import ForeignTask, is_task, task_adapter
from .._core import (
    Budget,
    Origin,
    OutgoingJob,
    Rates,
    check_range,
    check_string,
    encode_rates,
    log,
    queue_name,
    refuse_unknown,
    without_none,
)
from .._errors import WindlassError, ignoring, is_transient, malformed
from .._quantities import Duration, encode_settings, milliseconds, start_rate, timestamp_ms
from .._transport import Connection, segment
from .._workflows import Workflow
from .handlers import hook_kind

#: The header with the name of the application that has declared a schedule. In a workflow, each job has it.
_DECLARED_BY = "windlass-declared-by"

#: The declarations of every `Windlass` of the process.
_instances: weakref.WeakSet[Declarations] = weakref.WeakSet()


class Retention(TypedDict, total=False):
    """The arguments of `Windlass.retain`. An absent one stays as it is, and `None` restores the server's default."""

    succeeded: Duration | None
    cancelled: Duration | None
    expired: Duration | None
    dead: Duration | None
    max_bytes: int | str | None


class Limits(TypedDict, total=False):
    """The limits of `Windlass.put_limit`, which `Windlass.limit` describes."""

    at_once: int | None
    rate: str | None
    burst: int | None
    weight: int | None
    in_order: bool | None
    dead_blocks: bool | None
    inherit: bool


class Timing(TypedDict, total=False):
    """The options of `Windlass.schedule` and `Windlass.put_schedule`."""

    cron: str | None
    every: Duration | None
    zone: str | ZoneInfo | None
    catch_up: Literal["latest", "skip", "all"] | None
    catch_up_max: int | None
    overlap: Literal["allow", "skip", "retry", "queue", "cancel"] | None
    spread: Duration | None
    from_: datetime | None
    until: datetime | None


def schedule_name(name: str) -> str:
    if not check_string("the name of a schedule", name).strip():
        raise ValueError("the name of the schedule is empty")
    return name.strip()


class Declaration(NamedTuple):
    """One request. The limits and the retention of a queue share one."""

    descriptions: list[str]
    path: str
    body: dict[str, Any]
    queue: str | None = None

    def has_outcomes(self) -> bool:
        """Whether the server decides which of its values to store, and reports that."""
        return self.queue is not None or "rates" in self.body

    def restricted(self, queues: Collection[str]) -> set[str]:
        """Returns those of the queues whose jobs must not run before it is stored."""
        if "rates" in self.body:
            return {*queues}
        is_needed = self.body.keys() & {"limits", "kinds", "groups", "on_failure"}
        return {it for it in queues if it == self.queue and is_needed}


def hooks_request(queue: str, kinds: Sequence[str]) -> Declaration:
    """Returns the request that gives these kinds their failure hooks in a queue."""
    descriptions = [f"the failure hook of the kind {kind} in {queue}" for kind in kinds]
    body = {"on_failure": {kind: hook_kind(kind) for kind in kinds}}
    return Declaration(descriptions, f"/queues/{segment(queue)}/declarations", body, queue)


def limit_request(queue: str, kind: str | None, group: str | None, limits: Mapping[str, Any]) -> Declaration:
    """Returns the request that stores limits, which are the other arguments of `Windlass.limit`."""
    body = without_none(limits)
    rate, burst = body.pop("rate", None), body.pop("burst", None)
    if kind is not None and group is not None:
        raise ValueError("a limit applies to a kind or to a group, not both")
    if burst is not None and rate is None:
        raise ValueError("burst needs a rate")
    if group is None:
        body = {name: value for name, value in body.items() if value is not False and name != "inherit"}
        if misplaced := sorted(body.keys() - {"at_once"}):
            raise ValueError(f'{misplaced[0]} applies only to groups; add group="*" or the name of a group')
    if rate is not None:
        body["rate"] = start_rate(rate) | without_none({"burst": burst})
    queue = queue_name(queue)
    if group is not None:
        subject, body = f"the group {group} in {queue}", {"groups": [{"groups": group, **body}]}
    elif kind is not None:
        subject, body = f"the kind {kind} in {queue}", {"kinds": [{"kind": kind, **body}]}
    else:
        subject, body = f"the queue {queue}", {"limits": body}
    return Declaration([f"the limit of {subject}"], f"/queues/{segment(queue)}/declarations", body, queue)


class Declarations:
    """The settings that an application declares. Each is stored with one request, which is safe to repeat."""

    def __init__(self, name: str | None, origin: Origin) -> None:
        if name is not None and not (isinstance(name, str) and name.strip() and name.isprintable()):
            raise ValueError(f"the name of an application must be a line of text such as 'shop', not {name!r}")
        self.name = name and name.strip()
        self._origin = origin
        #: They are compared with `_origin` only when they are stored, because the environment may be loaded late.
        self._scheduled_jobs: list[OutgoingJob[Any]] = []
        #: The key is the path.
        self._declared: dict[str, Declaration] = {}
        #: The topics and the filter of each queue that has subscribers.
        self.subscriptions: dict[str, dict[str, Any]] = {}
        #: The default queue of each kind that has a failure hook.
        self.hooks: dict[str, str] = {}
        _instances.add(self)

    def require_name(self) -> None:
        if self.name is None:
            raise ValueError('pruning needs a name that marks the schedules of the application: Windlass(name="shop")')

    def _add(self, description: str, path: str, queue: str | None = None) -> dict[str, Any]:
        """Returns the body of the request that stores the declaration."""
        declaration = self._declared.setdefault(path, Declaration([], path, {}, queue))
        if description in declaration.descriptions:
            raise ValueError(f"{description} is declared twice")
        declaration.descriptions.append(description)
        return declaration.body

    def _add_to_queue(self, description: str, queue: str) -> dict[str, Any]:
        return self._add(description, f"/queues/{segment(queue)}/declarations", queue)

    def subscribe(self, queue: str, topics: list[str], filter: str) -> None:
        # The server keeps one list of topics and one filter for each queue.
        if (body := self.subscriptions.get(queue)) is None:
            body = self._add(f"the subscription of the queue {queue}", f"/subscriptions/{segment(queue)}")
            body.update(topics=[], filter=filter)
        if body["filter"] != filter:
            raise ValueError(f"all subscribers of the queue {queue} must have the same filter; use another queue")
        body["topics"] += topics
        self.subscriptions[queue] = body

    def schedule(
        self, name: str, job: OutgoingJob[Any] | Workflow[Any] | ForeignTask, timing: Mapping[str, object]
    ) -> None:
        body = _schedule_body(name, job, timing)
        if self.name is not None:
            for marked in _jobs_of(body):
                marked["headers"] = {**marked.get("headers", {}), _DECLARED_BY: self.name}
        self._add(f"the schedule {name}", f"/schedules/{segment(name)}").update(body)
        self._scheduled_jobs += _outgoing_jobs(job)

    def put_schedule(self, server: Connection, name: str, job: object, timing: Mapping[str, object]) -> None:
        """Stores a schedule without declaring it, and without the application's name."""
        body = _schedule_body(name, job, timing)
        for it in _outgoing_jobs(job):
            self._origin.warn_if_foreign(it.kind, it._origin)
        server.request("PUT", f"/schedules/{segment(name)}", body)

    def limit(self, limit: Declaration) -> None:
        declared = self._add(limit.descriptions[0], limit.path, limit.queue)
        for key, value in limit.body.items():
            declared[key] = [*declared.get(key, ()), *value] if isinstance(value, list) else value

    def put_limit(self, servers: Sequence[Connection], limit: Declaration) -> None:
        """Stores a limit as an operator's, without declaring it."""
        (description,) = limit.descriptions
        if limit.path in self._declared and description in self._declared[limit.path].descriptions:
            raise ValueError(
                f"{description} is declared, so apply() would replace it again; remove the call of limit()"
            )
        for server in servers:
            server.request("POST", limit.path, limit.body | {"apply": True, "as_declaration": False})

    def budget(self, name: str, rates: Rates | None, per_group: Rates | None) -> Budget:
        name = check_string("the name of a budget", name).strip()
        if not name:
            raise ValueError("the name of the budget is empty")
        if encoded := encode_rates(rates) + encode_rates(per_group, "*"):
            self._add(f"the budget {name}", f"/budgets/{segment(name)}/declarations")["rates"] = encoded
        return Budget(name)

    def limit_length(self, queue: str, max_length: int | None, max_bytes: int | str | None) -> None:
        if max_length is not None:
            check_range("max_length", max_length, 0, 2**64 - 1)
        body = {"max_length": max_length, **encode_settings({"max_bytes": max_bytes})}
        queue = queue_name(queue)
        self._add_to_queue(f"the length limit of the queue {queue}", queue)["length"] = body

    def retain(self, queue: str, retention: Mapping[str, Any]) -> None:
        refuse_unknown(retention, Retention)
        if not retention:
            raise TypeError(f"retain needs at least one of {', '.join(sorted(Retention.__optional_keys__))}")
        queue = queue_name(queue)
        body = encode_settings(retention)
        self._add_to_queue(f"the retention of the queue {queue}", queue)["retention"] = body

    def listed(self, is_first: bool, served: Collection[str] = ()) -> list[Declaration]:
        """A schedule must fire only once, so it is stored only in the first of an application's namespaces.

        A worker takes all its kinds from each of the `served` queues, so those get all failure hooks.
        """
        for job in self._scheduled_jobs:
            self._origin.warn_if_foreign(job.kind, job._origin)
        listed = [it for it in self._declared.values() if is_first or not it.path.startswith("/schedules/")]
        for queue in sorted({*self.hooks.values(), *served}) if self.hooks else ():
            kinds = [kind for kind, own in self.hooks.items() if own == queue or queue in served]
            listed.append(hooks_request(queue, kinds))
        return listed

    def store(self, server: Connection, *, is_first: bool) -> list[str]:
        """Stores the declarations as an operator would, and returns their descriptions."""
        if is_first:
            self.refuse_foreign_schedules(server)
        for declaration in (listed := self.listed(is_first)):
            try:
                if not declaration.has_outcomes():
                    server.request("PUT", declaration.path, declaration.body)
                    continue
                for it in server.request("POST", declaration.path, declaration.body | {"apply": True})["declarations"]:
                    if it.get("warning"):
                        log.warning("%s", it["warning"])
            except WindlassError as error:
                if is_transient(error):
                    raise
                raise refusal_of(declaration, error) from None
        return [description for it in listed for description in it.descriptions]

    def refuse_foreign_schedules(self, server: Connection) -> None:
        """Raises if a declared schedule would replace that of another application."""
        if self.name is None or not any(path.startswith("/schedules/") for path in self._declared):
            return
        stored = []
        # The token may not be allowed to read schedules, and the next request reports any other error.
        with contextlib.suppress(WindlassError):
            stored = _schedules_in(server.send("GET", "/schedules"))
        for schedule in stored:
            others = _owners_of(schedule) - {None, self.name}
            if others and f"/schedules/{segment(schedule['name'])}" in self._declared:
                problem = f"the schedule {schedule['name']} belongs to the application {others.pop()}"
                raise WindlassError(f"{problem}; rename yours, or delete that one first", "conflict", 409)


def refusal_of(declaration: Declaration, error: WindlassError) -> WindlassError:
    return WindlassError(f"cannot store {', '.join(declaration.descriptions)}: {error}", error.code, error.status)


def _schedules_in(response: Any) -> list[dict[str, Any]]:
    if not isinstance(response, list):
        raise malformed("the response is not a list of schedules")
    return response


def _owners_of(schedule: dict[str, Any]) -> set[str | None]:
    return {(job.get("headers") or {}).get(_DECLARED_BY) for job in _jobs_of(schedule)}


def prune_schedules(server: Connection, declarations: Sequence[Declarations]) -> list[str]:
    """Deletes the schedules that have the name of one of these applications and that are no longer declared.

    Objects with the same name are parts of one application, even if the caller has passed only one of them.
    """
    owners = {it.name for it in declarations} - {None}
    gc.collect()  # An object that the application has replaced may still be in a reference cycle.
    namesakes = [it for it in _instances if it.name in owners and it._origin.may_overlap(declarations[0]._origin)]
    declared = {path for it in (*declarations, *namesakes) for path in it._declared}
    deleted = []
    for schedule in _schedules_in(server.request("GET", "/schedules")):
        path = f"/schedules/{segment(schedule['name'])}"
        if path in declared or not _owners_of(schedule) & owners:
            continue
        with ignoring("not_found"):  # An earlier try or another deployment has deleted it.
            server.request("DELETE", path)
        log.info("deleted the schedule %s, which is no longer declared", schedule["name"])
        deleted.append(schedule["name"])
    return deleted


def _jobs_of(schedule: dict[str, Any]) -> list[dict[str, Any]]:
    """Returns the parts of a schedule's body that have the keys of a job."""
    if "workflow" not in schedule:
        return [schedule]
    return [node for node in schedule["workflow"]["nodes"].values() if "batch" not in node]


def _outgoing_jobs(job: object) -> list[OutgoingJob[Any]]:
    jobs = [node._job for node in job._nodes] if isinstance(job, Workflow) else [job]
    return [it for it in jobs if isinstance(it, OutgoingJob)]


def _schedule_body(name: str, job: object, timing: Mapping[str, Any]) -> dict[str, Any]:
    refuse_unknown(timing, Timing)
    body: dict[str, Any] = {}
    for option, value in without_none(timing).items():
        if option in ("every", "spread"):
            body[f"{option}_ms"] = milliseconds(value, option)
        elif option in ("from_", "until"):
            body[option.rstrip("_")] = timestamp_ms(value, option)
        else:
            body[option] = str(value) if option == "zone" else value
    if ("cron" in body) == ("every_ms" in body):
        raise ValueError(f"the schedule {name} needs either cron or every")
    return _scheduled(job) | body


def _scheduled(job: object) -> dict[str, Any]:
    """Returns the keys that say what a schedule starts."""
    if isinstance(job, Workflow):
        return {"workflow": job._body_for_schedule()}
    if is_task(job):
        job, _ = task_adapter().job_around_nodes(job, (), {})
    if not isinstance(job, OutgoingJob):
        raise TypeError(f"a schedule takes a job such as report.job(...) or a workflow, not {type(job).__name__}")
    for option in ("delay", "run_at", "expires_in", "id", "idempotency_key", "tx"):
        if getattr(job, option) is not None and getattr(job, option) is not False:
            if option == "run_at" and job._run_at_name != option:
                # Django's `using` ignores `None`.
                raise ValueError(f"a scheduled task cannot have {job._run_at_name}; pass the task without it")
            unset = False if option == "tx" else None
            raise ValueError(f"a scheduled job cannot have {option}; remove it with using({option}={unset})")
    return job._body()
