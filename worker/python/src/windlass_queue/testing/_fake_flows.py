"""The workflows and steps of the fake. It follows the server's rules for edges, batches and waits."""

from __future__ import annotations

import collections
import dataclasses
import graphlib
import json
import uuid
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from .._errors import WindlassError
from .._flows import Member
from .._handle import RESULT_NOT_KEPT
from .._job import Job
from .._options import OutgoingJob, encode_json

if TYPE_CHECKING:
    from ._fake import Store, StoredJob

#: What each kind of edge does once the earlier node has ended. A missing state means waiting.
_EDGES = {
    "success": {"succeeded": "go", "cancelled": "cancelled", "skipped": "skipped"},
    "end": dict.fromkeys(("succeeded", "dead", "cancelled", "skipped"), "go"),
    "death": {"dead": "go", **dict.fromkeys(("succeeded", "cancelled", "skipped"), "skipped")},
}
_INPUT_BYTES_MAX = 4 * 1024 * 1024


class _UnusableInput(Exception):
    """The results of earlier jobs cannot be passed on."""


@dataclasses.dataclass(eq=False)
class _Node:
    name: str
    #: The node as in the body of `POST /workflows`.
    body: dict[str, Any]
    #: It is `None` for a batch.
    job: OutgoingJob[Any] | None
    #: `held`, `cancelled`, `skipped` or `dead` while the node has not started, and then `None`.
    unstarted: str | None
    is_open: bool
    members: list[StoredJob] = dataclasses.field(default_factory=list)
    keys: set[str] = dataclasses.field(default_factory=set)
    #: Why the node is dead without a job.
    error: str = ""

    def state(self) -> str:
        if self.unstarted is not None:
            return self.unstarted
        if self.is_open or any(member.view["ended_at"] is None for member in reversed(self.members)):
            return "running"
        counts = self.counts()
        return "dead" if counts["dead"] else "cancelled" if counts["cancelled"] else "succeeded"

    def counts(self) -> dict[str, int]:
        states = collections.Counter(member.view["state"] for member in self.members)
        return {"total": len(self.members)} | {state: states[state] for state in ("succeeded", "dead", "cancelled")}

    def results(self) -> list[Any]:
        return [member.view["result"] for member in self.members]

    def verdict(self, on: str) -> str:
        """Returns `go`, `held`, `cancelled` or `skipped` for a node behind an edge of this kind."""
        return "go" if on == "death" and self.counts()["dead"] else _EDGES[on].get(self.state(), "held")

    def output(self, on: str) -> Any:
        if self.job is None and (on == "death" or not self.body["batch"]["results"]):
            return self.counts()
        if on == "death":
            view = self.members[0].view if self.members else {"id": None, "reason": self.error}
            return {"id": view["id"], "error": view["reason"]}
        for member in self.members:
            if member.view["state"] == "succeeded" and member.view["reason"].startswith(RESULT_NOT_KEPT):
                raise _UnusableInput(f"the result of {self.name} cannot be passed on: {member.view['reason']}")
        return self.results() if self.job is None else next(iter(self.results()), None)

    def view(self) -> dict[str, Any]:
        errors = (member.view["reason"] for member in self.members if member.view["state"] == "dead")
        return {
            "name": self.name,
            "state": self.state(),
            "reason": "the batch is open" if self.is_open else next(errors, self.error),
            "after": self.body.get("after", []),
            "queues": [self.body["queue"]] if self.job else [],
            "kind": self.body.get("kind"),
            "job": self.members[0].view["id"] if self.job and self.members else None,
            "batch": None if self.job else self.counts(),
        }


@dataclasses.dataclass(eq=False)
class _Workflow:
    id: str
    name: str
    nodes: dict[str, _Node]
    #: The job that waits for the workflow and the key `parent` of the request, until the job is signalled.
    parent: tuple[StoredJob, dict[str, Any]] | None
    is_cancelled: bool = False

    def state(self) -> str:
        states = {node.state() for node in self.nodes.values()}
        ranked = (state for state in ("running", "dead", "cancelled") if state in states)
        return "cancelled" if self.is_cancelled else next(ranked, "succeeded")


