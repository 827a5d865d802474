"""Defines the handle of a workflow that has started."""

import dataclasses
import threading
import uuid
from collections.abc import Callable
from functools import partial
from typing import Any, Generic, overload

from typing_extensions import TypeVar

from .._client import WAIT_MAX, Client, Handle, Polling, View, describe_state, from_view
from .._core import Flows, async_form, in_thread, must_be_awaited, unchanged
from .._errors import WindlassError, WorkflowFailed, ignoring
from .._quantities import Duration
from .._transactions import note_change
from .._values import Signal, encode_signal
from .members import Addition, AnyJobs, ContentKeys, Contents, Jobs, Keys, NextKey
from .nodes import Batch, BatchCounts, Graph, Node

T = TypeVar("T")
#: The result of the last node.
R = TypeVar("R", default=Any)

#: The number of nodes that the message of a timeout describes.
_NODES_SHOWN_MAX = 3
#: The threads that wait for a workflow with a connection of their own. Further ones poll.
_single_waits = threading.Semaphore(4)
#: The longest wait of one request of a coroutine, in seconds. Its thread goes on if the coroutine is cancelled.
_ASYNC_WAIT_MAX = 1.0


@dataclasses.dataclass(frozen=True)
class NodeStatus:
    """The state of a node at one moment."""

    state: str
    """`held`, `running`, `succeeded`, `dead`, `cancelled` or `skipped`."""
    reason: str
    """Why the node is in this state, for example its job's error. It may be empty."""
    job_id: str | None
    """The id of the node's job, once it is enqueued. It is `None` for a batch."""
    counts: BatchCounts | None
    """The counts of a batch. They are `None` for a job."""


@dataclasses.dataclass(frozen=True)
class WorkflowStatus:
    """The state of a workflow at one moment."""

    id: str
    """The workflow's id, which differs from that of a later workflow with the same name."""
    state: str
    """`running`, `succeeded`, `dead` or `cancelled`."""
    nodes: dict[str, NodeStatus]
    """The nodes by name, in the order of adding."""


