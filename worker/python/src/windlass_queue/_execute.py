"""Calls a handler and returns the outcome of each job. It sends no requests and raises nothing."""

from __future__ import annotations

import asyncio
import contextlib
import decimal
import inspect
import logging
import time
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import TYPE_CHECKING, Any

from . import _sentry, _transaction, _unsent
from ._codec import Arguments
from ._errors import Suspended
from ._forks import ending_forks
from ._handlers import Handler
from ._job import Job
from ._outcome import RELEASED, STOPPED, SUCCEEDED, SUSPENDED, Outcome, failure, outcomes_of, success
from ._running import running
from ._steps import TURN_POLL, Ending
from ._tracing import current_spans
from ._unawaited import check_none_dropped
from ._unfinished import describe_unfinished

if TYPE_CHECKING:
    from ._app import Windlass
    from ._spans import Spans

Around = Callable[[], AbstractContextManager[Any] | AbstractAsyncContextManager[Any]]

#: The server turns the success of a job that it has woken for its compensation into a cancellation.
_OUTCOME_OF_ENDING = {"suspended": SUSPENDED, "released": RELEASED, "compensated": SUCCEEDED}

log = logging.getLogger("windlass")


def execute(
    handler: Handler,
    jobs: Sequence[Job],
    app: Windlass,
    run_coroutine: Callable[[Coroutine[Any, Any, Any]], Any] = asyncio.run,
) -> list[Outcome]:
    """Runs a `def` handler in this thread. `jobs` has one entry unless the handler takes many.

    `run_coroutine` is used if the function returns a coroutine, as an `async def` behind a plain decorator does.
    """
    call = _Call(handler, jobs, app)
    if call.jobs:
        with call.guard(), contextlib.ExitStack() as stack:
            for wrap in app.around:
                manager = wrap()
                if not isinstance(manager, AbstractContextManager):
                    raise TypeError(f"{handler.name} is not async, so `around` must return a plain context manager")
                stack.enter_context(manager)
                stack.push(call.keep_error)
            with call.until_suspended(), _transaction.watching_writes():
                try:
                    with ending_forks():
                        result = call.invoke()
                    call.result = run_coroutine(result) if inspect.iscoroutine(result) else result
                    call.check_awaited()
                except (Exception, Suspended):
                    call.finish_steps()
                    raise
                call.finish_steps()
    return call.finish()


async def aexecute(handler: Handler, jobs: Sequence[Job], app: Windlass) -> list[Outcome]:
    """Runs an `async def` handler in this task. Cancelling the task fails the attempt."""
    call = _Call(handler, jobs, app)
    if call.jobs:
        with call.guard():
            async with contextlib.AsyncExitStack() as stack:
                for wrap in app.around:
                    manager = wrap()
                    if isinstance(manager, AbstractAsyncContextManager):
                        await stack.enter_async_context(manager)
                    else:
                        stack.enter_context(manager)
                    stack.push(call.keep_error)
                with call.until_suspended(), _transaction.watching_writes():
                    try:
                        with ending_forks(), call.in_task():
                            call.result = await call.invoke()
                        call.check_awaited()
                    except (Exception, Suspended):
                        await call.afinish_steps()
                        raise
                    await call.afinish_steps()
    return call.finish()


