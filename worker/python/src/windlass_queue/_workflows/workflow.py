"""Builds the graph of a workflow, and starts it."""

from __future__ import annotations

import collections
import dataclasses
import itertools
import uuid
from collections.abc import Callable, Sequence
from typing import Any, Generic, Literal, overload

from typing_extensions import ParamSpec, TypeVar

from .._client import Client, Enqueueable, ForeignTask, is_task, task_adapter
from .._core import OutgoingJob, check_string, in_thread, must_be_awaited, without_none
from .._quantities import Duration, milliseconds
from .._transactions import framework
from .edge_types import check_edge
from .handle import WorkflowHandle
from .members import Hooks, check_member
from .nodes import Batch, BatchCounts, Edge, Graph, Node, edge_of, node_name

P = ParamSpec("P")
T = TypeVar("T")
#: The result of the last node.
R = TypeVar("R", default=Any)

#: An argument of `chain`.
Link = OutgoingJob[T] | Enqueueable[..., T] | ForeignTask
#: Returns the job to send in place of a node's job, and its body.
_Prepare = Callable[[OutgoingJob[Any]], tuple[OutgoingJob[Any], dict[str, Any]]]


class Workflow(Graph, Generic[R]):
    """A graph of jobs that has not been started. `Windlass.workflow` and `Windlass.chain` return one.

    Once it has started or is part of a schedule, a change of the graph raises `RuntimeError`.
    """

    def __init__(self, app: Client, name: str | None, retention: Duration | None, deadline: Duration | None) -> None:
        self.name = str(uuid.uuid4()) if name is None else check_string("the name of a workflow", name)
        """The given name, or a random one."""
        self._app, self._is_named = app, name is not None
        self._retention_ms = None if retention is None else milliseconds(retention, "retention")
        self._deadline_ms = None if deadline is None else milliseconds(deadline, "deadline")
        if self._deadline_ms == 0:
            raise ValueError("deadline must be longer than zero")
        super().__init__()
        self._numbers: dict[str, itertools.count[int]] = collections.defaultdict(lambda: itertools.count(2))

    def __repr__(self) -> str:
        return f"<Workflow {self.name} with {len(self._nodes)} nodes>"

    @overload
    def add(self, job: OutgoingJob[T], /) -> Node[T]: ...
    @overload
    def add(self, job_type: Enqueueable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Node[T]: ...
    @overload
    def add(self, task: ForeignTask, /, *args: Any, **kwargs: Any) -> Node[Any]: ...
    def add(self, job: Any, /, *args: Any, **kwargs: Any) -> Node[Any]:
        """Adds a job with the arguments of `enqueue`. A node among them is an edge, and stands for its result.

        Write `flow.add(ship, order, receipt=paid)`, and pass `ship.using(...)` for options. It also takes a Django
        task, or a job without further arguments. The new node is named after its kind. Further nodes of that kind get
        `-2`, `-3` and so on.

        A node must be a whole argument, and not part of a list or model. mypy checks the other arguments, but accepts a
        node for any parameter; the worker checks its result against the annotation. If the annotations of the two
        functions show that the result would arrive changed, `add` raises `TypeError` with `strict_values`, and
        otherwise logs one warning.
        """
        if isinstance(job, OutgoingJob) and not (args or kwargs):
            return self._add_job(job, [])
        if is_task(job):
            made, nodes = task_adapter().job_around_nodes(job, args, kwargs)
            edges = [dataclasses.replace(edge_of(self, it), field=key) for key, it in nodes.items()]
            for key, edge in zip(nodes, edges, strict=True):
                if edge.on != "death" and (found := task_adapter().parameter_at(job, key)) is not None:
                    check_edge(edge.node._job, made.kind, *found, strict=self._app.strict_values, restores=False)
            return self._add_job(made, edges)
        if not isinstance(job, Enqueueable):
            advice = "pass the job type without calling it, as in add(charge, order=7)"
            raise TypeError(f"expected a function with @jobs.job and its arguments, not {type(job).__name__}; {advice}")
        encoded, inputs = job._signature.encode_around_placeholders(args, kwargs)
        edges = [dataclasses.replace(edge_of(self, given), field=field) for field, given in inputs.items()]
        for edge in edges:
            if edge.on != "death":
                name = edge.field or next(iter(job._signature.parameters))
                try:
                    annotation = job._signature.parameter_type(edge.field)
                except TypeError:
                    continue  # It may name a class that is defined further down.
                check_edge(edge.node._job, job.kind, name, annotation, strict=job.app.strict_values)
        return self._add_job(job._job_with(*encoded), edges, has_payload=None not in inputs)

    @overload
    def on_failure(self, job: OutgoingJob[T] | Enqueueable[..., T], /) -> Node[T]: ...
    @overload
    def on_failure(self, job_type: Enqueueable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Node[T]: ...
    @overload
    def on_failure(self, task: ForeignTask, /, *args: Any, **kwargs: Any) -> Node[Any]: ...
    def on_failure(self, job: Any, /, *args: Any, **kwargs: Any) -> Node[Any]:
        """Adds the job that runs if the workflow dies, is cancelled or passes its deadline. It then ends as cancelled.

        The first dead or cancelled node without an `end` or `death` edge fails it, even while other nodes run.

        It takes the arguments of `add`, but no nodes. A job type or Django task without arguments that has the
        parameters `cause`, `node` and `error` gets the failure in them.
        """
        if self._failure_node is not None:
            raise ValueError(f"the workflow already has {self._failure_node!r} for its failure; undo everything there")
        if any(isinstance(given, (Node, Edge)) for given in (*args, *kwargs.values())):
            raise TypeError("on_failure cannot take the result of a node, because that node may not have run")
        parameters = job._signature.parameters if isinstance(job, Enqueueable) and not (args or kwargs) else {}
        if parameters.keys() >= {"cause", "node", "error"}:
            node = self._add_job(job._job_with(None), [], has_payload=False)
        elif is_task(job) and not (args or kwargs) and (made := task_adapter().failure_job(job)) is not None:
            node = self._add_job(made, [], has_payload=False)
        else:
            node = self.add(job, *args, **kwargs)
        # The last node has the workflow's result.
        self._nodes.insert(0, self._nodes.pop())
        self._failure_node = node
        return node

    def _add_job(self, job: OutgoingJob[Any], edges: list[Edge], *, has_payload: bool = True) -> Node[Any]:
        self._check_unstarted()
        name = stem = node_name(check_member(job).kind)
        while name in self._names:
            name = f"{stem}-{next(self._numbers[stem])}"
        node: Node[Any] = Node(self, name, job.decode_result, job, edges, has_payload)
        self._nodes.append(node)
        self._names.add(name)
        return node

    @overload
    def batch(self, name: str, *, results: Literal[False] = False) -> Batch[BatchCounts]: ...
    @overload
    def batch(self, name: str, *, results: Literal[True]) -> Batch[list[Any]]: ...
    def batch(self, name: str, *, results: bool = False) -> Batch[Any]:
        """Adds a node for any number of jobs, which `WorkflowHandle.fill` adds after the start.

        Its result is a `BatchCounts`, or with `results` the list of its jobs' results.
        """
        self._claim(name)
        batch: Batch[Any] = Batch(self, name, results)
        self._nodes.append(batch)
        return batch

    def _link(self, links: Sequence[Any]) -> None:
        """Adds the nodes of a chain."""
        if not links:
            raise TypeError("a chain needs at least one job")
        previous = self.add(links[0])
        for link in links[1:]:
            if (first := _first_parameter(link)) is None:
                previous = self.add(link).after(previous)
            else:
                name, by_name = first
                previous = self.add(link, **{name: previous}) if by_name else self.add(link, previous)

    def start(self) -> WorkflowHandle[R]:
        """Stores the whole workflow or nothing, and enqueues the jobs that wait for no other.

        If a workflow with this name is kept, nothing is started and the handle refers to that one.

        A workflow cannot join a transaction, so inside Django's `atomic()` this raises `TransactionManagementError`. Use
        `transaction.on_commit(flow.start)` there. The enqueue hooks then run at the commit. If they read context
        variables, such as a tenant, pass `functools.partial(contextvars.copy_context().run, flow.start)` instead.
        """
        framework.current.refuse_workflow()
        hooks, flows = Hooks(self._app), self._app._backend.flows(self.name)
        with hooks:
            started = flows.start(*self._prepare(hooks.prepare, self.name))
        return self._confirm(hooks, started)

    @must_be_awaited
    async def astart(self) -> WorkflowHandle[R]:
        """Like `start`, without blocking the event loop."""
        if (callers := await framework.current.callers_transaction()) is not None:
            await callers.run(framework.current.refuse_workflow)
        hooks, flows = Hooks(self._app), self._app._backend.flows(self.name)
        with hooks:
            started = await in_thread(flows.start, *self._prepare(hooks.prepare, self.name))
        return self._confirm(hooks, started)

    def _body_for_schedule(self) -> dict[str, Any]:
        """Returns the key `workflow` of a schedule. Like a scheduled job, it passes through no hook."""
        if self._is_named:
            raise ValueError(f"a schedule names the workflows that it starts; remove the name {self.name!r}")
        body, _ = self._prepare(lambda job: (job, job._body()), None)
        self._is_scheduled = True
        return body

    def _prepare(self, prepare: _Prepare, name: str | None) -> tuple[dict[str, Any], dict[str, OutgoingJob[Any]]]:
        if all(node is self._failure_node for node in self._nodes):
            raise ValueError("the workflow has no nodes; call add or batch first")
        nodes: dict[str, Any] = {}
        jobs = {}
        for node in self._nodes:
            if node._job is None:
                nodes[node._name] = {"batch": {"results": node._keeps_results}}
                continue
            jobs[node._name], body = prepare(node._job)
            if not node._has_payload:
                del body["payload"]
            edges = {} if node is self._failure_node else {"after": [edge._body() for edge in node._edges]}
            nodes[node._name] = body | edges
        on_failure = None if self._failure_node is None else self._failure_node._name
        options = {"retention_ms": self._retention_ms, "deadline_ms": self._deadline_ms, "on_failure": on_failure}
        return without_none({"name": name, **options, "nodes": nodes}), jobs

    def _confirm(self, hooks: Hooks, started: dict[str, Any]) -> WorkflowHandle[R]:
        # The server can know a random name only from an earlier try of this same request.
        duplicate = started["duplicate"] and (self._is_named or self._has_started)
        self._has_started = True
        flows = self._app._backend.flows(self.name)
        handle: WorkflowHandle[R] = WorkflowHandle(
            self._app, flows, started["name"], duplicate, self, _id=started["id"]
        )
        hooks.notify_all(handle)
        return handle


def _first_parameter(link: object) -> tuple[str, bool] | None:
    """Returns the name of the parameter that gets the previous result, and whether it is keyword-only."""
    if is_task(link):
        found: tuple[str, bool] | None = task_adapter().first_parameter(link)
        return found
    if not isinstance(link, Enqueueable) or not link._signature.parameters:
        return None
    first = next(iter(link._signature.parameters.values()))
    return first.name, first.kind is first.KEYWORD_ONLY
