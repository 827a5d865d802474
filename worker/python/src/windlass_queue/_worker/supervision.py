"""Defines the services that a process of `windlass-worker` provides to its worker."""

from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

from .._execution import Handler, Outcome
from .leases import LeasedJob
from .status import SharedStatus


class Isolation(Protocol):
    """The pool of processes for isolated jobs."""

    is_broken: bool

    def run(
        self, handler: Handler, begin: Callable[[bool], Sequence[LeasedJob]], decide: Callable[[list[Outcome]], None]
    ) -> list[Outcome]: ...

    def close(self) -> None: ...

    def kill(self, grace: float) -> None: ...


class Supervision(NamedTuple):
    """The parts that a worker has only in a process of `windlass-worker`."""

    status: SharedStatus
    pool: Isolation
    kill_subprocesses: Callable[[], None]