class _Call:
    """One call of a handler. A job whose payload does not fit fails alone and is left out of `jobs`."""

    def __init__(self, handler: Handler, jobs: Sequence[Job], app: Windlass) -> None:
        self.jobs: list[Job] = []
        self.result: Any = None
        self._error: BaseException | None = None
        self._has_unwound = False
        self._handler, self._all_jobs = handler, jobs
        self._arguments: list[Arguments] = []
        self._outcomes: dict[Job, Outcome] = {}
        self._spans = spans = current_spans()
        self._span_of = {job: spans.process(job) for job in jobs} if spans else {}
        outer_transactions = _transaction.list_open()
        if _transaction.find_current is not None:  # Only Django's application sends jobs after a commit.
            _unsent.follow_thread_pools()
        for job in jobs:
            job._unsent = jobs[0]._unsent
            job._app = None if handler.many else app
            job._outer_transactions = outer_transactions
            try:
                self._arguments.append(handler.decode_arguments(job.payload))
                self.jobs.append(job)
            except BaseException as error:  # noqa: BLE001  A custom validator can raise anything.
                self._outcomes[job] = failure([job], error)

    def invoke(self) -> Any:
        if self._handler.many:
            return self._handler.function([args[0] for args, _ in self._arguments])
        args, kwargs = self._arguments[0]
        return self._handler.function(*args, **kwargs)

    @contextlib.contextmanager
    def in_task(self) -> Iterator[None]:
        self.jobs[0]._task = asyncio.current_task()
        try:
            yield
        finally:
            self.jobs[0]._task = None

    def check_awaited(self) -> None:
        if (steps := self.jobs[0]._steps) is not None and steps.ending is None:
            steps.check_awaited()

    def finish_steps(self) -> None:
        """A step that outlives its handler would be repeated by the next attempt, or act after the job's success."""
        while self._has_running_step():
            time.sleep(TURN_POLL)

    async def afinish_steps(self) -> None:
        while self._has_running_step():
            await asyncio.sleep(TURN_POLL)

    def _has_running_step(self) -> bool:
        return (steps := self.jobs[0]._steps) is not None and steps.is_finishing()

    @contextlib.contextmanager
    def until_suspended(self) -> Iterator[None]:
        """Ends the handler's call without an exception if the job is suspended, so that `around` sees no error."""
        job = self.jobs[0]
        try:
            yield
        except BaseException as error:
            if job._steps is not None and isinstance(error, Exception):
                job._steps.check_not_snoozed()
            if job._steps is None or job._steps.ending is None or not _is_suspension(error):
                raise
            self._has_unwound = True
        else:
            if job._steps is not None:
                job._steps.check_not_snoozed()
            check_none_dropped(job)

    def _record_suspension(self, job: Job, ending: Ending) -> None:
        """Replaces the outcome, because the job's work is not done."""
        error = self._outcomes[job].error
        if error is None and not self._has_unwound:
            advice = "raise it again, or catch Exception instead of BaseException"
            error = RuntimeError(f"{self._handler.name} caught Suspended at {ending.name!r} and went on; {advice}")
            log.error("job %s (%s) is %s, but %s", job.id, job.kind, ending.cause, error)
        self._outcomes[job] = _OUTCOME_OF_ENDING[ending.cause]._replace(error=error)

    def keep_error(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        """Sees an exception before an `around` function does, so that suppressing it cannot make the job succeed."""
        if error is not None:
            self._error = error

    @contextlib.contextmanager
    def guard(self) -> Iterator[None]:
        """Sets the current jobs, and turns the result or any exception into their outcomes."""
        token = running.set((self.jobs, self._handler.many is not None))
        unsent_token = _unsent.current.set(self.jobs[0]._unsent)
        with _sentry.scope_of(self.jobs), self._traced(self._spans) if self._spans else contextlib.nullcontext():
            try:
                # The copies of the context variables share one mutable decimal context.
                with decimal.localcontext():
                    yield
                if self._error is not None:
                    raise self._error
                self._record_results()
                self._outcomes.update({job: STOPPED for job in self.jobs if self._has_stopped_early(job)})
            except BaseException as error:  # noqa: BLE001  Even SystemExit must only fail the attempt.
                self._outcomes.update(outcomes_of(self.jobs, error))
            finally:
                running.reset(token)
                _unsent.current.reset(unsent_token)
                job = self.jobs[0]
                job._has_returned = True
                if job._steps is not None and job._steps.ending is not None:
                    self._record_suspension(job, job._steps.ending)
                if job._unsent and self._outcomes[job].action != "suspended":
                    self._record_unsent(job)

    def _record_unsent(self, job: Job) -> None:
        """Replaces any outcome after which the job would succeed or run again."""
        error, own = _unsent.error_for(job._unsent), self._outcomes[job].error
        if own is None or own.args != error.args:
            error.__cause__ = own
            self._outcomes.update(outcomes_of(self.jobs, error))

    @contextlib.contextmanager
    def _traced(self, spans: Spans) -> Iterator[None]:
        """Makes the job's span the current one, or for many jobs a new span of the whole call."""
        of_jobs = [self._span_of[job] for job in self.jobs]
        span = spans.batch(self.jobs[0], of_jobs) if self._handler.many else of_jobs[0]
        with spans.inside(span):
            yield
        if self._handler.many:
            outcomes = (self._outcomes[job] for job in self.jobs)
            spans.end(span, next((outcome.error for outcome in outcomes if outcome.action == "fail"), None))

    def _has_stopped_early(self, job: Job) -> bool:
        """A handler that watches `stop` returns normally from a cancelled job, with its work undone."""
        return job._watches_stop and job._stop.is_set() and self._outcomes[job].action == "ack"

    def _record_results(self) -> None:
        handler, result = self._handler, self.result
        if (error := _as_error(handler, result)) is not None:
            raise error
        if handler.many and result is None and any(job._watches_stop and job._stop.is_set() for job in self.jobs):
            _share_noticed_stop(handler, self.jobs)
        if not handler.many or result is None:
            if isinstance(result, (list, tuple)) and (
                errors := [e for it in result if (e := _unfinished(handler, it))]
            ):
                raise errors[0]
            self._outcomes.update({job: success(job, result, handler.encode_result) for job in self.jobs})
            return
        if not isinstance(result, (list, tuple)) or len(result) != len(self.jobs):
            found = f"{len(result)} outcomes" if isinstance(result, (list, tuple)) else f"a {type(result).__name__}"
            advice = "return a list with one outcome for each job, or None if all succeeded"
            raise TypeError(f"{handler.name} returned {found} for {len(self.jobs)} jobs; {advice}")
        for job, value in zip(self.jobs, result, strict=True):
            if (error := _as_error(handler, value)) is None:
                self._outcomes[job] = success(job, value, handler.encode_result)
            else:
                self._outcomes.update(outcomes_of([job], error))

    def finish(self) -> list[Outcome]:
        """Ends the spans of the jobs, and returns their outcomes."""
        if self._spans:
            for job, span in self._span_of.items():
                self._spans.end(span, self._outcomes[job].error)
        return [self._outcomes[job] for job in self._all_jobs]


def _share_noticed_stop(handler: Handler, jobs: Sequence[Job]) -> None:
    """A handler that has noticed one stop may have left its loop, so no job that should stop has succeeded."""
    for job in jobs:
        job._watches_stop = True
    if not all(job._stop.is_set() for job in jobs):
        advice = "if the handler skips them too, it must return one outcome for each job"
        log.warning("%s: a job of the call was stopped, and the others count as done; %s", handler.name, advice)


def _is_suspension(error: BaseException) -> bool:
    """A task group raises a group of exceptions, and a task that is cancelled meanwhile has not failed either."""
    grouped = getattr(error, "exceptions", None)
    if isinstance(grouped, tuple):
        return all(map(_is_suspension, grouped))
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
