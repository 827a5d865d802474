"""Defines the part of `Windlass` that job types, streams, workflows and steps use."""

from collections.abc import Callable
from typing import Any, Protocol

from .._core import Origin, OutgoingJob
from .backend import Backend, Server

BeforeEnqueue = Callable[[OutgoingJob[Any]], object]
#: The outcome is a `Handle`, `Published`, `WorkflowHandle` or exception. A hook need not name those that never occur.
AfterEnqueue = Callable[[OutgoingJob[Any], Any], object]


class Client(Protocol):
    strict_values: bool
    before_enqueue: list[BeforeEnqueue]
    after_enqueue: list[AfterEnqueue]
    _origin: Origin

    @property
    def _backend(self) -> Backend: ...

    @property
    def server(self) -> Server: ...
