"""The jobs of the fake, and the operations on them that its workflows need."""

import dataclasses
import json
import threading
from typing import Any, Protocol

from .._client import Backend, Receipt
from .._core import (
    CANCELLED_AT_HEADER,
    GROUP_HEADER,
    ON_CANCEL_HEADER,
    PROGRESS_HEADER,
    STEP_ORDER_HEADER,
    THROTTLES_HEADER,
    WOKEN_BY_HEADER,
    Flows,
    OutgoingJob,
    RunningJob,
)
from .._execution import runs_alone
from ._fake_output import FakeOutput
from ._fake_steps import FakeSteps, conflict

#: The server's default.
_MAX_ATTEMPTS = 20


@dataclasses.dataclass(eq=False)
class StoredJob:
    #: The job as the HTTP API shows it.
    view: dict[str, Any]
    #: The body of the request. Every run parses it again, so that a handler cannot change the record.
    data: bytes
    #: The value of `advanced_ms` from which the job is due.
    due_ms: float
    #: The entry of `Fake.jobs`.
    record: OutgoingJob[Any]
    steps: FakeSteps = dataclasses.field(default_factory=FakeSteps)
    output: FakeOutput = dataclasses.field(default_factory=FakeOutput, init=False)
    #: The value of `ON_CANCEL_HEADER`.
    on_cancel: str | None = None
    #: Whether the job was cancelled while it ran.
    is_cancelling: bool = False
    #: Whether its cancellation starts no failure hook, because it was terminated or already dead.
    skips_hook: bool = False
    #: Whether a failure hook may have undone the steps of the job.
    is_closed: bool = False
    #: The value of `advanced_ms` from which the job no longer starts for the first time.
    expiry_ms: float | None = None

    throttles: int = 0

    def runs_alone(self) -> bool:
        return runs_alone(self.view["attempt"] + 1, json.loads(self.data).get("max_attempts", _MAX_ATTEMPTS))

    def check_reads(self, signal: str) -> None:
        """Raises if the job will never read the signal. The name of a series ends with `#`."""
        steps, state = self.steps, self.view["state"]
        if state in ("succeeded", "expired", "cancelled"):
            raise conflict(f"job {self.view['id']} is {state}", "cancelled" if state == "cancelled" else "ended")
        if state == "dead" and self.view.get("hook"):
            raise conflict(f"job {self.view['id']} is dead, and its failure hook has been enqueued", "ended")
        if self.is_cancelling and self.on_cancel != "wake":
            is_interrupted = True
        elif signal.endswith("#"):
            is_interrupted = False  # A compensation can go on reading a series.
        elif self.is_cancelling:
            is_interrupted = signal in steps.signals_of(steps.open_waits())
        else:
            is_interrupted = signal in steps.interrupted - steps.signals_of(steps.awaited)
        if is_interrupted:
            raise conflict(f"job {self.view['id']} was cancelled", "cancelled")

    def start(self, flows: Flows) -> RunningJob:
        body = json.loads(self.data)
        self.view.update(state="running", attempt=self.view["attempt"] + 1, progress=None)
        self.output.start_run(bool(self.steps.entries), self.on_cancel == "woken")
        if self.steps.awaited:
            self.steps.awaited, self.view["reason"] = (), ""
        steps = {"windlass-steps": ""} if self.steps.entries else {}
        steps |= {ON_CANCEL_HEADER: self.on_cancel} if self.on_cancel else {}
        steps |= {THROTTLES_HEADER: str(self.throttles), WOKEN_BY_HEADER: self.steps.woken_by}
        steps |= {PROGRESS_HEADER: ""} if self.view.get("last_progress") else {}
        steps |= {STEP_ORDER_HEADER: ""} if self.steps.is_ordered else {}
        steps[CANCELLED_AT_HEADER] = str(self.steps.cancelled_at)
        group = {GROUP_HEADER: body["group"]} if "group" in body else {}
        defaults = {"tags": [], "max_attempts": _MAX_ATTEMPTS, "token": {"epoch": 1, "delivery": 1}, "lease": ""}
        return RunningJob(defaults | self.view | body | {"headers": body.get("headers", {}) | group | steps}, flows)


class JobStore(Backend, Protocol):
    advanced_ms: int
    lock: threading.RLock

    def record(self, job: OutgoingJob[Any], id: str, data: bytes) -> Receipt: ...
    def stored(self, id: str, queue: str | None) -> StoredJob: ...
    def suspend(self, stored: StoredJob, names: list[str], due_ms: float) -> None: ...
    def wake_if_signalled(self, stored: StoredJob) -> None: ...
    def request_cancellation(self, stored: StoredJob, *, compensates: bool = True) -> None: ...
    def end_cancelled_run(self, stored: StoredJob) -> None: ...
