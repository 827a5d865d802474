"""The state of a running job, and the jobs of the handler that runs in the current context."""

import asyncio
import contextlib
import math
import threading
import time
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextvars import ContextVar
from typing import Any, Literal

from .attempt_log import AttemptLog
from .encoding import encode_json
from .flows import Flows
from .logs import log
from .options import LIVE_LOG_HEADER, ON_CANCEL_HEADER, REDELIVER_HEADER
from .outage_clock import OutageClock

StopReason = Literal["cancelled", "timed_out", "worker_stopping", "lease_lost"]
#: What becomes of a job after its report. `continues` means that it runs again without having used an attempt.
Fate = Literal["succeeded", "continues", "retried", "dead", "cancelled", "compensates", "lost", "lost for good"]


class RunningJob:
    """One run of a job. The worker, the steps and the client share this state, and a handler sees it through `Job`."""

    #: How long a function that cannot be interrupted may run beyond its timeout, in seconds.
    stuck_timeout: float = 30

    def __init__(self, delivery: Mapping[str, Any], flows: Flows) -> None:
        self.delivery, self.flows = delivery, flows
        self.id: str = delivery["id"]
        self.queue: str = delivery["queue"]
        self.kind: str = delivery["kind"]
        self.lease: str = delivery["lease"]
        self.payload: Any = delivery["payload"]
        self.headers: dict[str, str] = delivery["headers"]
        self.attempt: int = delivery["attempt"]
        self.max_attempts: int = delivery["max_attempts"]
        self.timeout_ms: int | None = delivery.get("timeout_ms")
        #: Whether an interrupted run may start again.
        self.is_repeatable = self.max_attempts > 1 or REDELIVER_HEADER in self.headers
        #: Set once the handler knows that this is its last attempt. Steps and waits then no longer restore the attempts.
        self.keeps_attempts = False
        #: Whether the job runs for its compensation.
        self.is_cancelled = self.headers.get(ON_CANCEL_HEADER) == "woken"

        self.stop = threading.Event()
        self.stop_reason: StopReason | None = None
        #: Why the worker has interrupted the handler through no fault of the job, as at its stop timeout.
        self.interruption: str | None = None
        #: Whether a cancellation leads to a compensation instead of a stop, and whether that has succeeded in this run.
        self.may_compensate, self.has_compensated = ON_CANCEL_HEADER in self.headers and not self.is_cancelled, False
        #: Set when the run has learnt that the job was cancelled, and that its compensation follows.
        self.will_compensate = False
        #: Called after the worker has set `stop` or `has_returned`.
        self.on_stop: Callable[[], object] = bool
        #: Whether the handler has read `stop`, so that it may return with its work undone.
        self.watches_stop = False
        self.uses_steps = self.has_returned = False
        self.expects_lost_lease: Callable[[], bool] = bool
        #: Once either is set, the job returns to its queue instead of beginning another step.
        self.is_worker_stopping = self.has_expired = False
        #: Set before the worker kills the handler's subprocesses. A later result may be incomplete.
        self.has_lost_subprocesses = False
        self.first_deadline, self.outages = math.inf, OutageClock()

        #: Whether this run has enqueued or published something since its last new step.
        self.has_enqueued = False
        #: The kinds for which this run has repeated an idempotency key.
        self.repeated_kinds: set[str] = set()
        #: Has an entry for each call of `result` in which the handler waits.
        self.result_waits: list[None] = []

        self.log = AttemptLog()
        #: The handler's isolation scope and current scope.
        self.sentry_scopes: tuple[Any, Any] | None = None
        #: Whether the log and Sentry have the outcome of this attempt.
        self.is_announced = False
        #: The fate for which Django's `task_finished` was sent.
        self.signalled_fate: Fate | None = None

    def __str__(self) -> str:
        return f"job {self.id} ({self.kind})"

    @property
    def deadline(self) -> float:
        """The monotonic time at which the attempt times out. It is infinite until a worker starts the handler."""
        return math.inf if self.first_deadline == math.inf else self.first_deadline + self.outages.total()

    def ask_to_stop(self, reason: StopReason | None) -> None:
        self.stop_reason = self.stop_reason or reason
        self.stop.set()
        self.on_stop()

    def send_output(self, event: bytes | None) -> None:
        if not self.has_returned:
            self.flows.emit(self, event)

    def add_log(self, entry: bytes) -> None:
        self.log.add(entry)
        if LIVE_LOG_HEADER in self.headers:
            self.send_output(encode_json({"log": entry.decode()}))

    def start_timeout(self, stuck_timeout: float) -> None:
        self.stuck_timeout = stuck_timeout
        if self.timeout_ms is not None:
            self.first_deadline = time.monotonic() + self.timeout_ms / 1000

    def has_timed_out(self) -> bool:
        return time.monotonic() > self.deadline

    def can_notice_stop(self) -> bool:
        """Whether a `def` handler has a way to learn that it should stop."""
        return self.watches_stop or self.has_lost_subprocesses or self.uses_steps


running: ContextVar[Sequence[RunningJob]] = ContextVar("windlass_running", default=())
#: The event loops of workers. A loop is removed after its first warning.
worker_loops: weakref.WeakSet[asyncio.AbstractEventLoop] = weakref.WeakSet()


def warn_if_blocking_worker() -> None:
    """Warns before a blocking wait for a job. The wait never ends if the job needs the blocked event loop."""
    with contextlib.suppress(RuntimeError, KeyError):
        worker_loops.remove(asyncio.get_running_loop())
        log.warning("result() blocks the event loop of a worker, so its async jobs cannot run; use await aresult()")


@contextlib.contextmanager
def waiting_for_result() -> Iterator[None]:
    """Shows the worker that the running handler, if there is one, keeps its slot while it waits for another job."""
    jobs = running.get()
    waits = jobs[0].result_waits if jobs else []
    waits.append(None)
    try:
        yield
    finally:
        waits.pop()


def timeout_error(timeout_ms: int | None) -> str:
    """Has the same wording as the server's error, which filters and alerts may match."""
    return f"the job ran longer than its timeout of {timeout_ms} ms"
