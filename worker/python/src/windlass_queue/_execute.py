"""Calls a handler and returns the outcome of each job. It sends no requests and raises nothing."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any

from ._codec import Arguments
from ._handlers import Handler
from ._job import Job, running
from ._outcome import Outcome, failure, success

Around = Callable[[], AbstractContextManager[Any] | AbstractAsyncContextManager[Any]]


def execute(
    handler: Handler,
    jobs: Sequence[Job],
    around: Sequence[Around],
    run_coroutine: Callable[[Coroutine[Any, Any, Any]], Any] = asyncio.run,
) -> list[Outcome]:
    """Runs a `def` handler in this thread. `jobs` has one entry unless the handler takes many.

    `run_coroutine` is used if the function returns a coroutine, as an `async def` behind a plain decorator does.
    """
    call = _Call(handler, jobs)
    if call.jobs:
        with call.guard(), contextlib.ExitStack() as stack:
            for wrap in around:
                manager = wrap()
                if not isinstance(manager, AbstractContextManager):
                    raise TypeError(f"{handler.name} is not async, so `around` must return a plain context manager")
                stack.enter_context(manager)
            result = call.invoke()
            call.result = run_coroutine(result) if inspect.iscoroutine(result) else result
    return call.outcomes()


async def aexecute(handler: Handler, jobs: Sequence[Job], around: Sequence[Around]) -> list[Outcome]:
    """Runs an `async def` handler in this task. Cancelling the task fails the attempt."""
    call = _Call(handler, jobs)
    if call.jobs:
        with call.guard():
            async with contextlib.AsyncExitStack() as stack:
                for wrap in around:
                    manager = wrap()
                    if isinstance(manager, AbstractAsyncContextManager):
                        await stack.enter_async_context(manager)
                    else:
                        stack.enter_context(manager)
                call.result = await call.invoke()
    return call.outcomes()


class _Call:
    """One call of a handler. A job whose payload does not fit fails alone and is left out of `jobs`."""

    def __init__(self, handler: Handler, jobs: Sequence[Job]) -> None:
        self.jobs: list[Job] = []
        self.result: Any = None
        self._handler, self._all_jobs = handler, jobs
        self._arguments: list[Arguments] = []
        self._outcomes: dict[Job, Outcome] = {}
        for job in jobs:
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
    def guard(self) -> Iterator[None]:
        """Sets the current jobs, and turns the result or any exception into their outcomes."""
        token = running.set((self.jobs, self._handler.many is not None))
        try:
            yield
            self._record_results()
        except BaseException as error:  # noqa: BLE001  Even SystemExit must only fail the attempt.
            self._outcomes.update(dict.fromkeys(self.jobs, failure(self.jobs, error)))
        finally:
            running.reset(token)

    def _record_results(self) -> None:
        handler, result = self._handler, self.result
        if inspect.isgenerator(result) or inspect.isasyncgen(result):
            raise TypeError(f"{handler.name} returned a generator, whose body never ran; return a value or a list")
        if not handler.many or result is None:
            self._outcomes.update({job: success(job, result, handler.encode_result) for job in self.jobs})
            return
        if not isinstance(result, (list, tuple)) or len(result) != len(self.jobs):
            found = f"{len(result)} outcomes" if isinstance(result, (list, tuple)) else f"a {type(result).__name__}"
            advice = "return a list with one outcome for each job, or None if all succeeded"
            raise TypeError(f"{handler.name} returned {found} for {len(self.jobs)} jobs; {advice}")
        for job, value in zip(self.jobs, result, strict=True):
            is_error = isinstance(value, BaseException)
            self._outcomes[job] = failure([job], value) if is_error else success(job, value, handler.encode_result)

    def outcomes(self) -> list[Outcome]:
        return [self._outcomes[job] for job in self._all_jobs]