class WorkflowHandle(Generic[R]):
    """A workflow that has started. Its methods take a node, or the name of one.

    The handle from `Workflow.start` refers to that workflow only, even if its name is used again. The one from
    `Windlass.workflow_handle` refers to the name.
    """

    def __init__(
        self,
        app: Client,
        flows: Flows,
        name: str,
        duplicate: bool = False,
        graph: Graph | None = None,
        *,
        _id: str | None = None,
    ) -> None:
        self.name = name
        """The workflow's name."""
        self.duplicate = duplicate
        """Whether a workflow with this name already existed, so that nothing was started."""
        self._app, self._flows, self._graph = app, flows, graph
        #: The id, if it is known, because a later workflow may get the same name.
        self._address = _id or name

    def __repr__(self) -> str:
        return f"<WorkflowHandle {self.name}>"

    def status(self) -> WorkflowStatus:
        """Returns the current state. Raises `WindlassError` with the code `not_found` for an unknown workflow."""
        return _status(self._view())

    astatus = async_form(status)

    def wait(self, timeout: Duration | None = None) -> WorkflowStatus:
        """Waits until the workflow stops running, also across outages of the server. It may then be dead.

        Raises `TimeoutError` after `timeout`, and `ResultGone` if the server does not have the workflow. By default
        there is no time limit. Up to four threads wait with a request that the server holds, and further ones poll.
        """
        return _status(self._wait(timeout))

    @must_be_awaited
    async def await_(self, timeout: Duration | None = None) -> WorkflowStatus:
        """Like `wait`, without blocking the event loop."""
        return _status(await self._await(timeout))

    @overload
    def result(self, *, timeout: Duration | None = None) -> R: ...
    @overload
    def result(self, node: Node[T], *, timeout: Duration | None = None) -> T: ...
    @overload
    def result(self, node: str, *, timeout: Duration | None = None) -> Any: ...
    def result(self, node: Node[Any] | str | None = None, *, timeout: Duration | None = None) -> Any:
        """Waits as `wait` does, and returns the result of a node, by default the last one.

        For a node's name, the result is plain JSON. Raises `WorkflowFailed` if that node has not succeeded.
        """
        name = None if node is None else self._name_of(node)
        return self._result_of(self._wait(timeout), name, node)

    @overload
    async def aresult(self, *, timeout: Duration | None = None) -> R: ...
    @overload
    async def aresult(self, node: Node[T], *, timeout: Duration | None = None) -> T: ...
    @overload
    async def aresult(self, node: str, *, timeout: Duration | None = None) -> Any: ...
    @must_be_awaited
    async def aresult(self, node: Node[Any] | str | None = None, *, timeout: Duration | None = None) -> Any:
        """Like `result`, without blocking the event loop."""
        name = None if node is None else self._name_of(node)
        return await in_thread(self._result_of, await self._await(timeout), name, node)

    def cancel(self) -> None:
        """Starts no further node, and cancels the jobs. The error for a workflow that has succeeded is `conflict`.

        The node of `Workflow.on_failure` and the compensation of the jobs still run.
        """
        self._change(self._flows.cancel)

    acancel = async_form(cancel)

    def terminate(self) -> None:
        """Like `cancel`, but neither the node of `on_failure` nor the compensation of a job runs."""
        self._change(self._flows.terminate)

    aterminate = async_form(terminate)

    def delete(self) -> None:
        """Deletes a workflow that has ended, so that its name is free. Otherwise the error is `conflict`."""
        self._change(self._flows.delete)

    adelete = async_form(delete)

    def signal(
        self,
        node: Node[Any] | str,
        name: str | Signal[T],
        value: T | None = None,
        *,
        idempotency_key: str | None = None,
        turn: str | None = None,
    ) -> bool:
        """Like `Handle.signal`, for the job of a node. The signal is kept if the node is still held."""
        signal = encode_signal(name, value, self._app.strict_values, idempotency_key, turn)
        return self._change(self._flows.signal_node, self._name_of(node), signal)

    asignal = async_form(signal)

    def retry(self) -> int:
        """Retries all dead jobs, and returns their number. The error for a cancelled workflow is `conflict`."""
        return self._change(self._flows.retry)

    aretry = async_form(retry)

    @overload
    def job(self, node: Node[T]) -> Handle[T]: ...
    @overload
    def job(self, node: str) -> Handle[Any]: ...
    def job(self, node: Node[Any] | str) -> Handle[Any]:
        """Returns the handle of a node's job. Without a job, the error is `conflict`."""
        found = self._find(self._view(), self._name_of(node))
        if found["job"] is None:
            what = "a batch" if found["batch"] else found["state"]
            raise WindlassError(f"the node {found['name']} has no job, because it is {what}", "conflict", 409)
        decode = node._decode if isinstance(node, Node) else unchanged
        return Handle(
            found["job"],
            found["queues"][0],
            False,
            self._app._backend,
            decode,
            [found["kind"]],
            _strict=self._app.strict_values,
        )

    @overload
    async def ajob(self, node: Node[T]) -> Handle[T]: ...
    @overload
    async def ajob(self, node: str) -> Handle[Any]: ...
    async def ajob(self, node: Any) -> Handle[Any]:
        """Like `job`."""
        return await in_thread(lambda: self.job(node))

    def fill(self, batch: Batch[Any] | str, jobs: Jobs) -> int:
        """Adds the jobs of any iterable to a batch, closes it, and returns its total number of jobs.

        After an error the batch stays open. Repeating the call with the same jobs adds only those that are missing.
        Some may be added twice if the list has changed.
        """
        self._addition(batch, ContentKeys("fill")).send(jobs)
        return self.close(batch)

    @must_be_awaited
    async def afill(self, batch: Batch[Any] | str, jobs: AnyJobs) -> int:
        """Like `fill`. It also takes an async iterable."""
        await self._addition(batch, ContentKeys("fill")).asend(jobs)
        return await self.aclose(batch)

    def add(self, batch: Batch[Any] | str, jobs: Jobs) -> None:
        """Adds jobs to a batch and leaves it open. Every call adds its jobs, even if an earlier one had the same."""
        self._addition(batch, _random_key).send(jobs)
        note_change(f"the change of the workflow {self.name}")

    @must_be_awaited
    async def aadd(self, batch: Batch[Any] | str, jobs: AnyJobs) -> None:
        """Like `add`. It also takes an async iterable."""
        await self._addition(batch, _random_key).asend(jobs)

    def close(self, batch: Batch[Any] | str) -> int:
        """Lets a batch end once its jobs have ended, and returns their number so far."""
        return self._change(self._flows.close, self._name_of(batch))

    aclose = async_form(close)

    def _change(self, method: Callable[..., T], *args: object) -> T:
        result = method(self._address, *args)
        note_change(f"the change of the workflow {self.name}")
        return result

    def _addition(self, batch: Batch[Any] | str, next_key: NextKey) -> Addition:
        return Addition(self._app, self._flows, self._address, self._name_of(batch), next_key, self)

    def _name_of(self, node: object) -> str:
        if isinstance(node, str):
            return node
        if not isinstance(node, Node):
            raise TypeError(f"expected a node or its name, not {type(node).__name__}; pass a time limit as timeout=...")
        if node._workflow.name != self.name:
            raise ValueError(f"{node!r} belongs to the workflow {node._workflow.name}, not to {self.name}")
        return node._name

    def _view(self) -> dict[str, Any]:
        view = self._flows.view(self._address)
        assert view is not None
        return view

    def _find(self, view: dict[str, Any], name: str) -> dict[str, Any]:
        nodes: dict[str, dict[str, Any]] = {node["name"]: node for node in view["nodes"]}
        if name not in nodes:
            cause = "; an earlier workflow with other nodes had that name" if self.duplicate else ""
            raise WindlassError(f"the workflow {self.name} has no node {name!r}{cause}", "not_found", 404)
        return nodes[name]

    def _result_of(self, view: dict[str, Any], name: str | None, node: Node[Any] | str | None) -> Any:
        if node is None and self._graph is not None:
            node = self._graph._nodes[-1]
            name = node._name
        found = view["nodes"][-1] if name is None else self._find(view, name)
        if found["state"] != "succeeded":
            raise _failure(view, found)
        decode = node._decode if isinstance(node, Node) else unchanged
        if found["batch"] is None:
            return decode(self._flows.results(self._address, found["name"])[0])
        with ignoring("conflict"):
            return self._flows.results(self._address, found["name"])
        return from_view(BatchCounts, found["batch"])  # The batch keeps no results.

    def _wait(self, timeout: Duration | None) -> View:
        return self._polling(timeout).run(partial(self._poll, WAIT_MAX))

    async def _await(self, timeout: Duration | None) -> View:
        return await self._polling(timeout).arun(lambda wait: in_thread(self._poll, _ASYNC_WAIT_MAX, wait))

    def _polling(self, timeout: Duration | None) -> Polling:
        def describe() -> str:
            running = [node for node in self._view()["nodes"] if node["state"] == "running"]
            return "".join(f"; {_describe(node)}" for node in running[:_NODES_SHOWN_MAX])

        return Polling(f"the workflow {self.name}", timeout, describe)

    def _poll(self, wait_max: float, wait: float) -> View | None:
        if not _single_waits.acquire(blocking=False):
            return self._flows.view(self._address, 0)
        try:
            return self._flows.view(self._address, min(wait, wait_max))
        finally:
            _single_waits.release()


