"""Calls a handler and returns the outcome of each job. It neither reports the outcomes nor raises.

The caller must give each call its own copy of the context variables.
"""

from __future__ import annotations

import asyncio
import contextlib
import decimal
import inspect
import os
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import TYPE_CHECKING, Any

from .._checks.blocks import observe_blocks
from .._client import current_spans
from .._core import (
    PROGRESS_HEADER,
    UNSET_HEADER,
    RunningJob,
    ending_forks,
    log,
    members_of,
    run_blocking,
    running,
    timeout_error,
    without_defaults,
)
from .._declarations import Handler
from .._errors import Snooze, Suspended
from .._steps import Checks, Ending, Steps, current_branch, describe_unfinished, track_tasks
from .._values import Arguments
from . import endings, sentry
from .application import Application
from .conclusion import decide
from .job import Job, visible_jobs
from .outcome import FAILURES, RELEASED, STOPPED, SUCCEEDED, SUSPENDED, Outcome, failure, outcomes_of, success

if TYPE_CHECKING:
    from .._client.spans import Spans


#: The outcome for each way in which steps end a run. A finished compensation is reported as a success, which
#: the server records as a cancellation.
_OUTCOME_OF_ENDING = {"suspended": SUSPENDED, "released": RELEASED, "compensated": SUCCEEDED}


_creating_steps = threading.Lock()


def load_checks(is_development: bool) -> type[Checks]:
    if not is_development:
        observe_blocks()
        return Checks
    from .._checks.development import DevelopmentChecks, observe_drivers

    observe_drivers()
    return DevelopmentChecks


def wants_checks(default: bool) -> bool:
    text = os.environ.get("WINDLASS_CHECKS", "").strip()
    if text not in ("", "0", "1"):
        raise ValueError(f"WINDLASS_CHECKS must be 1 or 0, not {text!r}")
    return text == "1" if text else default


def execute(
    handler: Handler,
    jobs: Sequence[RunningJob],
    app: Application,
    checks: type[Checks],
    run_coroutine: Callable[[Any], Any],
) -> list[Outcome]:
    """Runs a `def` handler in this thread. `jobs` has one entry unless the handler takes many.

    `run_coroutine` is used if the function returns a coroutine, as an `async def` behind a plain decorator does.
    """
    return run_blocking(_Call(handler, jobs, app, checks).run(run_coroutine))


async def aexecute(
    handler: Handler, jobs: Sequence[RunningJob], app: Application, checks: type[Checks]
) -> list[Outcome]:
    """Runs an `async def` handler in this task. Cancelling the task fails the attempt."""
    return await _Call(handler, jobs, app, checks).run(None)


