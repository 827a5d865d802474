"""Defines the nodes and edges of a workflow that is being built."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, Literal, TypeVar, get_args

from typing_extensions import Self

from .._core import OutgoingJob, check_string, unchanged, without_none
from .._values import Placeholder

if TYPE_CHECKING:

    class _Argument(Placeholder, Any):  # type: ignore[misc]
        """A subclass of `Any` fits every parameter, so type checkers still check the other arguments of `add`."""

else:
    _Argument = Placeholder

R_co = TypeVar("R_co", covariant=True)

#: The outcome of an earlier node that lets a node start.
On = Literal["success", "end", "death"]


@dataclasses.dataclass(frozen=True)
class BatchCounts:
    """The numbers of jobs in a batch. As an annotation, it receives the result of a batch."""

    total: int
    """The number of jobs that were added."""
    succeeded: int
    """The number of jobs that have succeeded."""
    dead: int
    """The number of dead jobs."""
    cancelled: int
    """The number of cancelled jobs."""


@dataclasses.dataclass(frozen=True, eq=False, repr=False)
class Edge(_Argument):
    """A node with the outcome that a later node waits for. `Node.on` returns one."""

    node: Node[Any]
    on: On
    #: The parameter that receives the result.
    field: str | None = None

    def __post_init__(self) -> None:
        if self.on not in get_args(On):
            raise ValueError(f'on must be "success", "end" or "death", not {self.on!r}')

    def __repr__(self) -> str:
        return repr(self.node)

    def _body(self) -> dict[str, Any]:
        return without_none({"node": self.node._name, "on": self.on, "as": self.field})


class Node(_Argument, Generic[R_co]):
    """A job in a workflow. As an argument of `Workflow.add`, it stands for the job's result."""

    _keeps_results = False

    def __init__(
        self,
        workflow: Graph,
        name: str,
        decode: Callable[[Any], R_co],
        job: OutgoingJob[Any] | None,
        edges: list[Edge],
        has_payload: bool,
    ) -> None:
        # All attributes are private, so that `node.name` is not mistaken for a field of the result.
        self._workflow, self._name, self._decode = workflow, name, decode
        self._job, self._edges, self._has_payload = job, edges, has_payload

    def __repr__(self) -> str:
        return f"<node {self._name}>"

    def __bool__(self) -> bool:
        raise TypeError(f"{self!r} has no result yet, so it cannot be a condition; decide in a handler")

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        raise AttributeError(f"{self!r} has no result yet; pass the whole node, and read {name!r} in the handler")

    def named(self, name: str) -> Self:
        """Replaces the node's name, and returns the node."""
        if name != self._name:
            self._workflow._claim(name)
            self._workflow._names.remove(self._name)
            self._name = name
        return self

    def on(self, outcome: On) -> Edge:
        """Returns an argument for `Workflow.add` or `after` that waits for this outcome instead of success.

        With `"end"`, the later node starts however this one has ended, and gets `None` unless the job has succeeded.
        With `"death"`, it starts only if this one is dead, and gets the job's `id` and `error`, or the counts of a
        batch.
        """
        return Edge(self, outcome)

    def after(self, *nodes: Node[Any] | Edge, on: On = "success") -> Self:
        """Makes this node wait for others without receiving their results, and returns it.

        `on` is `"success"`, `"end"` or `"death"`, as in `Node.on`. A batch and the node of `Workflow.on_failure` cannot
        wait, and raise `TypeError`.
        """
        self._workflow._check_unstarted()
        if self._job is None:
            raise TypeError("a batch is open from the start and cannot wait; for that, add a job that calls run_all")
        if self is self._workflow._failure_node:
            raise TypeError(f"{self!r} runs when the workflow fails, so it cannot wait for a node")
        if not self._has_payload:
            raise TypeError(f"the item of {self._name} is the result of one node, so it cannot wait for another")
        for edge in [edge_of(self._workflow, node, on) for node in nodes]:
            if not any(other.node is edge.node and other.on == edge.on for other in self._edges):
                self._edges.append(edge)
        return self


class Batch(Node[R_co]):
    """A `Node` for any number of jobs. `Workflow.batch` returns one, and `WorkflowHandle.fill` adds its jobs."""

    def __init__(self, workflow: Graph, name: str, results: bool) -> None:
        super().__init__(workflow, name, unchanged, None, [], True)
        self._keeps_results = results


def edge_of(workflow: Graph, given: object, on: On = "success") -> Edge:
    """Converts a node or an edge to an edge, and checks that it belongs to `workflow`."""
    if isinstance(given, Node):
        given = Edge(given, on)
    if not isinstance(given, Edge):
        raise TypeError(
            f"expected a node that add or batch has returned, not {type(given).__name__}; unpack a list with *"
        )
    if given.node._workflow is not workflow:
        raise ValueError(f"{given!r} belongs to another workflow; edges connect only the nodes of one workflow")
    if given.node is workflow._failure_node:
        raise ValueError(f"{given!r} runs when the workflow fails, so no node can wait for it")
    return given


class Graph:
    """The nodes of a `Workflow`."""

    name: str

    def __init__(self) -> None:
        self._failure_node: Node[Any] | None = None
        self._nodes: list[Node[Any]] = []
        self._names: set[str] = set()
        self._has_started = self._is_scheduled = False

    def _claim(self, name: str) -> None:
        self._check_unstarted()
        check_string("the name of a node", name)
        if name in self._names:
            raise ValueError(f"the workflow already has a node named {name!r}; choose another name")
        if not name or node_name(name) != name:
            raise ValueError(f"the node name {name!r} must not be empty, contain a slash or consist of digits")
        self._names.add(name)

    def _check_unstarted(self) -> None:
        if self._is_scheduled:
            raise RuntimeError("the workflow is part of a schedule, so its graph is fixed; add all nodes first")
        if self._has_started:
            raise RuntimeError(f"the workflow {self.name} has started, so its graph is fixed; add all nodes first")


def node_name(kind: str) -> str:
    """Returns the nearest name that the server accepts for a node."""
    name = kind.replace("/", "-")
    return f"job-{name}" if (name.isascii() and name.isdecimal()) or name in (".", "..") else name