def _random_key(_contents: Contents) -> Keys:
    return Keys(uuid.uuid4().hex)


def _status(view: dict[str, Any]) -> WorkflowStatus:
    nodes = {
        node["name"]: NodeStatus(
            node["state"], node["reason"], node["job"], node["batch"] and from_view(BatchCounts, node["batch"])
        )
        for node in view["nodes"]
    }
    return WorkflowStatus(view["id"], view["state"], nodes)


def _describe(node: dict[str, Any]) -> str:
    return f"{node['name']} is {describe_state(node)}"


def _failure(view: dict[str, Any], wanted: dict[str, Any]) -> WorkflowFailed:
    """Follows the edges back to the node that kept `wanted` from running."""
    nodes, cause = {node["name"]: node for node in view["nodes"]}, wanted
    while cause["state"] in ("held", "cancelled") and cause["job"] is None:
        states = ("dead", "held") if cause["state"] == "held" else ("cancelled",)
        # An `end` or `death` edge blocks a node only while the earlier one is held.
        edges = ((nodes[edge["node"]], edge["on"]) for edge in cause["after"])
        earlier = [it for it, on in edges if it["state"] in states and (on == "success" or it["state"] == "held")]
        if not earlier:
            break
        cause = min(earlier, key=lambda node: states.index(node["state"]))
    detail = f"the workflow {view['name']} has no result of {wanted['name']}, because {_describe(cause)}"
    return WorkflowFailed(detail, cause["state"], cause["reason"], cause["name"])
