"""The workflows and steps of the fake. It follows the server's rules for edges, batches and waits."""

import collections
import contextlib
import dataclasses
import graphlib
import json
import math
import time
import uuid
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from .._client import RESULT_NOT_KEPT
from .._core import Cost, Leased, Member, OutgoingJob, OutgoingSignal, encode_json
from .._errors import WindlassError, ignoring
from .._steps import Key, digests_agree
from ._fake_jobs import JobStore, StoredJob
from ._fake_steps import conflict

#: The effect of each kind of edge once the earlier node has ended. A missing state means waiting.
_EDGES = {
    "success": {"succeeded": "go", "cancelled": "cancelled", "skipped": "skipped"},
    "first_failure": {"succeeded": "go"},
    "end": dict.fromkeys(("succeeded", "dead", "cancelled", "skipped"), "go"),
    "death": {"dead": "go", **dict.fromkeys(("succeeded", "cancelled", "skipped"), "skipped")},
}
_CANCELLED = {"cause": "cancelled", "node": None, "error": ""}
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
    #: The number of jobs that were added with each idempotency key. It is `None` if they were added as a whole.
    keys: dict[str, int | None] = dataclasses.field(default_factory=dict)
    #: The signals that have arrived while the node is held.
    signals: dict[str, OutgoingSignal] = dataclasses.field(default_factory=dict)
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
    #: The node of `on_failure`.
    failure_node: _Node | None
    #: The value of `advanced_ms` at which the workflow fails.
    deadline_ms: float
    #: The default payload of `failure_node`, once the workflow has failed or was cancelled.
    failure: dict[str, Any] | None = None
    #: Whether it has ended regardless of `failure_node`.
    is_given_up: bool = False
    #: Whether the dead jobs of the workflow and of its descendants are cancelled, because something compensates.
    ends_dead: bool = False
    #: The job that was woken for its compensation after it had started the workflow.
    woken_parent: StoredJob | None = None
    #: The id of the job whose failure has ended the workflow for a parent with `first_failure`.
    first_failed: str | None = None

    @property
    def is_cancelled(self) -> bool:
        return self.failure is not None

    def describe_failure(self) -> str:
        if self.failure is None:
            return ""
        return ": ".join(filter(None, (self.failure["node"], self.failure["error"] or "the workflow was cancelled")))

    def regular_nodes(self) -> list[_Node]:
        return [node for node in self.nodes.values() if node is not self.failure_node]

    def regular_members(self) -> list[StoredJob]:
        return [member for node in self.regular_nodes() for member in node.members]

    def failed_node(self) -> _Node | None:
        """Returns the node that starts `failure_node`. While nodes run, an `end` or `death` edge postpones that."""
        nodes = self.regular_nodes()
        if self.regular_state() == "running":
            handled = {edge["node"] for it in nodes for edge in it.body.get("after", ()) if edge["on"] != "success"}
            nodes = [node for node in nodes if node.name not in handled]
        failed = [node for node in nodes if node.state() in ("dead", "cancelled") and node.unstarted != "cancelled"]
        return min(failed, key=lambda node: node.state() != "dead", default=None)

    def regular_state(self) -> str:
        states = {node.state() for node in self.regular_nodes()}
        return next((state for state in ("running", "dead", "cancelled") if state in states), "succeeded")

    def state(self) -> str:
        if not self.is_cancelled:
            return self.regular_state()
        state = "cancelled" if self.failure_node is None or self.is_given_up else self.failure_node.state()
        return {"held": "running", "running": "running", "dead": "dead"}.get(state, "cancelled")


