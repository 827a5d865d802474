"""Defines a running job as its handler sees it."""

from __future__ import annotations

import asyncio
import math
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from datetime import datetime, timedelta, timezone
from typing import TYPE_CHECKING, Any, Literal, ParamSpec, TypeVar, overload

from ._attempt_log import AttemptLog, log_entry
from ._attempt_log import safe_text as safe_text  # noqa: PLC0414
from ._flows import Flows
from ._http import in_thread
from ._members import AnyJobs, Jobs
from ._options import OutgoingJob
from ._outage_clock import OutageClock
from ._quantities import Duration, milliseconds
from ._running import running
from ._step_children import Children
from ._step_compensation import Compensation
from ._step_loops import Loop
from ._step_retries import TriedStep
from ._step_signals import Receive, Signal, Sleep, Wait, WaitForFirst
from ._step_values import TimedOut
from ._steps import Steps

if TYPE_CHECKING:
    from ._app import Windlass

P = ParamSpec("P")
T = TypeVar("T")
#: What an async method returns.
Async = Coroutine[Any, Any, T]

#: The server's limit for a progress message.
_PROGRESS_BYTES_MAX = 512

_creating_steps = threading.Lock()


class Job:
    """One attempt of a running job, as `current_job` returns it.

    ```python
    from windlass_queue import Dead, current_job

    @jobs.job
    def export(rows: int) -> int:
        job = current_job()
        if rows < 0:
            raise Dead("the number of rows is negative")
        for row in range(rows):
            if job.stop.is_set():
                raise InterruptedError
            job.progress(100 * row / rows, f"row {row}")
        return rows
    ```

    The methods from `step` on save the job's progress and suspend it, as the manual's page "Steps and signals"
    explains. In Python, these rules apply too:

    - An `async def` handler must await their async forms, such as `astep`. The attempt fails if the handler returns
      without having awaited one. A `@jobs.many` handler has no steps.
    - A wait ends the run by raising `Suspended`. So does the next step in a stopping worker, and the job then continues
      on another worker without using an attempt.
    - Once `stop` is set, the next step raises `asyncio.CancelledError`, also in a `def` handler.
    - Steps may run concurrently, for example with `asyncio.gather`. A wait, an error or the return of the handler
      lets running steps finish first.
    - A wait cannot be inside a step. Concurrent waits are served one after the other, so use `wait_for_first` and not
      `asyncio.wait`.

    **Open and commit a transaction inside a step's function**, because a rollback does not undo the record of a step.

    - A step or wait raises `RuntimeError` inside Django's `atomic()`, after its `set_autocommit(False)`, inside a
      `begin()` block of SQLAlchemy 2, and inside a `transaction()` block of psycopg 3 or asyncpg that is not read-only.
    - If a step's function or a turn of a loop returns with uncommitted writes of Django, SQLAlchemy, psycopg, psycopg2
      or asyncpg, the job is dead, and `save` raises after such writes. They are recognised by their text, so a `SELECT`
      of a function that writes is missed, as are writes in a `threading.Thread`. Changes to a temporary table do not
      count if this run of the handler creates it.
    - Other drivers, such as sqlite3, cannot be observed.
    """

    def __init__(self, delivery: Mapping[str, Any], flows: Flows | None = None) -> None:
        self.id: str = delivery["id"]
        """The job's id, which is the same in all attempts."""
        self.queue: str = delivery["queue"]
        """The job's queue."""
        self.kind: str = delivery["kind"]
        """The kind. For a message it is the topic."""
        self.payload: Any = delivery["payload"]
        """The payload as plain JSON values."""
        self.attempt: int = delivery["attempt"]
        """The number of this attempt, starting at 1.

        It becomes 1 again when a step is saved under a new name or a turn of a loop ends, because the earlier failures
        stop counting.
        """
        self.max_attempts: int = delivery["max_attempts"]
        """The number of attempts that the job may use, including the first."""
        self.tags: list[str] = delivery["tags"]
        """The tags that the job was enqueued with."""
        self.headers: dict[str, str] = delivery["headers"]
        """The job's headers, including those that the server adds."""
        self._stop = threading.Event()
        #: Whether the handler can see a stop, as after taking `stop`, so that it may return with its work undone.
        self._watches_stop = False
        #: Set before the worker kills the handler's subprocesses. Whatever returns afterwards may lack its effect.
        self._has_lost_subprocesses = False
        #: Whether this run has enqueued or published something since its last new step.
        self._has_enqueued = False
        #: The kinds for which this run has repeated an idempotency key.
        self._repeated_kinds: set[str] = set()
        #: Describes each job that the handler has enqueued, and that could not be sent after its commit.
        self._unsent: list[str] = []
        self._delivery = delivery
        self._log = AttemptLog()
        self._progress: tuple[int, str] | None = None
        self._flows = flows
        #: The application whose handler runs this job alone. It stays `None` for a handler for many jobs.
        self._app: Windlass | None = None
        #: Created at first use, so that jobs without steps do not pay for it.
        self._steps: Steps | None = None
        self._has_returned = False
        #: The task of an async handler while that runs.
        self._task: asyncio.Task[Any] | None = None
        #: The name of each call such as `aenqueue` that has not been awaited yet, and a weak reference to its coroutine.
        self._unstarted_calls: dict[object, tuple[str, Callable[[], object]]] = {}
        #: The transactions that were open before the handler began, as that of a test is.
        self._outer_transactions: Sequence[object] = ()
        #: The handler's isolation scope and current scope, and whether Sentry has the failure of this attempt.
        self._sentry_scopes: tuple[Any, Any] | None = None
        self._is_captured = False
        #: Has an entry for each call of `result` in which the handler waits.
        self._result_waits: list[None] = []
        self._first_deadline, self._outages = math.inf, OutageClock()
        #: Once it is set, the job returns to its queue instead of beginning another step.
        self._is_worker_stopping = False

    @property
    def stop(self) -> threading.Event:
        """Set when the job is cancelled, times out or loses its lease, or the worker reaches its stop timeout.

        Check it in a long `def` handler, which cannot be interrupted unless it is isolated.
        """
        self._watches_stop = True
        return self._stop

    @stop.setter
    def stop(self, event: threading.Event) -> None:
        self._stop = event

    def _can_notice_stop(self) -> bool:
        """Whether a `def` handler has a way to learn that it should stop."""
        return self._watches_stop or self._has_lost_subprocesses or self._steps is not None

    def __repr__(self) -> str:
        return f"<Job {self.id} ({self.kind}), attempt {self.attempt} of {self.max_attempts}>"

    @property
    def group(self) -> str | None:
        """The job's group, or `None`."""
        return self.headers.get("windlass-group")

    @property
    def token(self) -> tuple[int, int]:
        """The fencing token, which increases with every delivery of the job."""
        return self._delivery["token"]["epoch"], self._delivery["token"]["delivery"]

    @property
    def enqueued_at(self) -> datetime:
        """When the job was enqueued, in UTC."""
        return datetime.fromtimestamp(self._delivery["enqueued_at"] / 1000, timezone.utc)

    @property
    def _lease(self) -> str:
        return str(self._delivery["lease"])

    @property
    def _timeout_ms(self) -> int | None:
        return self._delivery.get("timeout_ms")

    @property
    def _deadline(self) -> float:
        """The monotonic time at which the attempt times out. It is infinite until a worker starts the handler."""
        return math.inf if self._first_deadline == math.inf else self._first_deadline + self._outages.total()

    def _start_timeout(self) -> None:
        if self._timeout_ms is not None:
            self._first_deadline = time.monotonic() + self._timeout_ms / 1000

    def _has_timed_out(self) -> bool:
        return time.monotonic() > self._deadline

    def _expects_lost_lease(self) -> bool:
        return self._steps is not None and self._steps.expects_lost_lease()

    def log(self, message: object) -> None:
        """Adds a line with the current time and the level `INFO` to the log of this attempt.

        If the attempt fails, the last 4 KiB of that log are stored with its error. The line goes nowhere else.
        """
        self._log.add(log_entry("INFO", safe_text(message)))

    def progress(self, percent: float, message: str = "") -> None:
        """Reports progress from 0 to 100, with a message that is cut to 512 bytes.

        It never blocks, so it is safe in loops and coroutines: the worker sends the latest value in the background.
        """
        try:
            percent = int(min(max(percent, 0), 100))
        except (TypeError, ValueError):
            percent = 0  # A wrong progress value must not fail the attempt.
        self._progress = percent, safe_text(message).encode()[:_PROGRESS_BYTES_MAX].decode(errors="ignore")

    def step(self, name: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Returns the value saved under `name`, or else calls the function and saves its result durably.

        An exception is not saved. To enqueue in a step, return the handle's `id`.

        The value always passes through JSON, and gets the function's return type. Without an annotation, as for a
        `lambda` or `datetime.now`, it is plain JSON, whatever mypy infers. If the annotation cannot be evaluated, the
        value must already be plain JSON.

        The job is dead at once if the value cannot be saved, or if a proxy refuses it as too large for a minute,
        because each attempt would repeat the effect.
        """
        value: T = self._blocking("step").step(name, function, args, kwargs)
        return value

    @overload
    def astep(
        self, name: str, function: Callable[P, Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Async[T]: ...
    @overload
    def astep(self, name: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Async[T]: ...
    def astep(self, name: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Async[Any]:
        """Like `step`. A function that is not `async def` runs in a thread.

        mypy infers `Any` for an async function that has a parameter of the type `Any` or is a job type.
        """
        steps = self._durable()
        return steps.tracked(f"astep({name!r})", lambda: steps.astep(name, function, args, kwargs))

    def try_step(self, name: str, function: Callable[[], T], *, attempts: int = 1, backoff: Duration = 1) -> T:
        """Like `step`, but saves an error too, and raises `StepFailed` for it in this run and all later ones.

        It calls the function up to `attempts` times. In between it suspends the job, first for `backoff` (1 s by
        default) and then twice as long each time, up to an hour; a longer `backoff` stays the same. This uses none of
        the job's attempts. `Dead` from the function ends the tries, and `Retry(after=...)` replaces the backoff.

        An error that snoozes the job, such as `Snooze` or `StoreFull`, is not saved. The job snoozes even if the
        handler catches it, and later steps and waits raise it again.

        To pass arguments, prefer `functools.partial`, which keeps the function's return type. A `lambda` does not.
        """
        value: T = TriedStep(self._blocking("try_step"), name, function, attempts, backoff).run()
        return value

    @overload
    def atry_step(
        self, name: str, function: Callable[[], Awaitable[T]], *, attempts: int = 1, backoff: Duration = 1
    ) -> Async[T]: ...
    @overload
    def atry_step(
        self, name: str, function: Callable[[], T], *, attempts: int = 1, backoff: Duration = 1
    ) -> Async[T]: ...
    def atry_step(
        self, name: str, function: Callable[[], Any], *, attempts: int = 1, backoff: Duration = 1
    ) -> Async[Any]:
        """Like `try_step`. A function that is not `async def` runs in a thread."""
        steps = self._durable()
        return steps.tracked(f"atry_step({name!r})", TriedStep(steps, name, function, attempts, backoff).arun)

    def on_cancel(self, function: Callable[[], object]) -> None:
        """Asks for another run if the job is cancelled. In that run it calls the function, and then ends the job.

        The function may use steps and waits. Call this once, before the first step that may have to be undone.

        That run is a new one. It calls the function at the place of this call, once the job's earlier children have
        ended, and then ends with `Suspended`. A list of compensations that the handler fills later is therefore empty;
        read the steps with `saved` instead. A step whose name the handler has already saved does not run again, so give
        the function's steps names of their own.
        """
        Compensation(self._blocking("on_cancel"), function).run()

    def aon_cancel(self, function: Callable[[], object]) -> Async[None]:
        """Like `on_cancel`. A function that is not `async def` runs in a thread."""
        steps = self._durable()
        return steps.tracked("aon_cancel(...)", Compensation(steps, function).arun)

    def loop(self, name: str, function: Callable[[T], T | None], start: T) -> T:
        """Calls the function with `start` and then with each result, until that is `None`. Returns the last state.

        After each turn it saves the state, which gets the function's return type, and deletes the steps, waits and
        signals of that turn. A thread that calls steps for a turn needs the turn's context, as from
        `contextvars.copy_context().run`, or the job is dead.

        `start` is saved before the first turn. A step or wait from before a turn begins again in that turn. The job is
        dead if that wait is a `wait_for` that is still open, or if the loop goes on after taking a signal that a wait
        outside it also uses.
        """
        state: T = Loop(self._blocking("loop"), name, function, start).run()
        return state

    @overload
    def aloop(self, name: str, function: Callable[[T], Awaitable[T | None]], start: T) -> Async[T]: ...
    @overload
    def aloop(self, name: str, function: Callable[[T], T | None], start: T) -> Async[T]: ...
    def aloop(self, name: str, function: Callable[[Any], Any], start: Any) -> Async[Any]:
        """Like `loop`. A function that is not `async def` runs in a thread."""
        steps = self._durable()
        return steps.tracked(f"aloop({name!r})", Loop(steps, name, function, start).arun)

    def save(self, name: str, value: object) -> None:
        """Saves or replaces a value durably, for example the cursor of a long loop."""
        self._blocking("save").save(name, value)

    def asave(self, name: str, value: object) -> Async[None]:
        """Like `save`."""
        steps = self._durable()
        return steps.tracked(f"asave({name!r})", lambda: in_thread(steps.save, name, value))

    @overload
    def saved(self, name: str) -> Any: ...
    @overload
    def saved(self, name: str, of: type[T]) -> T | None: ...
    def saved(self, name: str, of: Any = Any) -> Any:
        """Returns the value saved under `name` as the type `of`, or `None` if there is none.

        Without `of`, the value is plain JSON.
        """
        return self._blocking("saved").saved(name, of)

    @overload
    def asaved(self, name: str) -> Async[Any]: ...
    @overload
    def asaved(self, name: str, of: type[T]) -> Async[T | None]: ...
    def asaved(self, name: str, of: Any = Any) -> Async[Any]:
        """Like `saved`."""
        steps = self._durable()
        return steps.tracked(f"asaved({name!r})", lambda: in_thread(steps.saved, name, of))

    def sleep(self, name: str, duration: Duration) -> None:
        """Suspends the job until `duration` after the first call. The handler then runs again from its start."""
        Sleep(self._blocking("sleep"), name, Any, milliseconds(duration, "duration", clamp=True)).run()

    def asleep(self, name: str, duration: Duration) -> Async[None]:
        """Like `sleep`."""
        steps, duration_ms = self._durable(), milliseconds(duration, "duration", clamp=True)

        async def sleep() -> None:
            await Sleep(steps, name, Any, duration_ms).arun()

        return steps.tracked(f"asleep({name!r})", sleep)

    @overload
    def wait_for(self, name: str, *, timeout: Duration | None = None) -> Any: ...
    @overload
    def wait_for(self, name: str, of: type[T], *, timeout: None = None) -> T: ...
    @overload
    def wait_for(self, name: str, of: type[T], *, timeout: Duration) -> T | TimedOut: ...
    @overload
    def wait_for(self, name: str, timeout: Duration, /) -> Any: ...
    def wait_for(self, name: str, of: Any = Any, *, timeout: Duration | None = None) -> Any:
        """Returns the value of the signal `name` as the type `of`, or `TIMED_OUT` once `timeout` has passed.

        Until then it suspends the job, as `sleep` does. `Handle.signal` sends the value. Without `of`, the value is
        plain JSON. The first call fixes the deadline, and without `timeout` there is none.
        """
        return Wait(self._blocking("wait_for"), name, *_type_and_timeout(of, timeout)).run()

    @overload
    def await_for(self, name: str, *, timeout: Duration | None = None) -> Async[Any]: ...
    @overload
    def await_for(self, name: str, of: type[T], *, timeout: None = None) -> Async[T]: ...
    @overload
    def await_for(self, name: str, of: type[T], *, timeout: Duration) -> Async[T | TimedOut]: ...
    @overload
    def await_for(self, name: str, timeout: Duration, /) -> Async[Any]: ...
    def await_for(self, name: str, of: Any = Any, *, timeout: Duration | None = None) -> Async[Any]:
        """Like `wait_for`."""
        steps = self._durable()
        return steps.tracked(f"await_for({name!r})", Wait(steps, name, *_type_and_timeout(of, timeout)).arun)

    @overload
    def wait_for_first(self, name: str, signals: Iterable[str], *, timeout: None = None) -> Signal[Any]: ...
    @overload
    def wait_for_first(self, name: str, signals: Iterable[str], *, timeout: Duration) -> Signal[Any] | TimedOut: ...
    @overload
    def wait_for_first(self, name: str, signals: Iterable[str], of: type[T], *, timeout: None = None) -> Signal[T]: ...
    @overload
    def wait_for_first(
        self, name: str, signals: Iterable[str], of: type[T], *, timeout: Duration
    ) -> Signal[T] | TimedOut: ...
    def wait_for_first(
        self, name: str, signals: Iterable[str], of: Any = Any, *, timeout: Duration | None = None
    ) -> Any:
        """Like `wait_for`, but returns the `Signal` that has arrived first, out of up to 16.

        The outcome is stored under `name`, which must differ from the names of the signals. A signal that arrives after
        the timeout is kept for a later wait.
        """
        return WaitForFirst(self._blocking("wait_for_first"), name, signals, *_type_and_timeout(of, timeout)).run()

    @overload
    def receive(self, name: str, *, timeout: Duration | None = None) -> Any: ...
    @overload
    def receive(self, name: str, of: type[T], *, timeout: None = None) -> T: ...
    @overload
    def receive(self, name: str, of: type[T], *, timeout: Duration) -> T | TimedOut: ...
    def receive(self, name: str, of: Any = Any, *, timeout: Duration | None = None) -> Any:
        """Like `wait_for`, but returns the next value that `Handle.send` has appended to the series `name`.

        Calls for one series must not overlap. After a deployment or a reset, a call that has no saved outcome continues
        at the oldest unread value.
        """
        return Receive(self._blocking("receive"), name, *_type_and_timeout(of, timeout)).run()

    @overload
    def await_for_first(self, name: str, signals: Iterable[str], *, timeout: None = None) -> Async[Signal[Any]]: ...
    @overload
    def await_for_first(
        self, name: str, signals: Iterable[str], *, timeout: Duration
    ) -> Async[Signal[Any] | TimedOut]: ...
    @overload
    def await_for_first(
        self, name: str, signals: Iterable[str], of: type[T], *, timeout: None = None
    ) -> Async[Signal[T]]: ...
    @overload
    def await_for_first(
        self, name: str, signals: Iterable[str], of: type[T], *, timeout: Duration
    ) -> Async[Signal[T] | TimedOut]: ...
    def await_for_first(
        self, name: str, signals: Iterable[str], of: Any = Any, *, timeout: Duration | None = None
    ) -> Async[Any]:
        """Like `wait_for_first`."""
        steps = self._durable()
        wait = WaitForFirst(steps, name, signals, *_type_and_timeout(of, timeout))
        return steps.tracked(f"await_for_first({name!r})", wait.arun)

    @overload
    def areceive(self, name: str, *, timeout: Duration | None = None) -> Async[Any]: ...
    @overload
    def areceive(self, name: str, of: type[T], *, timeout: None = None) -> Async[T]: ...
    @overload
    def areceive(self, name: str, of: type[T], *, timeout: Duration) -> Async[T | TimedOut]: ...
    def areceive(self, name: str, of: Any = Any, *, timeout: Duration | None = None) -> Async[Any]:
        """Like `receive`."""
        steps = self._durable()
        return steps.tracked(f"areceive({name!r})", Receive(steps, name, *_type_and_timeout(of, timeout)).arun)

    @overload
    def run_all(
        self,
        name: str,
        jobs: Iterable[OutgoingJob[T]],
        *,
        on: Literal["success"] = "success",
        results: Literal[True] = True,
    ) -> list[T]: ...
    @overload
    def run_all(
        self, name: str, jobs: Iterable[OutgoingJob[T]], *, on: Literal["end"], results: Literal[True] = True
    ) -> list[T | None]: ...
    @overload
    def run_all(
        self, name: str, jobs: Jobs, *, on: Literal["success", "end"] = "success", results: Literal[False]
    ) -> None: ...
    def run_all(self, name: str, jobs: Jobs, *, on: str = "success", results: bool = True) -> list[Any] | None:
        """Enqueues jobs once, suspends this job until they have succeeded, and returns their results in order.

        A dead job keeps this one waiting, and a cancelled one raises `WorkflowFailed`. With `on="end"` both give
        `None`.

        With `results=False` it only waits, and returns `None`. A result that is too large or does not fit its type then
        does not fail this job.

        Every run must pass the same jobs in the same order, or the attempt fails. Their number, the order of their
        kinds, and the values of up to 62 fields of their payloads are compared. A deployment may add or remove a field,
        rename a kind or change a queue, but must not change a value. The order within a list or dict does not count.
        """
        return Children(self._blocking("run_all"), name, jobs, on, results).run()

    @overload
    def arun_all(
        self,
        name: str,
        jobs: Iterable[OutgoingJob[T]],
        *,
        on: Literal["success"] = "success",
        results: Literal[True] = True,
    ) -> Async[list[T]]: ...
    @overload
    def arun_all(
        self, name: str, jobs: Iterable[OutgoingJob[T]], *, on: Literal["end"], results: Literal[True] = True
    ) -> Async[list[T | None]]: ...
    @overload
    def arun_all(
        self, name: str, jobs: Jobs, *, on: Literal["success", "end"] = "success", results: Literal[False]
    ) -> Async[None]: ...
    def arun_all(self, name: str, jobs: Jobs, *, on: str = "success", results: bool = True) -> Async[list[Any] | None]:
        """Like `run_all`."""
        steps = self._durable()
        return steps.tracked(f"arun_all({name!r})", lambda: Children(steps, name, jobs, on, results).arun())

    def add_to_batch(self, jobs: Jobs) -> None:
        """Adds jobs to the batch that this job is part of. A later attempt that adds the same jobs adds nothing."""
        self._blocking("add_to_batch").own_batch().send(jobs)

    def aadd_to_batch(self, jobs: AnyJobs) -> Async[None]:
        """Like `add_to_batch`. It also takes an async iterable."""
        steps = self._durable()
        return steps.tracked("aadd_to_batch(...)", lambda: steps.own_batch().asend(jobs))

    def _durable(self) -> Steps:
        if self._app is None or self._flows is None:
            raise TypeError("steps, waits and batches need a handler for one job; use @jobs.job instead of @jobs.many")
        with _creating_steps:
            if self._steps is None:
                self._steps = Steps(self, self._app, self._flows)
            return self._steps

    def _blocking(self, method: str) -> Steps:
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            pass
        else:
            raise TypeError(f"{method} would block the event loop; in an async def, write `await job.a{method}(...)`")
        return self._durable()


def _type_and_timeout(of: Any, timeout: Duration | None) -> tuple[Any, int | None]:
    """Accepts a timeout in the place of the type. A string is a type only if it begins as a name does."""
    if isinstance(of, (int, float, timedelta)) or (isinstance(of, str) and not of[:1].isidentifier()):
        if timeout is not None:
            raise TypeError(f"expected the type of the signal's value, not {of!r}; the timeout is {timeout!r}")
        of, timeout = Any, of
    return of, None if timeout is None else milliseconds(timeout, "timeout", clamp=True)


def timeout_error(timeout_ms: int | None) -> str:
    """Has the same wording as the server's error, which filters and alerts may match."""
    return f"the job ran longer than its timeout of {timeout_ms} ms"


def current_jobs() -> Sequence[Job]:
    """Returns the jobs of the running handler, in the order of its items. Raises `LookupError` outside a handler."""
    try:
        return running.get()[0]
    except LookupError:
        raise LookupError("no job is running; the function was not called by a worker") from None


def current_job() -> Job:
    """Returns the job of the running handler. Raises `LookupError` outside a handler and in a handler for many jobs."""
    jobs = current_jobs()
    if running.get()[1]:
        raise LookupError(
            "a handler for many jobs is running; use current_jobs() instead of current_job(), or @jobs.job for steps"
        )
    return jobs[0]
