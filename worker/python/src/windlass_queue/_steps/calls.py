"""Calls the functions that a handler passes to steps, and saves what they return."""

import asyncio
import contextlib
import inspect
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent import futures
from functools import partial, wraps
from typing import Any, TypeVar, cast

from .._core import (
    RunningJob,
    encode_json,
    ending_forks,
    has_event_loop,
    in_daemon_thread,
    in_thread,
    is_snooze,
    log,
    offload,
    run_blocking,
    running,
    safe_text,
)
from .._quantities import Duration, milliseconds
from .._values import check_function, is_built_in, refuse_async, try_read_iterators, unwrap
from .branches import current_branch
from .costs import correct, cost_of, draw, when_paid
from .engine import Steps, TooLarge
from .saved_errors import ERROR_CHARACTERS_MAX
from .scopes import Scope, current_step
from .step_types import StepType
from .table import FAILED, Key
from .timers import timed_tasks
from .unfinished import encode_or_convert, find_unfinished

F = TypeVar("F", bound=Callable[..., Any])

#: A function that turns the error of a step's function into the record to save.
OnError = Callable[[Exception], dict[str, Any]]


async def step(steps: Steps, name: str, function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
    check_function(function, f"step({name!r}, charge, order)")
    key, of = Key("steps", steps.own_name(name)), StepType(function, steps.app.strict_values)
    is_new = False

    async def attempt() -> Any:
        nonlocal is_new
        with await steps.run.working(name):
            if is_new := is_new or await _needs_call(steps, key):
                await steps.waits.wait_for_replay(key)
                call = StepCall(steps, key, of, partial(function, *args, **kwargs))
                try:
                    await call.run()
                except (Exception, asyncio.CancelledError) as error:
                    await _keep_failure(steps, key, error, call)
                    raise
            await steps.waits.deliver(key)
            return steps.result(key, of)

    may_wait = cost_of(function) is not None
    with steps.claim(key, may_wait=may_wait), steps.order.calling(key), steps.run.counting(steps.undecided):
        return await when_paid(steps, attempt)


async def _needs_call(steps: Steps, key: Key) -> bool:
    """Returns whether the step has no saved value. Raises an error that an earlier run has caught."""
    await steps.reach(key)
    if (failure := steps.failure(key)) and steps.caught.is_replayed(key, failure):
        await steps.waits.deliver(key)
        raise steps.caught.replay(key, failure)
    return not steps.has(key) or bool(failure and not failure.unsaved)


async def _keep_failure(steps: Steps, key: Key, error: BaseException, call: "StepCall") -> None:
    """Makes later runs fail in the same way, in case the handler catches the error and goes on."""
    job, run = steps.job, steps.run
    if job.stop.is_set() or run.error or run.ending:
        return
    if error is call.error and isinstance(error, Exception) and not is_snooze(job, error):
        steps.caught.record(key, error, error)
    elif isinstance(error, asyncio.CancelledError) and await _has_expired_timer(steps):
        steps.caught.record(key, asyncio.TimeoutError(), error)
        steps.unsaved.discard(key.name)
    if error is call.error and key in steps.table.deferred and steps.waits.has_others() and not run.is_in_step():
        # The failure needs its place in the order before the handler gets it.
        await steps.save_deferred()
        await steps.waits.deliver(key)


async def _has_expired_timer(steps: Steps) -> bool:
    """Whether `asyncio.timeout` or `asyncio.wait_for` has cancelled the current task."""
    return current_branch() in await timed_tasks(steps.job, steps.run.root.owner, expired=True)


class StepCall:
    """One call of a step's function. The caller must be inside `Steps.claim`, `when_paid` and `Run.working`."""

    def __init__(
        self, steps: Steps, key: Key, of: StepType, function: Callable[[], Any], on_error: OnError | None = None
    ) -> None:
        self._steps, self._key, self._function, self._on_error = steps, key, function, on_error
        self._type, self._scope = of, steps.scope().for_step(key.name)
        self._value: Any = None
        self._failure: dict[str, Any] = {}
        #: The exception that the function has raised.
        self.error: Exception | None = None

    async def run(self) -> None:
        steps, is_async = self._steps, has_event_loop() and inspect.iscoroutinefunction(unwrap(self._function))
        await steps.begin(self._key)
        if cost := cost_of(self._function):
            self._scope.draw = await draw(steps, self._key, cost)
        steps.table.is_replay_over = True
        if not steps.run.is_in_step():
            steps.unsaved.add(self._key.name)
        try:
            await self._run(is_async)
        except Exception as error:
            steps.unsaved.discard(self._key.name)
            if error is not self.error:
                raise
            if self._scope.draw:
                await offload(correct, steps, self._scope)
            await steps.withdraw(error, self._scope)
            # A retry calls the function again, and its inner steps then use the same names.
            steps.free(self._scope.used)
            if self._on_error is None:
                raise
            self._value, self._failure = None, self._on_error(error)
            await offload(self._save)

    async def _run(self, is_async: bool) -> None:
        if not has_event_loop():
            with self._calling():
                self._value = self._function()
            refuse_async(self._value, "atry_step" if self._on_error else "astep")
            self._save()
            return
        if is_async or not await self._outlast_timer(asyncio.to_thread(self._run_plain)):
            with self._calling():
                self._value = await (self._function() if is_async else self._value)
            await self._outlast_timer(in_thread(self._save))

    async def _outlast_timer(self, call: Awaitable[Any]) -> Any:
        """Awaits a thread. A timeout of asyncio cannot stop it, and so must not report a step that then succeeds."""
        thread = asyncio.ensure_future(call)
        try:
            return await asyncio.shield(thread)
        except asyncio.CancelledError:
            if await _has_expired_timer(self._steps):
                await asyncio.wait([thread], timeout=self._steps.job.stuck_timeout)
                if thread.done():
                    return thread.result()
            raise
        finally:
            thread.cancel()

    def _run_plain(self) -> bool:
        """Runs and saves the step in a thread, which goes on if its task is cancelled.

        Returns `False` if the function has returned an awaitable.
        """
        with self._scope.entered(), run_blocking(self._steps.run.working()):
            with self._calling():
                self._value = self._function()
            if is_done := not inspect.isawaitable(self._value):
                self._save()
        return is_done

    @contextlib.contextmanager
    def _calling(self) -> Iterator[None]:
        steps, began_in = self._steps, self._steps.run.version
        try:
            with (
                self._scope.entered(),
                ending_forks(),
                steps.checks.around_work(f"the step {self._key.name!r}") as check,
            ):
                yield
        except BaseException as error:
            self._scope.is_over = True
            # Discard the output of the failed call. A job that is being stopped keeps it until the job runs
            # again.
            if self._scope.has_emitted and not (job := steps.job).stop.is_set():
                job.send_output(encode_json({"discard": self._key.name}))
            if not isinstance(error, Exception):
                # If another outcome has returned since this call began, the step was cancelled as the loser
                # of a race. That needs no warning: later runs get the winner first, and cancel this step
                # before it begins.
                if steps.table.is_ordered and steps.waits.last_outcome[0] > began_in:
                    steps.unsaved.discard(self._key.name)
            else:
                self.error = error
            raise
        else:
            # Later runs skip the function, so a step must not be saved while a part of its work is undone.
            if not inspect.isawaitable(self._value):
                check()

    def _save(self) -> None:
        self._steps.unsaved.discard(self._key.name)
        if not self._steps.app.strict_values and not is_built_in(self._value):
            # Generators in the value run only now. Their errors and writes count as those of the step's
            # function.
            with self._calling():
                self._value, failure = try_read_iterators(self._value)
                # An invalid item or a closed cursor would fail in every attempt. Such an error is not raised
                # here, so that `_encode` fails and the step is recorded as having run.
                if failure is not None and not failure.has_invalid_item() and find_unfinished(failure.source):
                    raise failure.error
        self._scope.is_over = True
        correct(self._steps, self._scope)
        try:
            self._store({FAILED: self._failure} if self._failure else self._encode())
        except (TypeError, ValueError, RecursionError, TooLarge) as error:
            # Record that the step has run. Without a record, each attempt would repeat the step's effect and
            # then fail in the same way.
            text = f"it is or contains {work}" if (work := find_unfinished(self._value)) else safe_text(error)
            record = {"failures": 1, "error": text[:ERROR_CHARACTERS_MAX], "wait": None, "unsaved": True}
            with contextlib.suppress(TooLarge):
                return self._store({FAILED: record})
            raise

    def _encode(self) -> Any:
        if self._steps.app.strict_values:
            return self._type.encode(self._value)
        return encode_or_convert(self._value, self._type.encode, self._type.encode, lambda _: None)

    def _store(self, plain: Any) -> None:
        forget = self._steps.table.backoffs([self._key])
        # Delete the inner steps with this save. A later run skips the function and never learns their names,
        # so the end of the turn could not delete them.
        if self._scope.turns and not self._failure.get("wait"):
            forget |= self._scope.used
        self._steps.caught.forget(self._scope.used)
        # A success counts as progress also if it replaces a failure.
        is_progress = forget or (self._steps.table.failure(self._key) and not self._failure)
        self._steps.store(self._key, plain, forget if is_progress else None)


def with_timeout(function: F, timeout: Duration) -> F:
    """Limits the time of a step's function, as in `job.step("charge", with_timeout(charge, "30s"), order)`.

    After `timeout` (a number is in seconds), an async function is cancelled, and the step raises `TimeoutError`. Any
    other function cannot be interrupted, so the step waits for it up to the worker's stuck timeout. If it succeeds in
    that time, so does the step. Otherwise it may still have its effect, so give that the key `Job.step_key`.
    """
    seconds = milliseconds(timeout, "timeout") / 1000
    message = f"the step ran longer than its timeout of {seconds:g} s"

    async def await_limited(awaitable: Any) -> Any:
        task = asyncio.ensure_future(awaitable)
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(task, seconds)
        if task.cancelled():
            raise TimeoutError(message)
        return task.result()

    @wraps(function, updated=())
    def limited(*args: Any, **kwargs: Any) -> Any:
        if inspect.iscoroutinefunction(unwrap(function)):
            return await_limited(function(*args, **kwargs))
        if not futures.wait([call := in_daemon_thread(partial(function, *args, **kwargs))], seconds).done:
            jobs = running.get()
            if not futures.wait([call], (jobs[0] if jobs else RunningJob).stuck_timeout).done:
                call.add_done_callback(partial(_log_late_success, jobs, current_step()))
                raise TimeoutError(message)
            if isinstance(error := call.exception(), Exception):
                raise TimeoutError(message) from error
        return await_limited(value) if inspect.isawaitable(value := call.result()) else value

    return cast("F", limited)


def _log_late_success(jobs: Sequence[RunningJob], step: str | None, call: futures.Future[Any]) -> None:
    if jobs and not call.cancelled() and call.exception() is None:
        log.warning("%s: the step %r has succeeded after its timeout, and its value is not saved", jobs[0], step)


async def call_in(scope: Scope, async_method: str, function: Callable[..., Any], *args: Any) -> Any:
    """Calls the function of a turn or compensation, and returns its result.

    With an event loop, a function that is not async runs in a thread, where it may use the blocking methods
    of `Job`.
    """

    def call() -> Any:
        scope.owner = current_branch()
        with ending_forks():
            return function(*args)

    if not has_event_loop():
        return refuse_async(call(), async_method)
    value = call() if inspect.iscoroutinefunction(unwrap(function)) else await asyncio.to_thread(call)
    scope.owner = current_branch()
    return await value if inspect.isawaitable(value) else value
