"""Defines a running job as its handler sees it."""

from __future__ import annotations

import json
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from contextvars import ContextVar
from datetime import datetime, timedelta
from typing import Any, Literal, ParamSpec, TypeVar, cast, overload

from .._core import (
    CANCELLED_AT_HEADER,
    ENDED_HEADER,
    GROUP_HEADER,
    KEEP_EXPIRY_HEADER,
    LIVE_LOG_HEADER,
    PAYLOAD_DIGEST_HEADER,
    PROGRESS_HEADER,
    REDELIVER_HEADER,
    THROTTLES_HEADER,
    UNSET_HEADER,
    WOKEN_BY_HEADER,
    EndedJob,
    OutgoingJob,
    RunningJob,
    async_form,
    ended_job,
    has_event_loop,
    log_entry,
    run_blocking,
    safe_text,
)
from .._quantities import Duration, milliseconds, time_of
from .._steps import (
    Steps,
    loop,
    on_cancel,
    receive,
    run_all,
    sleep,
    sleep_until,
    step,
    try_step,
    used,
    wait_for,
    wait_for_first,
)
from .._values import Codec, Signal, TimedOut, codec_of, signal_name
from .._workflows import AnyJobs, Jobs
from .output import emit, report_progress

P = ParamSpec("P")
T = TypeVar("T")
#: The return type of an async method.
Async = Coroutine[Any, Any, T]
#: The values of `on` with which `run_all` returns only if all jobs have succeeded.
_OnSuccess = Literal["success", "first_failure"]
_Signals = Iterable[str | Signal[Any]]

#: `Job.headers` omits these headers. They apply only to their own job, and a handler may pass its headers on
#: to other jobs.
_HIDDEN_HEADERS = (
    REDELIVER_HEADER,
    THROTTLES_HEADER,
    UNSET_HEADER,
    KEEP_EXPIRY_HEADER,
    LIVE_LOG_HEADER,
    WOKEN_BY_HEADER,
    CANCELLED_AT_HEADER,
    "windlass-waits",
    "windlass-wait-details",
    "windlass-interrupted-signals",
    "windlass-skips-hook",
    "windlass-hook",
    ENDED_HEADER,
    "windlass-output",
    PAYLOAD_DIGEST_HEADER,
    PROGRESS_HEADER,
)

