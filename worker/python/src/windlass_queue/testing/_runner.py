"""Runs jobs one call at a time inside a test, with the lifespan and `around` functions that a worker would use."""

import asyncio
import contextlib
import contextvars
import functools
import gc
import queue
import sys
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from concurrent.futures import Future
from typing import Any, NamedTuple, TypeVar

from .._app import Windlass, instances
from .._core import RunningJob, has_event_loop, in_daemon_thread
from .._errors import Snooze
from .._execution import Handler, Outcome, aexecute, announce, decide, execute, load_checks, open_lifespan, wants_checks

T = TypeVar("T")

#: The default for the number of jobs after which `run_all` assumes that they enqueue each other without end.
RUNS_MAX = 10_000

#: The error of `result` for a job that nothing is going to run.
NOT_RUN = "{} has not run; call run_all() before waiting for its result"

#: Runs a blocking function outside the event loop.
_RunBlocking = Callable[[Callable[[], Any]], Awaitable[Any]]


class Call(NamedTuple):
    """One call of a handler."""

    app: Windlass
    handler: Handler
    jobs: Sequence[RunningJob]


class Handlers:
    """The handlers of the given `Windlass` objects, or else of all that the process has."""

    def __init__(self, apps: Sequence[Windlass] = ()) -> None:
        self._apps = apps

    def apps(self) -> list[Windlass]:
        return list(self._apps or instances)

    def subscriptions(self) -> dict[str, dict[str, Any]]:
        """Returns the topics and the filter of each queue that has subscribers."""
        merged: dict[str, dict[str, Any]] = {}
        for app in self.apps():
            for name, declared in app._declarations.subscriptions.items():
                topics = {*merged.get(name, declared)["topics"], *declared["topics"]}
                merged[name] = {"topics": sorted(topics), "filter": declared["filter"]}
        return dict(sorted(merged.items()))

    def has_hook(self, queue: str, kind: str) -> bool:
        def is_declared() -> bool:
            owners = [app for app, _ in self._matches(queue, kind)] or self.apps()
            return any(kind in app._declarations.hooks for app in owners)

        if is_declared() and len(self._matches(queue, kind)) > 1:
            gc.collect()  # The hook may belong to an object of an earlier test.
        return is_declared()

    def find(self, queue: str, kind: str) -> tuple[Windlass, Handler] | None:
        if len(self._matches(queue, kind)) > 1:
            gc.collect()  # An object of an earlier test may still be in a reference cycle.
        matches = self._matches(queue, kind)
        if len(matches) > 1:
            names = " and ".join(sorted(handler.name for _, handler in matches))
            raise LookupError(f"{names} both handle {kind!r}; choose a Windlass object, as in run_all(jobs)")
        return matches[0] if matches else None

    def _matches(self, queue: str, kind: str) -> list[tuple[Windlass, Handler]]:
        matches = [(app, handler) for app in self.apps() if (handler := app._handlers.find(queue, kind))]
        return [(app, handler) for app, handler in matches if handler.queue == queue] or matches


