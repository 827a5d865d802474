"""Defines the operations on workflows, steps and output, which a server and the fake both provide."""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from .budgets import Cost
from .options import OutgoingJob


class Leased(Protocol):
    """The parts of a running job that its requests need."""

    id: str
    queue: str
    lease: str
    keeps_attempts: bool


class Member(NamedTuple):
    """A job of a batch that has passed the hooks."""

    job: OutgoingJob[Any]
    #: The encoded body of `POST /jobs`, without an id.
    data: bytes


class OutgoingSignal(NamedTuple):
    name: str
    #: The encoded JSON value.
    data: bytes
    #: The idempotency key.
    key: str
    turn: str | None


class Flows(Protocol):
    """Stores workflows and steps. Bodies and return values have the form of the HTTP API."""

    #: The addresses of the server. The fake has none.
    urls: tuple[str, ...]

    def start(self, body: dict[str, Any], jobs: Mapping[str, OutgoingJob[Any]]) -> dict[str, Any]:
        """Starts a workflow. `jobs` has the job of each node that is not a batch."""

    def view(self, name: str, wait: float | None = None) -> dict[str, Any] | None:
        """Returns a workflow. With `wait`, returns it once it has stopped running, or `None` after that many seconds."""

    def cancel(self, name: str) -> None: ...

    def terminate(self, name: str) -> None: ...

    def delete(self, name: str) -> None: ...

    def signal_node(self, name: str, node: str, signal: OutgoingSignal) -> bool:
        """Returns `False` if the node already had this signal."""

    def retry(self, name: str) -> int: ...

    def results(self, name: str, node: str) -> list[Any]: ...

    def add(self, name: str, node: str, members: Sequence[Member], key: str | None, offset: int | None) -> None:
        """`offset` is the position of the first job among those with this idempotency key, or in the whole batch."""

    def close(self, name: str, node: str) -> int: ...

    def cancel_children(self, job: Leased, step: str) -> None:
        """Cancels the jobs that `run_all` has started for the wait `step`, if there are any."""

    def emit(self, job: Leased, event: bytes | None) -> None:
        """Takes an encoded event of `POST /output` without blocking. `None` stands for a dropped one."""

    def flush(self, job: Leased, with_progress: bool = True) -> None:
        """Waits until the job's events are stored. Raises `Unreachable` after the timeout of a request."""

    def steps(self, job: Leased) -> list[dict[str, Any]]: ...

    def save(self, job: Leased, name: str, value: bytes, members: dict[str, Any]) -> dict[str, Any]:
        """Saves an encoded JSON value. `members` may have `forget`, `abandon`, `close`, `keep_attempts` and `not_before_ms`."""

    def wait(self, job: Leased, waits: list[dict[str, Any]], members: dict[str, Any]) -> list[dict[str, Any]]:
        """Returns the waits that have ended. If there is none, the job is suspended."""

    def check_waits(self, job: Leased, waits: list[dict[str, Any]], members: dict[str, Any]) -> dict[str, Any]:
        """Registers waits without suspending the job. The response has `ended`, and perhaps `cancelled`."""

    def draw(self, job: Leased, step: str, number: int, cost: Cost) -> dict[str, Any]:
        """Draws a cost. The response has either the id `draw`, or the `wait` to begin before drawing again."""

    def correct(self, job: Leased, draw: str, used: dict[str, float]) -> None: ...

    def now_ms(self) -> int:
        """Returns the server's time."""

    def wake_on_cancel(self, job: Leased) -> None: ...

    def is_cancel_requested(self, job: Leased) -> bool:
        """Returns whether a running job with a compensation was cancelled."""