class _Call:
    """One call of a handler. A job whose payload does not fit fails alone and is left out of `jobs`."""

    def __init__(self, handler: Handler, jobs: Sequence[RunningJob], app: Application, checks: type[Checks]) -> None:
        self.jobs: list[RunningJob] = []
        self.result: Any = None
        self._error: BaseException | None = None
        self._has_unwound = False
        self._handler, self._all_jobs = handler, jobs
        self._arguments: list[Arguments] = []
        self._outcomes: dict[RunningJob, Outcome] = {}
        self._spans = spans = current_spans()
        self._span_of = {job: spans.process(job) for job in jobs} if spans else {}
        self._app, self.checks = app, checks()
        self._branch = current_branch()
        #: Created at first use, so that jobs without steps do not pay for it.
        self._steps: Steps | None = None
        for job in jobs:
            try:
                self._arguments.append(
                    handler.decode_arguments(without_defaults(job.payload, job.headers.get(UNSET_HEADER)))
                )
                self.jobs.append(job)
            except BaseException as error:  # noqa: BLE001  A custom validator can raise anything.
                self._outcomes[job] = failure(job, error)

    async def run(self, run_coroutine: Callable[[Any], Any] | None) -> list[Outcome]:
        if not self.jobs:
            return self.finish()
        with self.guard():
            async with contextlib.AsyncExitStack() as stack:
                await self._enter_hooks(stack)
                if self._app.around and not self._handler.many:
                    stack.enter_context(self._ending_as_reported(self.jobs[0]))
                await self._prepare_replay(self.jobs[0])
                with self.until_suspended(), self.checks.around_handler():
                    try:
                        with ending_forks():
                            self.result = self.invoke() if run_coroutine else await self.invoke()
                        if run_coroutine and inspect.iscoroutine(self.result):
                            self.result = run_coroutine(self.result)
                        if self._steps and self._steps.run.ending is None:
                            self._steps.check_awaited()
                    except (Exception, Suspended) as error:
                        await self.finish_steps(error)
                        raise
                    await self.finish_steps()
        return self.finish()

    async def _enter_hooks(self, stack: contextlib.AsyncExitStack) -> None:
        for wrap in self._app.around:
            if isinstance(manager := wrap(), AbstractAsyncContextManager) and self._handler.is_async:
                await stack.enter_async_context(manager)
            elif isinstance(manager, AbstractContextManager) or self._handler.is_async:
                stack.enter_context(manager)  # type: ignore[arg-type]  # It reports any other value.
            else:
                raise TypeError(f"{self._handler.name} is not async, so `around` must return a plain context manager")
            stack.push(self.keep_error)

    @contextlib.contextmanager
    def _ending_as_reported(self, job: RunningJob) -> Iterator[None]:
        """Makes the `around` hooks see the attempt end in the way in which it will be reported.

        An error that a stop has caused becomes `CancelledError`, and a return after a timeout or a noticed
        stop becomes an exception.
        """
        try:
            yield
        except Exception as error:
            if job.stop_reason not in (None, "timed_out") and not isinstance(error, Snooze):
                raise asyncio.CancelledError from error
            raise
        if job.has_timed_out() and not self._has_unwound:
            raise TimeoutError(timeout_error(job.timeout_ms))
        if job.watches_stop and job.stop.is_set() and not self._has_unwound:
            raise asyncio.CancelledError

    async def _prepare_replay(self, job: RunningJob) -> None:
        """Loads the steps before the handler starts, if an earlier run has reported progress.

        `Job.progress` needs them in order to ignore the reports that this run only replays.
        """
        if PROGRESS_HEADER in job.headers and "windlass-steps" in job.headers and not self._handler.many:
            await self._open_steps().load()

    def _open_steps(self) -> Steps:
        if self._handler.many:
            raise TypeError("steps, waits and batches need a handler for one job; use @jobs.job instead of @jobs.many")
        with _creating_steps:
            self._steps = self._steps or Steps(self.jobs[0], self._app, self.checks, self._branch)
            return self._steps

    def invoke(self) -> Any:
        if self._handler.many:
            return self._handler.function([args[0] for args, _ in self._arguments])
        args, kwargs = self._arguments[0]
        return self._handler.function(*args, **kwargs)

    async def finish_steps(self, error: BaseException | None = None) -> None:
        if self._steps:
            await self._steps.finish(error)

    @contextlib.contextmanager
    def until_suspended(self) -> Iterator[None]:
        """Ends the handler's call without an exception if the job is suspended, so that `around` sees no error."""
        try:
            yield
        except BaseException as error:
            if self._steps and isinstance(error, Exception):
                self._steps.run.check_not_failed()
            if self._steps is None or self._steps.run.ending is None or not _is_suspension(error):
                raise
            self._has_unwound, self.result = True, None
            # A `TaskGroup` that raises `Suspended` repeats a cancellation that it has received meanwhile. That
            # would interrupt the `around` hooks, or discard the outcome.
            if sys.version_info >= (3, 13) and isinstance(self._branch, asyncio.Task):
                while self._branch.uncancel():
                    pass
        else:
            if self._steps:
                self._steps.run.check_not_failed()
            self.checks.check_awaited()

    def _record_suspension(self, job: RunningJob, ending: Ending) -> None:
        """Replaces the handler's outcome after a suspension, a release or a compensation.

        It logs an error if the handler has caught `Suspended` and continued.
        """
        error = self._outcomes[job].error
        if error is None and not self._has_unwound and not (self._steps and self._steps.misses_suspension):
            advice = "raise it again, or catch Exception instead of BaseException"
            error = RuntimeError(f"{self._handler.name} caught Suspended at {ending.name!r} and went on; {advice}")
            log.error("%s is %s, but %s", job, ending.cause, error)
        self._outcomes[job] = _OUTCOME_OF_ENDING[ending.cause]._replace(error=error)

    def keep_error(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        """Records an exception before an `around` hook sees it.

        A hook that suppresses the exception can then not make the job succeed.
        """
        if error is not None:
            self._error = error

    @contextlib.contextmanager
    def guard(self) -> Iterator[None]:
        """Sets the current jobs, and turns the result or any exception into their outcomes."""
        running.set(self.jobs)
        track_tasks()
        visible_jobs.set(([Job(job, self._open_steps) for job in self.jobs], self._handler.many is not None))
        with sentry.scope_of(self.jobs), self._traced(self._spans) if self._spans else contextlib.nullcontext():
            try:
                # Each call needs its own decimal context, because copies of the context variables would share
                # one mutable object.
                with decimal.localcontext():
                    yield
                if self._error is not None:
                    raise self._error
                self._record_results()
                self._outcomes.update({job: STOPPED for job in self.jobs if self._has_stopped_early(job)})
            except BaseException as error:  # noqa: BLE001  Even SystemExit must only fail the attempt.
                note = self._steps.caught.explain(error) if self._steps else ""
                self._outcomes.update({job: it.with_note(note) for job, it in outcomes_of(self.jobs, error).items()})
            finally:
                running.set(())
                job = self.jobs[0]
                job.has_returned = True
                job.on_stop()
                if self._steps and self._steps.run.ending is not None:
                    self._record_suspension(job, self._steps.run.ending)

    @contextlib.contextmanager
    def _traced(self, spans: Spans) -> Iterator[None]:
        """Makes the job's span the current one, or for many jobs a new span of the whole call."""
        of_jobs = [self._span_of[job] for job in self.jobs]
        span = spans.batch(self.jobs[0], of_jobs) if self._handler.many else of_jobs[0]
        with spans.inside(span):
            yield
        if self._handler.many:
            spans.end(span, next((error for job in self.jobs if (error := self._failure_of(job)) is not None), None))

    def _failure_of(self, job: RunningJob) -> BaseException | None:
        own = self._outcomes[job]
        if (outcome := decide(job, own, may_be_partial=job.can_notice_stop())).fate not in FAILURES:
            return None
        return sentry.AttemptFailed(outcome.body["error"]) if own.error is None else own.error

    def _has_stopped_early(self, job: RunningJob) -> bool:
        """Whether the handler has watched `stop` and returned after it was set, perhaps too early."""
        return job.watches_stop and job.stop.is_set() and self._outcomes[job].action == "ack"

    def _record_results(self) -> None:
        handler, result = self._handler, self.result
        if (error := _as_error(handler, result)) is not None:
            raise error
        if handler.many and result is None and any(job.watches_stop and job.stop.is_set() for job in self.jobs):
            # The handler may have left its loop when it noticed the stop, so no job of the call counts as done.
            for job in self.jobs:
                job.watches_stop = True
                cause = "its handler has returned after another job of the call was stopped"
                self._outcomes[job] = STOPPED if job.stop.is_set() else endings.interrupted(job.is_repeatable, cause)
            return
        if result is None and (handler.many or self._has_unwound or self.jobs[0].stop.is_set()):
            self._outcomes.update(dict.fromkeys(self.jobs, SUCCEEDED))
            return
        if not handler.many:
            if isinstance(result, (list, tuple)) and (
                errors := [e for it in result if (e := _unfinished(handler, it))]
            ):
                raise errors[0]
            self._outcomes[self.jobs[0]] = success(self.jobs[0], result, handler)
            return
        if not isinstance(result, (list, tuple)) or len(result) != len(self.jobs):
            found = f"{len(result)} outcomes" if isinstance(result, (list, tuple)) else f"a {type(result).__name__}"
            advice = "return a list with one outcome for each job, or None if all succeeded"
            raise TypeError(f"{handler.name} returned {found} for {len(self.jobs)} jobs; {advice}")
        for job, value in zip(self.jobs, result, strict=True):
            if (error := _as_error(handler, value)) is None:
                self._outcomes[job] = success(job, value, handler)
            else:
                self._outcomes.update(outcomes_of([job], error))

    def finish(self) -> list[Outcome]:
        """Ends the spans of the jobs, and returns their outcomes."""
        if self._spans:
            for job, span in self._span_of.items():
                self._spans.end(span, self._failure_of(job))
        return [self._outcomes[job] for job in self._all_jobs]


def _is_suspension(error: BaseException) -> bool:
    """Whether an exception is only the result of a suspension.

    That includes the exception group of a task group, and the `CancelledError` of a task that was cancelled
    meanwhile.
    """
    if members := members_of(error):
        return all(map(_is_suspension, members))
    return isinstance(error, (Suspended, asyncio.CancelledError))


def _as_error(handler: Handler, value: Any) -> BaseException | None:
    """Returns the exception that a returned value stands for, or `None` if the value is a result."""
    if isinstance(value, BaseException):
        return value
    if isinstance(value, type) and issubclass(value, BaseException):
        try:
            return value()
        except Exception as error:  # noqa: BLE001  As with `raise`, a class that needs arguments is a `TypeError`.
            return error
    return _unfinished(handler, value)


def _unfinished(handler: Handler, value: Any) -> TypeError | None:
    """Returns an error if the value is work that may not have been done."""
    description = describe_unfinished(value)
    return None if description is None else TypeError(f"{handler.name} returned {description}")