class Runner(ABC):
    """The methods that both fixtures have. This is the base class of `Fake` and `LocalServer`."""

    @abstractmethod
    def _take(self, handlers: Handlers) -> Call | None:
        """Takes the next jobs that are due and have a handler."""

    @abstractmethod
    def _report(self, job: RunningJob, outcome: Outcome) -> None: ...

    def run_all(self, *apps: Windlass, raise_errors: bool = True, lifespan: bool = True, limit: int = RUNS_MAX) -> int:
        """Runs the jobs that are due and have a handler, including those that they enqueue. Returns the number of runs.

        - `apps`: the objects whose handlers are used. The default is every `Windlass` of the process.
        - `raise_errors`: whether the first exception of a handler is raised here, after its job has failed.
        - `lifespan`: whether the lifespan of a `Windlass` is entered before its first job, and left before returning.
        - `limit`: the number of runs after which remaining jobs are a `RuntimeError`.

        It runs one call at a time, inside the `around` hooks. `def` handlers run in the calling thread, so they see the
        test's database transaction. In an async test it raises `RuntimeError`; use `arun_all` there.
        """
        __tracebackhide__ = True
        if has_event_loop():
            raise RuntimeError("run_all() would block the event loop of this test; use `await arun_all()`")
        run = functools.partial(self._run_all, Handlers(apps), raise_errors, lifespan, limit)
        if _uses_django():
            from asgiref.sync import async_to_sync

            # This also brings the queries of async handlers to the calling thread.
            return _runs_or_raise(async_to_sync(run)(_in_django_thread))
        return _runs_or_raise(_run_with_this_thread(run))

    async def arun_all(
        self, *apps: Windlass, raise_errors: bool = True, lifespan: bool = True, limit: int = RUNS_MAX
    ) -> int:
        """Like `run_all`. `async def` handlers run on the current event loop, and the others in another thread."""
        __tracebackhide__ = True
        run_blocking = _in_django_thread if _uses_django() else asyncio.to_thread
        return _runs_or_raise(await self._run_all(Handlers(apps), raise_errors, lifespan, limit, run_blocking))

    async def _run_all(
        self, handlers: Handlers, raise_errors: bool, lifespan: bool, limit: int, run_blocking: _RunBlocking
    ) -> int | BaseException:
        """Returns a handler's error, so that it neither enters the lifespan nor gets the event loop's frames."""
        if _uses_django():
            from ..django._worker import add_task_handlers

            await run_blocking(add_task_handlers)
        runs = 0
        error: BaseException | None = None
        started: set[Windlass] = set()
        async with contextlib.AsyncExitStack() as lifespans:
            while error is None and (call := self._take(handlers)) is not None:
                if lifespan and call.app not in started:
                    started.add(call.app)
                    await lifespans.enter_async_context(open_lifespan(call.app))
                outcomes = list(zip(call.jobs, await _execute(call, run_blocking), strict=True))
                announce([(job, decide(job, outcome)) for job, outcome in outcomes], to_sentry=False)
                for job, outcome in outcomes:
                    if outcome.action != "suspended":
                        self._report(job, outcome)
                    if error is None and _must_raise(outcome.error, raise_errors):
                        error = outcome.error
                runs += len(call.jobs)
                if error is None and runs > limit:
                    error = RuntimeError(
                        f"more than {limit} jobs ran, last {call.jobs[0].kind}; stop it or raise limit"
                    )
        return runs if error is None else error


def _runs_or_raise(result: int | BaseException) -> int:
    __tracebackhide__ = True
    if isinstance(result, BaseException):
        raise result
    return result


def _must_raise(error: BaseException | None, raise_errors: bool) -> bool:
    if error is None or isinstance(error, Snooze):
        return False
    # Ctrl-C and `pytest.fail` are not instances of `Exception`.
    return raise_errors or not isinstance(error, Exception)


async def _execute(call: Call, run_blocking: _RunBlocking) -> list[Outcome]:
    """Each call gets a copy of the context, so it sees the variables of the lifespan but not those of earlier jobs."""
    app, handler, jobs = call
    checks = load_checks(wants_checks(True))
    if handler.is_async:
        return await asyncio.create_task(aexecute(handler, jobs, app, checks))
    loop = asyncio.get_running_loop()

    def run_coroutine(coroutine: Coroutine[Any, Any, Any]) -> Any:
        return asyncio.run_coroutine_threadsafe(coroutine, loop).result()

    outcomes: list[Outcome] = await run_blocking(
        lambda: contextvars.copy_context().run(execute, handler, jobs, app, checks, run_coroutine)
    )
    return outcomes


def _uses_django() -> bool:
    return "windlass_queue.django.apps" in sys.modules


async def _in_django_thread(function: Callable[[], Any]) -> Any:
    from asgiref.sync import sync_to_async

    return await sync_to_async(function)()


def _run_with_this_thread(run: Callable[[_RunBlocking], Coroutine[Any, Any, T]]) -> T:
    """Runs a coroutine on a loop in another thread, and the blocking functions that it asks for in this one."""
    requests: queue.SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = queue.SimpleQueue()

    async def run_blocking(function: Callable[[], Any]) -> Any:
        result: Future[Any] = Future()
        requests.put((functools.partial(contextvars.copy_context().run, function), result))
        return await asyncio.wrap_future(result)

    # After Ctrl-C nobody serves the requests, so the thread must not keep the process alive.
    finished = in_daemon_thread(lambda: asyncio.run(run(run_blocking)))
    finished.add_done_callback(lambda _: requests.put(None))
    # The only function that is requested is `execute`, which raises nothing.
    for function, result in iter(requests.get, None):
        result.set_result(function())
    return finished.result()