#: The jobs of the running handler, and whether it is a handler for many jobs.
visible_jobs: ContextVar[tuple[Sequence[Job], bool]] = ContextVar("windlass_jobs")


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
    - Tasks and threads may wait concurrently, as with `asyncio.gather`, `asyncio.wait` or a task group. The job is
      suspended once every branch waits, and any of the waits wakes it. Cancel the losers of a race.
    - A wait inside a step makes the job dead.

    Open and commit a transaction inside a step's function. A step inside a transaction is refused, because a rollback
    would not undo its record.
    """

    def __init__(self, run: RunningJob, durable: Callable[[], Steps]) -> None:
        self._run, self._durable = run, durable
        self.id: str = run.id
        """The job's id, which is the same in all attempts."""
        self.queue: str = run.queue
        """The job's queue."""
        self.kind: str = run.kind
        """The kind. For a message it is the topic."""
        self.payload: Any = run.payload
        """The payload as plain JSON values."""
        self.max_attempts: int = run.max_attempts
        """The number of attempts that the job may use, including the first."""
        self.tags: list[str] = run.delivery["tags"]
        """The tags that the job was enqueued with."""
        self.headers: dict[str, str] = {name: it for name, it in run.headers.items() if name not in _HIDDEN_HEADERS}
        """The job's headers, including those that the server adds."""
        self.throttles: int = int(count) if (count := run.headers.get(THROTTLES_HEADER, "")).isdecimal() else 0
        """How many earlier runs have ended with `Throttle`."""

    @property
    def attempt(self) -> int:
        """The number of this attempt, starting at 1.

        It becomes 1 again when a step is saved under a new name or a turn of a loop ends, because the earlier failures
        stop counting. The exception is a run in which `is_last_attempt` has returned true.
        """
        return self._run.attempt

    def is_last_attempt(self) -> bool:
        """Returns whether a failure now makes the job dead.

        Once it has returned true, the steps and waits of this run no longer restore the job's attempts, so the handler
        can undo its work in steps and then fail.
        """
        self._run.keeps_attempts |= self.attempt >= self.max_attempts
        return self._run.keeps_attempts

    @property
    def stop(self) -> threading.Event:
        """Set when the job is cancelled, times out or loses its lease, or the worker reaches its stop timeout.

        Check it in a long `def` handler, which cannot be interrupted unless it is isolated.

        A handler that has used this event and returns after it is set does not count as successful. After the
        worker's stop timeout, a job can still succeed only if its handler could not notice the stop. That is
        a `def` handler in a shared process that uses neither this event nor steps, and is not a Django task.
        """
        self._run.watches_stop = True
        return self._run.stop

    @property
    def stop_reason(self) -> Literal["cancelled", "timed_out", "worker_stopping", "lease_lost"] | None:
        """Why `stop` is set, or `None`. It tells a cancellation from a deployment, which gives `worker_stopping`.

        Reading it counts as a use of `stop`.
        """
        self._run.watches_stop = True
        return self._run.stop_reason

    def __repr__(self) -> str:
        return f"<Job {self.id} ({self.kind}), attempt {self.attempt} of {self.max_attempts}>"

    @property
    def group(self) -> str | None:
        """The job's group, or `None`."""
        return self.headers.get(GROUP_HEADER) or None

    @property
    def ended(self) -> EndedJob | None:
        """In a hook of `Enqueueable.on_failure`, the job that has ended. For any other job it is `None`."""
        return ended_job(json.loads(self._run.headers.get(ENDED_HEADER, "null")))

    @property
    def subject(self) -> str | None:
        """The person whom the job's data is about, or `None`. The jobs that the handler enqueues inherit it."""
        return self.headers.get("windlass-subject") or None

    @property
    def token(self) -> tuple[int, int]:
        """The fencing token, which increases with every delivery of the job."""
        return self._run.delivery["token"]["epoch"], self._run.delivery["token"]["delivery"]

    @property
    def enqueued_at(self) -> datetime:
        """When the job was enqueued, in UTC."""
        return time_of(self._run.delivery["enqueued_at"])

    def log(self, message: object) -> None:
        """Adds a line with the current time and the level `INFO` to the log of this attempt.

        If the attempt fails, the last 4 KiB of that log are stored with its error. With the job option
        `live_log`, the line also goes to the job's output.

        A message of more than 2 KiB loses its middle. The lines of a `def` handler that runs far beyond its timeout are
        lost.
        """
        self._run.add_log(log_entry("INFO", safe_text(message)))

    def emit(self, value: object) -> None:
        """Appends a value to the job's output, which `Handle.follow` reads as plain JSON.

        It never blocks or raises. The worker sends values in the background, and stores them before the job's next
        step, wait or end. It drops a value that JSON cannot carry or that exceeds 64 KiB, and any value while 8 MiB
        are unsent; readers then get a `DroppedEvent`. A call from a step that has ended or timed out does nothing.

        A thread that emits for a step needs the step's context, as from `asyncio.to_thread`. A forked process cannot
        emit. If the process crashes, its unsent values are lost.
        """
        emit(self._run, self._durable().scope() if self._run.uses_steps else None, value)

    def progress(self, percent: float, message: str | None = "", data: object = None) -> None:
        """Reports progress from 0 to 100, with a message that is cut to 512 bytes, and up to 1,024 bytes of JSON data.

        It never blocks, so it is safe in loops and coroutines: the worker sends the latest value in the background.
        Larger data is left out with a warning. A report is ignored while a later run is only replaying steps.
        """
        if not (PROGRESS_HEADER in self._run.headers and self._run.uses_steps and self._durable().table.is_replaying()):
            report_progress(self._run, percent, "" if message is None else message, data)

    def step(self, name: str, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
        """Returns the value saved under `name`, or else calls the function and saves its result durably.

        If the function raises, the step runs again in the next attempt. If the handler catches the error and goes on to
        other steps or waits, later runs raise it again instead, with its class and its simple attributes.

        The value always passes through JSON, and gets the function's return type. `lambda: ask(1)` has that of `ask`.
        Without one, the types of dates, `Decimal`, `UUID`, enums, containers, models and the like are stored with it.
        To enqueue in a step, return the handle's `id`.

        A value that cannot be saved raises `ValueNotSaved`. To limit the function's time, use `with_timeout`. To
        draw from a budget, use `with_cost`.
        """
        return cast("T", self._block(step, name, function, args, kwargs))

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
        return self._await(step, name, function, args, kwargs)

    def try_step(
        self,
        name: str,
        function: Callable[[], T],
        *,
        attempts: int = 1,
        backoff: Duration = 1,
        timeout: Duration | None = None,
    ) -> T:
        """Like `step`, but saves an error too, and raises `StepFailed` for it in this run and all later ones.

        It calls the function up to `attempts` times. In between it suspends the job, first for `backoff` (1 s by
        default) and then twice as long each time, up to an hour; a longer `backoff` stays the same. This uses none of
        the job's attempts. `Dead` from the function ends the tries, and `Retry(after=...)` replaces the backoff.

        `timeout` limits each try, as `with_timeout` does. By default there is no limit.

        An error that snoozes the job, such as `Snooze` or `StoreFull`, is not saved. The job snoozes even if the
        handler catches it, and later steps and waits raise it again.

        To pass arguments, use a `lambda` or `functools.partial`.
        """
        return cast("T", self._block(try_step, name, function, attempts, backoff, timeout))

    @overload
    def atry_step(
        self,
        name: str,
        function: Callable[[], Awaitable[T]],
        *,
        attempts: int = 1,
        backoff: Duration = 1,
        timeout: Duration | None = None,
    ) -> Async[T]: ...
    @overload
    def atry_step(
        self,
        name: str,
        function: Callable[[], T],
        *,
        attempts: int = 1,
        backoff: Duration = 1,
        timeout: Duration | None = None,
    ) -> Async[T]: ...
    def atry_step(
        self,
        name: str,
        function: Callable[[], Any],
        *,
        attempts: int = 1,
        backoff: Duration = 1,
        timeout: Duration | None = None,
    ) -> Async[Any]:
        """Like `try_step`. A function that is not `async def` runs in a thread."""
        return self._await(try_step, name, function, attempts, backoff, timeout)

    def on_cancel(self, function: Callable[[], object], *, own_names: bool = False) -> None:
        """Asks for another run if the job is cancelled. In that run it calls the function, and then ends the job.

        The function may use steps and waits. Call this once, before the first step that may have to be undone.

        A cancellation then lets the running steps finish, and ends the run at the next step or wait. A
        handler that is in no step is also asked to `stop`.

        The run after a cancellation starts the handler from the top. When it reaches this call, and the job's
        earlier children have ended, it calls the function and then ends with `Suspended`. The code after this
        call does not run, so a list of compensations that it would fill stays empty; read the steps with
        `saved` instead. A step whose name the handler has already saved does not run again. With `own_names`,
        the names of the function's steps, loops, sleeps and `run_all` get the prefix `undo:`.
        """
        return self._block(on_cancel, function, own_names)

    def aon_cancel(self, function: Callable[[], object], *, own_names: bool = False) -> Async[None]:
        """Like `on_cancel`. A function that is not `async def` runs in a thread."""
        return self._await(on_cancel, function, own_names)

    def loop(self, name: str, function: Callable[[T], T | None], start: T) -> T:
        """Calls the function with `start` and then with each result, until that is `None`. Returns the last state.

        After each turn it saves the state, which gets the function's return type, and deletes the steps, waits and
        signals of that turn. A thread that calls steps for a turn needs the turn's context, as from
        `contextvars.copy_context().run`, or the job is dead.

        `start` is saved before the first turn. If a turn uses the name of a step or wait that was stored
        before the turn began, that step or wait starts afresh. The job becomes dead if such a wait is a
        `wait_for` that is still open. It also does if the loop continues after a turn has received a signal
        that a wait outside the loop uses too.
        """
        return cast("T", self._block(loop, name, function, start))

    @overload
    def aloop(self, name: str, function: Callable[[T], Awaitable[T | None]], start: T) -> Async[T]: ...
    @overload
    def aloop(self, name: str, function: Callable[[T], T | None], start: T) -> Async[T]: ...
    def aloop(self, name: str, function: Callable[[Any], Any], start: Any) -> Async[Any]:
        """Like `loop`. A function that is not `async def` runs in a thread."""
        return self._await(loop, name, function, start)

    def save(self, name: str, value: object) -> None:
        """Saves or replaces a value durably, for example the cursor of a long loop."""
        return self._block(Steps.save, name, value)

    def asave(self, name: str, value: object) -> Async[None]:
        """Like `save`."""
        return self._await(Steps.save, name, value)

    @overload
    def saved(self, name: str) -> Any: ...
    @overload
    def saved(self, name: str, of: type[T]) -> T | None: ...
    def saved(self, name: str, of: Any = Any) -> Any:
        """Returns the value saved under `name` as the type `of`, or `None` if there is none.

        Without `of`, a value of `save` has the type that it was saved with. For a loop, it is the current state.
        """
        return self._block(Steps.saved, name, of)

    @overload
    def asaved(self, name: str) -> Async[Any]: ...
    @overload
    def asaved(self, name: str, of: type[T]) -> Async[T | None]: ...
    def asaved(self, name: str, of: Any = Any) -> Async[Any]:
        """Like `saved`."""
        return self._await(Steps.saved, name, of)

    def sleep(self, name: str, duration: Duration) -> None:
        """Suspends the job until `duration` after the first call. The handler then runs again from its start."""
        return self._block(sleep, name, duration)

    def asleep(self, name: str, duration: Duration) -> Async[None]:
        """Like `sleep`."""
        return self._await(sleep, name, duration)

    def sleep_until(self, name: str, time: datetime) -> None:
        """Like `sleep`, until a time on the server's clock. Raises `ValueError` unless it has a time zone."""
        self._block(sleep_until, name, time)

    def asleep_until(self, name: str, time: datetime) -> Async[None]:
        """Like `sleep_until`."""
        return self._await(sleep_until, name, time)

    def now(self) -> datetime:
        """Returns the server's time in UTC, which follows the test clock. It is not saved, so each run gets another."""
        return time_of(self._run.flows.now_ms())

    anow = async_form(now)

    def patched(self, name: str) -> bool:
        """Returns `False` if the job had passed this point before the call was deployed, and otherwise `True`.

        Use it to add a step or wait that jobs in progress must skip, and call it outside concurrent branches. The
        answer is saved like a step, so each turn of a loop gets its own.
        """
        return self._block(Steps.patched, name)

    def apatched(self, name: str) -> Async[bool]:
        """Like `patched`."""
        return self._await(Steps.patched, name)

    def close_series(self, name: str | Signal[Any]) -> None:
        """Makes the server refuse further values for a series.

        `receive` then returns the unread values, and after them `TIMED_OUT` at once.
        """
        self._block(Steps.close_series, signal_name(name))

    def aclose_series(self, name: str | Signal[Any]) -> Async[None]:
        """Like `close_series`."""
        return self._await(Steps.close_series, signal_name(name))

    @property
    def turn(self) -> str | None:
        """The current turn for `Handle.signal`, such as `chat:3` or `chat:3@tools:0`, or `None` outside a loop."""
        return (self._run.uses_steps and self._durable().scope().turns[1:]) or None

    @property
    def step_key(self) -> str | None:
        """The idempotency key of the running step, such as `ID:charge@months:3`, or `None` outside a step.

        It is the same in every try and run, and differs between the turns of a loop.
        """
        scope = self._durable().scope() if self._run.uses_steps else None
        return f"{self.id}:{scope.step.removeprefix(scope.prefix)}{scope.turns}" if scope and scope.step else None

    def used(self, **amounts: float | None) -> None:
        """Reports what the running step has used, as in `current_job().used(tokens=reply.tokens)`.

        The amounts replace the estimates of `with_cost`, and those of several calls are added. A refund lets waiting
        steps run earlier. Without a call, or with `None`, the estimate counts.
        """
        used(amounts)

    @overload
    def wait_for(self, name: str, *, timeout: Duration | None = None) -> Any: ...
    @overload
    def wait_for(self, name: str, of: type[T], *, timeout: None = None) -> T: ...
    @overload
    def wait_for(self, name: str, of: type[T], *, timeout: Duration) -> T | TimedOut: ...
    @overload
    def wait_for(self, name: str, timeout: Duration, /) -> Any: ...
    @overload
    def wait_for(self, name: Signal[T], *, timeout: None = None) -> T: ...
    @overload
    def wait_for(self, name: Signal[T], *, timeout: Duration) -> T | TimedOut: ...
    def wait_for(self, name: str | Signal[Any], of: Any = Any, *, timeout: Duration | None = None) -> Any:
        """Returns the value of the signal `name` as the type `of`, or `TIMED_OUT` once `timeout` has passed.

        Until then it suspends the job, as `sleep` does. `Handle.signal` sends the value. Without `of`, the value is
        plain JSON. A `Signal` gives both the name and the type. The first call fixes the deadline, and without `timeout` there is none.

        A timeout of asyncio around the wait makes the job dead, because it cannot fire while the job is suspended.
        The end of a turn cancels its open waits, and keeps their signals for the next turn.
        """
        return self._block(wait_for, *_one_signal(name, of, timeout))

    @overload
    def await_for(self, name: str, *, timeout: Duration | None = None) -> Async[Any]: ...
    @overload
    def await_for(self, name: str, of: type[T], *, timeout: None = None) -> Async[T]: ...
    @overload
    def await_for(self, name: str, of: type[T], *, timeout: Duration) -> Async[T | TimedOut]: ...
    @overload
    def await_for(self, name: str, timeout: Duration, /) -> Async[Any]: ...
    @overload
    def await_for(self, name: Signal[T], *, timeout: None = None) -> Async[T]: ...
    @overload
    def await_for(self, name: Signal[T], *, timeout: Duration) -> Async[T | TimedOut]: ...
    def await_for(self, name: str | Signal[Any], of: Any = Any, *, timeout: Duration | None = None) -> Async[Any]:
        """Like `wait_for`."""
        return self._await(wait_for, *_one_signal(name, of, timeout))

    @overload
    def wait_for_first(self, name: str, signals: _Signals, *, timeout: None = None) -> Signal[Any]: ...
    @overload
    def wait_for_first(self, name: str, signals: _Signals, *, timeout: Duration) -> Signal[Any] | TimedOut: ...
    @overload
    def wait_for_first(self, name: str, signals: Iterable[str], of: type[T], *, timeout: None = None) -> Signal[T]: ...
    @overload
    def wait_for_first(
        self, name: str, signals: Iterable[str], of: type[T], *, timeout: Duration
    ) -> Signal[T] | TimedOut: ...
    def wait_for_first(self, name: str, signals: _Signals, of: Any = Any, *, timeout: Duration | None = None) -> Any:
        """Like `wait_for`, but returns the `Signal` that has arrived first, out of up to 16.

        The outcome is stored under `name`, which must differ from the names of the signals. A declared `Signal` has its
        own type, and `of` applies to the plain names. A signal that arrives after the timeout is kept for a later wait.
        """
        return self._block(wait_for_first, name, signals, *_type_and_timeout(of, timeout))

    @overload
    def receive(self, name: str, *, timeout: Duration | None = None) -> Any: ...
    @overload
    def receive(self, name: str, of: type[T], *, timeout: None = None) -> T: ...
    @overload
    def receive(self, name: str, of: type[T], *, timeout: Duration) -> T | TimedOut: ...
    @overload
    def receive(self, name: Signal[T], *, timeout: None = None) -> T: ...
    @overload
    def receive(self, name: Signal[T], *, timeout: Duration) -> T | TimedOut: ...
    def receive(self, name: str | Signal[Any], of: Any = Any, *, timeout: Duration | None = None) -> Any:
        """Like `wait_for`, but returns the next value that `Handle.send` has appended to the series `name`.

        Calls for one series must not overlap. After a deployment or a reset, a call that has no saved outcome continues
        at the oldest unread value.
        """
        return self._block(receive, *_one_signal(name, of, timeout))

    @overload
    def await_for_first(self, name: str, signals: _Signals, *, timeout: None = None) -> Async[Signal[Any]]: ...
    @overload
    def await_for_first(self, name: str, signals: _Signals, *, timeout: Duration) -> Async[Signal[Any] | TimedOut]: ...
    @overload
    def await_for_first(
        self, name: str, signals: Iterable[str], of: type[T], *, timeout: None = None
    ) -> Async[Signal[T]]: ...
    @overload
    def await_for_first(
        self, name: str, signals: Iterable[str], of: type[T], *, timeout: Duration
    ) -> Async[Signal[T] | TimedOut]: ...
    def await_for_first(
        self, name: str, signals: _Signals, of: Any = Any, *, timeout: Duration | None = None
    ) -> Async[Any]:
        """Like `wait_for_first`."""
        return self._await(wait_for_first, name, signals, *_type_and_timeout(of, timeout))

    @overload
    def areceive(self, name: str, *, timeout: Duration | None = None) -> Async[Any]: ...
    @overload
    def areceive(self, name: str, of: type[T], *, timeout: None = None) -> Async[T]: ...
    @overload
    def areceive(self, name: str, of: type[T], *, timeout: Duration) -> Async[T | TimedOut]: ...
    @overload
    def areceive(self, name: Signal[T], *, timeout: None = None) -> Async[T]: ...
    @overload
    def areceive(self, name: Signal[T], *, timeout: Duration) -> Async[T | TimedOut]: ...
    def areceive(self, name: str | Signal[Any], of: Any = Any, *, timeout: Duration | None = None) -> Async[Any]:
        """Like `receive`."""
        return self._await(receive, *_one_signal(name, of, timeout))

    @overload
    def run_all(
        self,
        name: str,
        jobs: Iterable[OutgoingJob[T]],
        *,
        on: _OnSuccess = "success",
        results: Literal[True] = True,
        timeout: Duration | None = None,
    ) -> list[T]: ...
    @overload
    def run_all(
        self,
        name: str,
        jobs: Iterable[OutgoingJob[T]],
        *,
        on: Literal["end"],
        results: Literal[True] = True,
        timeout: Duration | None = None,
    ) -> list[T | None]: ...
    @overload
    def run_all(
        self,
        name: str,
        jobs: Jobs,
        *,
        on: _OnSuccess | Literal["end"] = "success",
        results: Literal[False],
        timeout: Duration | None = None,
    ) -> None: ...
    def run_all(
        self, name: str, jobs: Jobs, *, on: str = "success", results: bool = True, timeout: Duration | None = None
    ) -> list[Any] | None:
        """Enqueues jobs once, suspends this job until they have succeeded, and returns their results in order.

        | `on` | a dead child | a cancelled child |
        |---|---|---|
        | `"success"` | keeps this job waiting for its retry | raises `ChildFailed` when the others have ended |
        | `"first_failure"` | cancels the others, and raises `ChildFailed` when they have stopped | the same |
        | `"end"` | gives `None` | gives `None` |

        `timeout` counts from the first call. After it, the remaining jobs are cancelled and `ChildFailed` is raised.
        The jobs inherit this job's group, unless they have the option `group`, which may be `None`, or their queue
        orders that group or has `group_by`.

        With `results=False` it only waits, and returns `None`. A result that is too large or does not fit its type then
        does not fail this job.

        Every run must pass the same jobs in the same order, or the attempt fails. Their number, the order of their
        kinds and queues, their groups and subjects, and up to 60 fields of their payloads are compared. A deployment
        may add or remove a field, rename a kind or change a queue, but must not change a value. The order within a list
        or dict does not count. Tags, labels, priorities and headers may change, but must not swap between the jobs.
        """
        return self._block(run_all, name, jobs, on, results, timeout)

    @overload
    def arun_all(
        self,
        name: str,
        jobs: Iterable[OutgoingJob[T]],
        *,
        on: _OnSuccess = "success",
        results: Literal[True] = True,
        timeout: Duration | None = None,
    ) -> Async[list[T]]: ...
    @overload
    def arun_all(
        self,
        name: str,
        jobs: Iterable[OutgoingJob[T]],
        *,
        on: Literal["end"],
        results: Literal[True] = True,
        timeout: Duration | None = None,
    ) -> Async[list[T | None]]: ...
    @overload
    def arun_all(
        self,
        name: str,
        jobs: Jobs,
        *,
        on: _OnSuccess | Literal["end"] = "success",
        results: Literal[False],
        timeout: Duration | None = None,
    ) -> Async[None]: ...
    def arun_all(
        self, name: str, jobs: Jobs, *, on: str = "success", results: bool = True, timeout: Duration | None = None
    ) -> Async[list[Any] | None]:
        """Like `run_all`. Cancelling the call cancels its jobs, unless it is inside `asyncio.shield`.

        They are cancelled at the handler's next step or wait, or after a second. They go on if the attempt fails before
        that, and after a suspension or the stop of a worker.
        """
        return self._await(run_all, name, jobs, on, results, timeout)

    def add_to_batch(self, jobs: Jobs) -> None:
        """Adds jobs to the batch that this job is part of. A later attempt that adds the same jobs adds nothing."""
        self._blocking("add_to_batch").own_batch().send(jobs)

    def aadd_to_batch(self, jobs: AnyJobs) -> Async[None]:
        """Like `add_to_batch`. It also takes an async iterable."""
        steps = self._durable()
        return steps.tracked("aadd_to_batch(...)", lambda: steps.own_batch().asend(jobs))

    def _block(self, call: Callable[..., Async[T]], *args: Any) -> T:
        return run_blocking(call(self._blocking(call.__name__), *args))

    def _await(self, call: Callable[..., Async[T]], *args: Any) -> Async[T]:
        steps, name = self._durable(), repr(args[0]) if isinstance(args[0], str) else "..."
        return steps.tracked(f"a{call.__name__}({name})", lambda: call(steps, *args))

    def _blocking(self, method: str) -> Steps:
        if has_event_loop():
            raise TypeError(f"{method} would block the event loop; in an async def, write `await job.a{method}(...)`")
        return self._durable()


def _one_signal(signal: str | Signal[Any], of: Any, timeout: Duration | None) -> tuple[str, Codec, int | None]:
    """Returns the name, the codec and the timeout of a wait for one signal or series."""
    codec, timeout_ms = _type_and_timeout(of, timeout)
    if not isinstance(signal, Signal):
        return signal, codec, timeout_ms
    if codec.annotation is not Any:
        raise TypeError(f"the signal {signal.name!r} declares its type, so the wait takes none")
    return signal.name, codec_of(signal.value), timeout_ms


def _type_and_timeout(of: Any, timeout: Duration | None) -> tuple[Codec, int | None]:
    """Returns the codec and the timeout of a wait.

    The caller may have passed the timeout in place of the type. A string counts as a type if it begins like
    an identifier, and otherwise as a duration such as `"5m"`.
    """
    if isinstance(of, (int, float, timedelta)) or (isinstance(of, str) and not of[:1].isidentifier()):
        if timeout is not None:
            raise TypeError(f"expected the type of the signal's value, not {of!r}; the timeout is {timeout!r}")
        of, timeout = Any, of
    return codec_of(of), None if timeout is None else milliseconds(timeout, "timeout", clamp=True)


def current_jobs() -> Sequence[Job]:
    """Returns the jobs of the running handler, in the order of its items. Raises `LookupError` outside a handler."""
    try:
        return visible_jobs.get()[0]
    except LookupError:
        raise LookupError("no job is running; the function was not called by a worker") from None


def current_job() -> Job:
    """Returns the job of the running handler. Raises `LookupError` outside a handler and in a handler for many jobs."""
    jobs = current_jobs()
    if visible_jobs.get()[1]:
        raise LookupError(
            "a handler for many jobs is running; use current_jobs() instead of current_job(), or @jobs.job for steps"
        )
    return jobs[0]