class FakeFlows:
    """The `Flows` of the fake. It uses the lock of the store."""

    def __init__(self, store: Store) -> None:
        self._store = store
        #: Each workflow is listed under its name and its id.
        self._workflows: dict[str, _Workflow] = {}

    def settle(self) -> bool:
        """Starts the nodes and signals the parents that may go on. Returns whether anything has changed."""
        has_changed = False
        while sum(map(self._advance, dict.fromkeys(self._workflows.values()))):
            has_changed = True
        return has_changed

    def _advance(self, workflow: _Workflow) -> bool:
        has_changed = False
        for node in (node for node in workflow.nodes.values() if node.unstarted == "held"):
            verdicts = {workflow.nodes[edge["node"]].verdict(edge["on"]) for edge in node.body["after"]}
            node.unstarted = next((state for state in ("cancelled", "skipped", "held") if state in verdicts), None)
            has_changed |= node.unstarted != "held"
            if node.unstarted is None and node.job is not None:
                try:
                    self._enqueue(workflow, node, node.job, node.body | {"payload": _fitting(_input(workflow, node))})
                except _UnusableInput as error:
                    node.unstarted, node.error = "dead", str(error)
        return self._advance_parent(workflow) or has_changed

    def _advance_parent(self, workflow: _Workflow) -> bool:
        if workflow.parent is None:
            return False
        job, parent = workflow.parent
        node = workflow.nodes[parent["node"]]
        verdict = "cancelled" if workflow.is_cancelled else node.verdict(parent["on"])
        has_ended = job.view["state"] in ("succeeded", "cancelled")
        if verdict == "held" and not has_ended:
            return False
        workflow.parent = None
        if has_ended:
            self._cancel(workflow)
        elif verdict != "go":
            self._deliver(job, parent["step"], {"error": "the batch was cancelled"})
        else:
            try:
                self._deliver(job, parent["step"], _fitting({"result": node.output(parent["on"])}))
            except _UnusableInput as error:
                self._deliver(job, parent["step"], {"error": str(error)})
        return True

    def _enqueue(self, workflow: _Workflow, node: _Node, job: OutgoingJob[Any], body: dict[str, Any]) -> None:
        id, place = str(uuid.uuid4()), f"{workflow.id}/{list(workflow.nodes).index(node.name)}/{len(node.members)}"
        headers = body.get("headers", {}) | {"windlass-workflow": place}
        self._store.record(dataclasses.replace(job, id=id), id, encode_json(body | {"headers": headers}))
        node.members.append(self._store.stored(id, job.queue))

    def _find(self, name: str) -> _Workflow:
        if name not in self._workflows:
            raise WindlassError(f"there is no workflow {name}", "not_found", 404)
        return self._workflows[name]

    def _node(self, name: str, node: str, *, must_be_batch: bool = False) -> _Node:
        for number, found in enumerate(self._find(name).nodes.values()):
            if node in (found.name, str(number)):
                if must_be_batch and found.job is not None:
                    raise _conflict(f"the node {found.name} is not a batch")
                return found
        raise WindlassError(f"the workflow {name} has no node {node}", "not_found", 404)

    def start(self, body: dict[str, Any], jobs: Mapping[str, OutgoingJob[Any]]) -> dict[str, Any]:
        body = json.loads(encode_json(body))
        _refuse_cycles(body["nodes"])
        with self._store.lock:
            parent = body.get("parent")
            name = f"{parent['job']}:{parent['step']}" if parent else body["name"]
            if not (duplicate := name in self._workflows):
                nodes = {
                    key: _Node(key, node, jobs.get(key), "held" if key in jobs else None, key not in jobs)
                    for key, node in body["nodes"].items()
                }
                waiting = (self._store.stored(parent["job"], None), parent) if parent else None
                workflow = _Workflow(str(uuid.uuid4()), name, nodes, waiting)
                self._workflows[name] = self._workflows[workflow.id] = workflow
                self._advance(workflow)
            return {"id": self._workflows[name].id, "name": name, "duplicate": duplicate}

    def view(self, name: str, wait: float | None = None) -> dict[str, Any] | None:
        with self._store.lock:
            self.settle()
            workflow = self._find(name)
            nodes = [node.view() for node in workflow.nodes.values()]
            if wait is not None and workflow.state() == "running":
                # No worker exists, so waiting could never succeed.
                running = ", ".join(node["name"] for node in nodes if node["state"] == "running")
                advice = "close its batches, and call run_all() before waiting for it"
                raise TimeoutError(f"the workflow {workflow.name} still waits for {running}; {advice}")
            return {"id": workflow.id, "name": workflow.name, "state": workflow.state(), "nodes": nodes}

    def cancel(self, name: str) -> None:
        with self._store.lock:
            self.settle()
            if self._find(name).state() == "succeeded":
                raise _conflict(f"the workflow {name} has succeeded")
            self._cancel(self._find(name))

    def _cancel(self, workflow: _Workflow) -> None:
        workflow.is_cancelled = True
        for node in workflow.nodes.values():
            if node.unstarted == "held" or node.is_open:
                node.unstarted, node.is_open = "cancelled", False
        for member in (member for node in workflow.nodes.values() for member in node.members):
            if member.view["state"] == "ready":
                self._store.cancel(member.view["id"], member.view["queue"])

    def retry(self, name: str) -> int:
        with self._store.lock:
            if (workflow := self._find(name)).state() == "cancelled":
                raise _conflict(f"the workflow {name} was cancelled")
            dead = [it.view for node in workflow.nodes.values() for it in node.members if it.view["state"] == "dead"]
            if not dead and workflow.state() == "dead":
                raise _conflict(f"the workflow {name} has no job to retry")
            for view in dead:
                self._store.retry(view["id"], view["queue"], True)
            return len(dead)

    def results(self, name: str, node: str) -> list[Any]:
        with self._store.lock:
            if (found := self._node(name, node)).job is None and not found.body["batch"]["results"]:
                raise _conflict(f"the batch {node} keeps no results")
            return list(json.loads(encode_json(found.results())))

    def add(self, name: str, node: str, members: Sequence[Member], key: str) -> None:
        with self._store.lock:
            if key in (batch := self._node(name, node, must_be_batch=True)).keys:
                return
            if self._find(name).is_cancelled or batch.state() != "running":
                raise _conflict(f"the batch {batch.name} has ended")
            batch.keys.add(key)
            for job, data in members:
                self._enqueue(self._find(name), batch, job, json.loads(data))

    def close(self, name: str, node: str) -> int:
        with self._store.lock:
            batch = self._node(name, node, must_be_batch=True)
            batch.is_open = False
            return len(batch.members)

    def steps(self, job: Job) -> list[dict[str, Any]]:
        with self._store.lock:
            return [step | {"name": name} for name, step in self._store.stored(job.id, job.queue).steps.items()]

    def save(self, job: Job, name: str, value: bytes) -> None:
        with self._store.lock:
            self._store.stored(job.id, job.queue).steps[name] = {"state": "saved", "value": json.loads(value)}

    def wait(self, job: Job, name: str, timeout_ms: int | None) -> dict[str, Any]:
        with self._store.lock:
            stored, now_ms = self._store.stored(job.id, job.queue), self._store.advanced_ms
            deadline = float("inf") if timeout_ms is None else now_ms + timeout_ms
            step = stored.steps.setdefault(name, {"state": "suspended", "value": None, "deadline": deadline})
            if step["state"] == "saved":
                raise _conflict(f"the name {name!r} belongs to a saved step")
            if step["state"] == "suspended" and step["deadline"] <= now_ms:
                step["state"] = "timed_out"
            if step["state"] == "suspended":
                self._store.suspend(stored, name, step["deadline"])
            return dict(step)

    def signal(self, stored: StoredJob, name: str, value: Any) -> bool:
        """Returns whether the signal is new. The caller holds the lock."""
        step = stored.steps.get(name, {"state": "suspended", "deadline": float("inf")})
        if stored.view["state"] in ("succeeded", "cancelled"):
            raise _conflict(f"job {stored.view['id']} is {stored.view['state']}")
        if step["state"] == "signalled":
            return False
        if step["state"] != "suspended" or step["deadline"] <= self._store.advanced_ms:
            raise _conflict(f"{name!r} is a saved step, or a wait that has timed out")
        self._deliver(stored, name, value)
        return True

    def _deliver(self, stored: StoredJob, name: str, value: Any) -> None:
        stored.steps[name] = {"state": "signalled", "value": value}
        if stored.awaited == name:
            stored.due_ms = self._store.advanced_ms


def _input(workflow: _Workflow, node: _Node) -> Any:
    outputs = [(edge, workflow.nodes[edge["node"]].output(edge["on"])) for edge in node.body["after"]]
    if "payload" not in node.body:
        return outputs[0][1]
    fields = {edge["as"]: output for edge, output in outputs if "as" in edge}
    return node.body["payload"] | fields if fields else node.body["payload"]


def _fitting(value: Any) -> Any:
    if len(encode_json(value)) > _INPUT_BYTES_MAX:
        raise _UnusableInput("the results of the earlier jobs exceed 4 MiB together")
    return value


def _refuse_cycles(nodes: Mapping[str, Any]) -> None:
    graph = {name: [edge["node"] for edge in node.get("after", ())] for name, node in nodes.items()}
    try:
        graphlib.TopologicalSorter(graph).prepare()
    except graphlib.CycleError as error:
        raise WindlassError(f"the nodes form a cycle: {', '.join(error.args[1])}", "invalid", 400) from None


def _conflict(detail: str) -> WindlassError:
    return WindlassError(detail, "conflict", 409)