class FakeFlows:
    """The `Flows` of the fake. It uses the lock of the store."""

    urls: tuple[str, ...] = ()

    def __init__(self, store: JobStore) -> None:
        self._store = store
        #: Each workflow is listed under its name and its id.
        self._workflows: dict[str, _Workflow] = {}
        #: The workflows that each job has started with `run_all`.
        self._children: dict[StoredJob, list[_Workflow]] = {}
        #: The id of a draw is its index.
        self.costs: list[Cost] = []

    def settle(self) -> bool:
        """Starts the nodes and signals the parents that may go on. Returns whether anything has changed."""
        has_changed = False
        while sum(map(self._advance, dict.fromkeys(self._workflows.values()))):
            has_changed = True
        return has_changed

    @contextlib.contextmanager
    def _settled(self) -> Iterator[None]:
        with self._store.lock:
            self.settle()
            yield

    def _advance(self, workflow: _Workflow) -> bool:
        has_changed = False
        if not workflow.is_cancelled and workflow.deadline_ms <= self._store.advanced_ms:
            stop = self._abandon if workflow.parent else self._cancel
            stop(workflow, "deadline", error="the workflow has passed its deadline")
            has_changed = True
        for node in (node for node in workflow.regular_nodes() if node.unstarted == "held"):
            verdicts = {workflow.nodes[edge["node"]].verdict(edge["on"]) for edge in node.body["after"]}
            node.unstarted = next((state for state in ("cancelled", "skipped", "held") if state in verdicts), None)
            has_changed |= node.unstarted != "held"
            if node.unstarted is None and node.job is not None:
                try:
                    self._enqueue(workflow, node, node.job, node.body | {"payload": _fitting(_input(workflow, node))})
                except _UnusableInput as error:
                    node.unstarted, node.error = "dead", str(error)
        if not has_changed and workflow.state() in ("succeeded", "cancelled"):
            workflow.deadline_ms = math.inf
        has_changed |= self._advance_descendants(workflow)
        return self._advance_parent(workflow) or has_changed or self._advance_failure_node(workflow)

    def _advance_descendants(self, workflow: _Workflow) -> bool:
        """Passes `ends_dead` down, and notifies a woken parent when all jobs below it have ended."""
        if not workflow.ends_dead:
            return False
        ended = (it for it in workflow.regular_members() if it.view["state"] in ("succeeded", "cancelled"))
        children = [child for job in ended for child in self._children.get(job, ()) if not child.ends_dead]
        for child in children:
            self._end_for_good(child)
        if workflow.woken_parent is None or self._can_run(workflow):
            return bool(children)
        parent, workflow.woken_parent = workflow.woken_parent, None
        if _end_signal(workflow) in parent.steps.awaited:
            self._deliver(parent, _end_signal(workflow), None)
        return True

    def _can_run(self, workflow: _Workflow) -> bool:
        """Whether a job of the workflow or of its descendants can still run, if only by a retry."""
        states = ("ready", "running") if workflow.is_given_up else ("ready", "running", "dead")
        return any(
            job.view["state"] in states or any(map(self._can_run, self._children.get(job, ())))
            for job in workflow.regular_members()
        )

    def _advance_failure_node(self, workflow: _Workflow) -> bool:
        node = workflow.failure_node
        if node is None or node.job is None or node.unstarted != "held":
            return False
        if workflow.is_cancelled:
            if self._can_run(workflow):
                return False
            node.unstarted = None
            self._enqueue(workflow, node, node.job, {"payload": workflow.failure} | node.body)
        elif (cause := workflow.failed_node()) is not None:
            self._cancel(workflow, cause.state(), cause.name, cause.view()["reason"])
        elif workflow.regular_state() == "running":
            return False
        else:
            node.unstarted = "skipped"
        return True

    def _advance_parent(self, workflow: _Workflow) -> bool:
        if workflow.parent is None:
            return False
        job, parent = workflow.parent
        node = workflow.nodes[parent["node"]]
        if parent["on"] == "first_failure" and not workflow.is_cancelled and self._stop_at_failure(workflow, node):
            return True
        verdict = node.verdict(parent["on"])
        if workflow.is_cancelled:
            verdict = "held" if workflow.ends_dead and self._can_run(workflow) else "cancelled"
        has_ended = job.view["state"] in ("succeeded", "cancelled")
        if verdict == "held" and not has_ended:
            return False
        workflow.parent = None
        if has_ended:
            self._cancel(workflow)
        elif verdict != "go":
            failure = workflow.failure or _CANCELLED
            error = failure["error"] or "a job of the batch was cancelled"
            self._deliver(
                job, parent["step"], {"cause": failure["cause"], "job": workflow.first_failed, "error": error}
            )
        else:
            try:
                self._deliver(
                    job, parent["step"], _fitting({"result": node.output(parent["on"]), "digest": parent["digest"]})
                )
            except _UnusableInput as error:
                self._deliver(job, parent["step"], {"error": str(error)})
        return True

    def _stop_at_failure(self, workflow: _Workflow, node: _Node) -> bool:
        """Cancels the other jobs if one has failed, and returns whether that is so."""
        if (
            failed := next((it.view for it in node.members if it.view["state"] in ("dead", "cancelled")), None)
        ) is None:
            return False
        workflow.first_failed = failed["id"]
        self._abandon(workflow, failed["state"], failed["reason"] if failed["state"] == "dead" else "")
        return True

    def _abandon(self, workflow: _Workflow, cause: str, error: str) -> None:
        """Cancels the jobs of a parent, also the dead ones. The parent gets its signal once they have stopped."""
        workflow.failure, workflow.ends_dead = {"cause": cause, "node": None, "error": error}, True
        self._cancel_nodes(workflow, workflow.regular_nodes(), compensates=True)

    def _enqueue(self, workflow: _Workflow, node: _Node, job: OutgoingJob[Any], body: dict[str, Any]) -> None:
        if workflow.parent and "group" not in body and (group := workflow.parent[0].view["group"]):
            job, body = dataclasses.replace(job, group=group), body | {"group": group}
        id, place = str(uuid.uuid4()), f"{workflow.id}/{list(workflow.nodes).index(node.name)}/{len(node.members)}"
        headers = body.get("headers", {}) | {"windlass-workflow": place}
        self._store.record(dataclasses.replace(job, id=id), id, encode_json(body | {"headers": headers}))
        node.members.append(self._store.stored(id, job.queue))
        for signal in node.signals.values():
            self._store.signal(id, job.queue, signal)

    def _find(self, name: str) -> _Workflow:
        if name not in self._workflows:
            raise WindlassError(f"there is no workflow {name}", "not_found", 404)
        return self._workflows[name]

    def _node(self, name: str, node: str, *, must_be_batch: bool = False) -> _Node:
        for number, found in enumerate(self._find(name).nodes.values()):
            if node in (found.name, str(number)):
                if must_be_batch and found.job is not None:
                    raise conflict(f"the node {found.name} is not a batch")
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
                deadline_ms = self._store.advanced_ms + body.get("deadline_ms", math.inf)
                workflow = _Workflow(
                    str(uuid.uuid4()), name, nodes, waiting, nodes.get(body.get("on_failure", "")), deadline_ms
                )
                self._workflows[name] = self._workflows[workflow.id] = workflow
                if waiting is not None:
                    self._children.setdefault(waiting[0], []).append(workflow)
                self._advance(workflow)
            elif (known := self._workflows[name].parent) and not digests_agree(known[1]["digest"], parent["digest"]):
                advice = "compute the list in a step, or undo a deployment that has changed the children's values"
                raise conflict(f"the step {parent['step']!r} was started with other children; {advice}")
            return {"id": self._workflows[name].id, "name": name, "duplicate": duplicate}

    def view(self, name: str, wait: float | None = None) -> dict[str, Any] | None:
        with self._settled():
            workflow = self._find(name)
            nodes = [node.view() for node in workflow.nodes.values()]
            for node in (node for node in nodes if node["state"] == "cancelled"):
                node["reason"] = workflow.describe_failure()
            if wait is not None and workflow.state() == "running":
                # No worker exists, so waiting could never succeed.
                running = ", ".join(node["name"] for node in nodes if node["state"] == "running")
                advice = "close its batches, and call run_all() before waiting for it"
                raise TimeoutError(f"the workflow {workflow.name} still waits for {running}; {advice}")
            return {"id": workflow.id, "name": workflow.name, "state": workflow.state(), "nodes": nodes}

    def cancel(self, name: str) -> None:
        with self._settled():
            workflow = self._unfinished(name)
            workflow.is_given_up |= workflow.is_cancelled and workflow.state() == "dead"
            self._cancel(workflow, error="the workflow was cancelled")

    def terminate(self, name: str) -> None:
        with self._settled():
            self._terminate(self._unfinished(name))

    def _unfinished(self, name: str) -> _Workflow:
        if (workflow := self._find(name)).state() == "succeeded":
            raise conflict(f"the workflow {workflow.name} has succeeded")
        return workflow

    def _terminate(self, workflow: _Workflow) -> None:
        workflow.failure = workflow.failure or dict(_CANCELLED)
        workflow.is_given_up = workflow.ends_dead = True
        self._cancel_nodes(workflow, list(workflow.nodes.values()), compensates=False)

    def _cancel(self, workflow: _Workflow, cause: str = "cancelled", node: str | None = None, error: str = "") -> None:
        if not workflow.is_cancelled:
            workflow.failure = {"cause": cause, "node": node, "error": error}
            dead = (job for job in workflow.regular_members() if job.view["state"] == "dead")
            workflow.ends_dead = workflow.failure_node is not None or any(job.on_cancel == "wake" for job in dead)
            self._cancel_nodes(workflow, workflow.regular_nodes(), compensates=True)

    def _end_for_good(self, workflow: _Workflow) -> None:
        workflow.ends_dead = True
        if workflow.state() != "succeeded":
            workflow.failure, workflow.parent = workflow.failure or dict(_CANCELLED), None
            self._cancel_nodes(workflow, workflow.regular_nodes(), compensates=True)

    def _cancel_nodes(self, workflow: _Workflow, nodes: list[_Node], *, compensates: bool) -> None:
        for node in nodes:
            if node.unstarted == "held" or node.is_open:
                node.unstarted, node.is_open = "cancelled", False
        # After a compensation, a retry must not revive a dead job.
        states = ("ready", "running", "dead") if workflow.ends_dead else ("ready", "running")
        for member in (member for node in nodes for member in node.members):
            if member.view["state"] in states:
                self._store.request_cancellation(member, compensates=compensates)

    def cancel_children(self, job: Leased, step: str) -> None:
        with self._settled():
            if (workflow := self._workflows.get(f"{job.id}:{step}")) and workflow.parent and not workflow.is_cancelled:
                self._abandon(workflow, "cancelled", "")

    def end_children(self, job: StoredJob) -> None:
        """Ends the children of a woken job. Its compensation may use their names again."""
        for workflow in self._children.get(job, ()):
            self._end_for_good(workflow)
            workflow.woken_parent = job
            if workflow.is_cancelled and self._workflows.get(workflow.name) is workflow:
                del self._workflows[workflow.name]

    def terminate_children(self, job: StoredJob) -> None:
        for workflow in self._children.get(job, ()):
            if workflow.state() != "succeeded":
                self._terminate(workflow)

    def drop_children(self, job: StoredJob, step: str) -> None:
        """Lets `run_all` start new jobs after a reset of its wait."""
        if (workflow := self._workflows.pop(f"{job.view['id']}:{step}", None)) is not None:
            workflow.parent = None
            self._cancel(workflow)

    def delete(self, name: str) -> None:
        with self._settled():
            if (workflow := self._find(name)).state() == "running":
                raise conflict(f"the workflow {workflow.name} is running; cancel it first")
            self._workflows = {key: it for key, it in self._workflows.items() if it is not workflow}

    def signal_node(self, name: str, node: str, signal: OutgoingSignal) -> bool:
        with self._settled():
            found = self._node(name, node)
            if found.job is None or found.unstarted not in (None, "held"):
                raise conflict(f"the node {found.name} is {'a batch' if found.job is None else found.unstarted}")
            if found.members:
                return self._store.signal(found.members[0].view["id"], found.job.queue, signal)
            if signal.turn is not None:
                raise conflict(f"the node {found.name} is in no turn of a loop")
            return found.signals.setdefault(signal.name, signal) is signal

    def retry(self, name: str) -> int:
        with self._store.lock:
            if (workflow := self._find(name)).state() == "cancelled":
                raise conflict(f"the workflow {workflow.name} was cancelled")
            dead = [it.view for node in workflow.nodes.values() for it in node.members if it.view["state"] == "dead"]
            if not dead and workflow.state() == "dead":
                raise conflict(f"the workflow {workflow.name} has no job to retry")
            for view in dead:
                self._store.retry(view["id"], view["queue"], True)
            return len(dead)

    def results(self, name: str, node: str) -> list[Any]:
        with self._store.lock:
            if (found := self._node(name, node)).job is None and not found.body["batch"]["results"]:
                raise conflict(f"the batch {node} keeps no results")
            return list(json.loads(encode_json(found.results())))

    def add(self, name: str, node: str, members: Sequence[Member], key: str | None, offset: int | None) -> None:
        with self._store.lock:
            batch = self._node(name, node, must_be_batch=True)
            count, start = len(batch.members) if key is None else batch.keys.get(key, 0), offset or 0
            if count is None or start + len(members) <= count:
                return
            if start > count:
                raise conflict(f"position {start} would leave a gap after {count} jobs")
            if self._find(name).is_cancelled or batch.state() != "running":
                raise conflict(f"the batch {batch.name} has ended")
            if key is not None:
                batch.keys[key] = None if offset is None else start + len(members)
            for job, data in members[count - start :]:
                self._enqueue(self._find(name), batch, job, json.loads(data))

    def close(self, name: str, node: str) -> int:
        with self._store.lock:
            batch = self._node(name, node, must_be_batch=True)
            batch.is_open = False
            return len(batch.members)

    def steps(self, job: Leased) -> list[dict[str, Any]]:
        return self._store.steps(job.id, job.queue)

    def waiting_for(self, job: StoredJob) -> list[dict[str, Any]]:
        """Returns the member `waiting_for` of a job's view."""
        views = []
        for name in job.steps.awaited:
            wait, children = job.steps.get(name), self._workflows.get(f"{job.view['id']}:{name}")
            view = {"type": wait.get("type", "signal"), "name": name, "signals": wait.get("signals", ())}
            if children is not None:
                (node,) = children.nodes.values()
                states = [it.view["state"] for it in node.members]
                view.update(type="children", workflow=children.id, reason=node.view()["reason"])
                view.update(pending=states.count("ready") + states.count("running"), dead=states.count("dead"))
            elif view["type"] == "step_retry":
                view.update(
                    {"failures": 0, "error": ""} | job.steps.failure_before(name), name=wait["step"], signal=name
                )
            if (until := children.deadline_ms if children else wait.get("deadline", math.inf)) < math.inf:
                view["until"] = time.time() * 1000 + until
            views.append(view)
        return views

    def now_ms(self) -> int:
        return int(time.time() * 1000) + self._store.advanced_ms

    def emit(self, job: Leased, event: bytes | None) -> None:
        with self._store.lock, ignoring("not_found"):
            if (stored := self._store.stored(job.id, job.queue)).view["state"] == "running":
                stored.output.add(parsed := json.loads(event or "null"))
                if report := parsed and parsed.get("progress"):
                    stored.view.update(progress=[report["percent"], report["message"]], last_progress=report)

    def flush(self, job: Leased, with_progress: bool = True) -> None:
        """The fake stores each event at once."""

    def save(self, job: Leased, name: str, value: bytes, members: dict[str, Any]) -> dict[str, Any]:
        with self._store.lock:
            stored, now_ms = self._store.stored(job.id, job.queue), self._store.advanced_ms
            stored.output.close(name)
            stored.steps.is_ordered |= "not_before_ms" in members
            if stored.steps.save(name, json.loads(value), members, now_ms) and not job.keeps_attempts:
                stored.view["attempt"] = 1
            if stored.is_cancelling and stored.on_cancel == "wake":
                return {"cancelled": True}
            self._end_if_cancelled(stored)
            at = stored.steps.entries[Key("steps", name)]["at"]
            return {"expired": (stored.expiry_ms or math.inf) <= now_ms, "at": at}

    def wait(self, job: Leased, waits: list[dict[str, Any]], members: dict[str, Any]) -> list[dict[str, Any]]:
        with self._store.lock:
            waits = self._register(stored := self._store.stored(job.id, job.queue), waits, members)
            if not (ended := [it for it in waits if it["state"] != "suspended"]):
                used = stored.view["attempt"] - 1 if job.keeps_attempts else 0
                self._store.suspend(stored, [it["name"] for it in waits], min(it["deadline"] for it in waits))
                stored.view["attempt"] = used
            return ended

    def check_waits(self, job: Leased, waits: list[dict[str, Any]], members: dict[str, Any]) -> dict[str, Any]:
        with self._store.lock:
            stored = self._store.stored(job.id, job.queue)
            if stored.is_cancelling and stored.on_cancel == "wake":
                return {"ended": [], "cancelled": True}
            return {"ended": [it for it in self._register(stored, waits, members) if it["state"] != "suspended"]}

    def _register(self, stored: StoredJob, waits: list[Any], members: dict[str, Any]) -> list[Any]:
        self._end_if_cancelled(stored)
        stored.steps.is_ordered |= "not_before_ms" in members
        return [stored.steps.wait(it, self._store.advanced_ms) for it in waits]

    def wake_on_cancel(self, job: Leased) -> None:
        with self._store.lock:
            stored = self._store.stored(job.id, job.queue)
            stored.on_cancel = stored.on_cancel or "wake"
            if stored.on_cancel == "wake":
                return
            self.settle()
            for workflow in self._children.get(stored, ()):
                if workflow.woken_parent is not None:
                    self.wait(job, [{"name": _end_signal(workflow)}], {})
                    raise WindlassError(f"job {job.id} waits for the end of its children", "stale_lease", 409)

    def draw(self, job: Leased, step: str, number: int, cost: Cost) -> dict[str, Any]:
        with self._store.lock:
            self.costs.append(Cost(cost.budget, dict(cost.amounts)))
            return {"draw": str(len(self.costs) - 1), "wait": None}

    def correct(self, job: Leased, draw: str, used: dict[str, float]) -> None:
        self.costs[int(draw)].amounts.update(used)

    def is_cancel_requested(self, job: Leased) -> bool:
        return self._store.stored(job.id, job.queue).is_cancelling

    def _end_if_cancelled(self, stored: StoredJob) -> None:
        if stored.is_cancelling:
            self._store.end_cancelled_run(stored)
        if stored.view["state"] != "running":
            raise WindlassError(f"job {stored.view['id']} was cancelled", "stale_lease", 409)

    def _deliver(self, stored: StoredJob, name: str, value: Any) -> None:
        stored.steps.signal(name, value, self._store.advanced_ms)
        self._store.wake_if_signalled(stored)


def _end_signal(workflow: _Workflow) -> str:
    return f"end of {workflow.id}"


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
