"""The main function of a process that runs isolated jobs, one call at a time.

The worker's process keeps the leases. It sends a `Run`, then `Orders` as they change, and `None` to end this process.
This process sends its kinds when it is ready, and then a `State` whenever that changes.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import multiprocessing
import os
import queue
import signal
import threading
from collections.abc import Coroutine, Mapping, Sequence
from concurrent.futures import Future
from multiprocessing.connection import Connection
from typing import Any, NamedTuple

from .. import _sentry
from .._app import Windlass
from .._execute import aexecute, execute
from .._flows import ServerFlows
from .._forks import ending_forks
from .._handlers import Handler, Registry
from .._job import Job
from .._outcome import STOPPED, Outcome
from . import endings, leftovers
from .branches import cancel_branches
from .connection import WorkerConnection
from .guard import die_with
from .options import STOP_GRACE
from .process import Plan, load_application, on_stop_signals, run_loop
from .sql_statements import CANCEL_TIME, cancel_statements
from .stacks import log_stack
from .subprocesses import ISOLATED_MARK_VARIABLE
from .worker import open_lifespan

#: The interval at which both processes look for changes, in seconds.
POLL = 0.05
#: How long a `def` handler may react to `job.stop` before an exception is raised in it, in seconds.
_RAISE_DELAY = 1.0


class Run(NamedTuple):
    """The jobs of one call, each with the index of its namespace."""

    deliveries: list[tuple[int, Mapping[str, Any]]]


class Orders(NamedTuple):
    #: Whether `job.stop` is set, for each job.
    stops: list[bool]
    is_worker_stopping: bool


class JobState(NamedTuple):
    progress: tuple[int, str] | None
    log: list[bytes]
    #: How long the job has waited for an unavailable server, in seconds.
    outages: float
    is_captured: bool
    waits_for_result: bool
    unsent: list[str]


class State(NamedTuple):
    #: The id and lease of each job, so that an outcome cannot be taken for that of another call.
    leases: list[tuple[str, str]]
    jobs: list[JobState]
    #: `None` until the handler has ended.
    outcomes: list[Outcome] | None
    #: It is sent before the handler is called, so that an earlier end of the process costs no attempt.
    has_started: bool
    #: Whether the process takes no further call, because its lifespan has failed.
    is_ending: bool
    #: Whether the handler has left work behind that is going to end, and that could crash the next job.
    has_leftovers: bool = False
    #: The name of a daemon thread that a handler has started, as libraries do for the life of a process.
    resident: str = ""


def main(plan: Plan, mark: str, worker: Connection) -> None:
    # The worker kills this group, which the handlers' subprocesses inherit. The mark finds those that leave it.
    os.setpgid(0, 0)
    if (parent := multiprocessing.parent_process()) is not None:
        die_with(parent.sentinel)
    os.environ[ISOLATED_MARK_VARIABLE] = mark
    _Process(load_application(plan), worker, min(STOP_GRACE, plan.options.stuck_timeout)).run()


class _Call:
    """One call of a handler, as this process knows it."""

    def __init__(self, handler: Handler, jobs: list[Job]) -> None:
        self.handler, self.jobs = handler, jobs
        self.has_started = self.is_stopped = self.should_raise = self.has_ended = False
        #: The task of the handler's coroutine. Only the event loop uses it.
        self.task: asyncio.Task[Any] | None = None
        self.sent: State | None = None
        self.leftovers = leftovers.Leftovers()
        self.are_statements_cancelled = threading.Event()


class _Process:
    """Runs `def` handlers in the main thread, where a signal can interrupt them. The event loop has its own thread."""

    def __init__(self, apps: Sequence[Windlass], worker: Connection, kill_delay: float) -> None:
        self._apps, self._worker = apps, worker
        #: How long after a stop the worker kills this process, in seconds.
        self._kill_delay = kill_delay
        self._flows = [ServerFlows(WorkerConnection(server.settings)) for server in apps[0]._servers()]
        self._app_of = {handler: app for app in apps for handler in app.handlers.all()}
        self._handlers = Registry()
        for handler in self._app_of:
            self._handlers.add(handler)
        self._calls: queue.SimpleQueue[_Call | None] = queue.SimpleQueue()
        self._call: _Call | None = None
        self._sending = threading.Lock()
        self._started: Future[None] = Future()
        self._finished: Future[None] = Future()
        self._is_ending = False

    def run(self) -> None:
        # A service manager may signal every process of the worker, which then decides when the job stops.
        on_stop_signals(self._raise_if_due)
        # A new thread lacks the context variables that the application has set at import, such as decimal's rounding.
        context = contextvars.copy_context()
        # It is no daemon, because the threads that coroutines start would inherit that.
        loop_thread = threading.Thread(target=context.run, args=(run_loop, self._keep_loop()), name="windlass")
        loop_thread.start()
        try:
            self._serve()
        finally:
            self._finished.set_result(None)
        loop_thread.join()

    def _serve(self) -> None:
        threading.Thread(target=self._listen, name="windlass-worker", daemon=True).start()
        self._started.result()
        self._first_threads = set(threading.enumerate())
        self._worker.send({handler.kinds for handler in self._app_of})
        while (call := self._calls.get()) is not None:
            call.has_started = True
            self._send_state(call, None)
            try:
                outcomes = self._execute(call)
                call.should_raise = False
            except asyncio.CancelledError:  # It was raised just outside the handler.
                outcomes = [STOPPED] * len(call.jobs)
            signal.alarm(0)  # An alarm that the handler has left must not hit the next job.
            if call.task is not None and any(outcome.action in ("fail", "snooze") for outcome in outcomes):
                cancel_branches(self._loop, call.leftovers)
            _capture_failures(call, outcomes)
            has_events = any(job._is_captured for job in call.jobs)
            # An interrupted process is killed once it has reported. In any other, Sentry must not use up the timeout.
            is_interrupted = any(job._stop.is_set() or job._has_timed_out() for job in call.jobs)
            if is_interrupted:
                cancel_statements()
            if has_events and is_interrupted:
                _sentry.flush()
            # An exception may be impossible to pickle, and the worker does not need it.
            self._send_state(call, [outcome._replace(error=None) for outcome in outcomes])
            if has_events and not is_interrupted:
                _sentry.flush()

    async def _keep_loop(self) -> None:
        """The last call needs the event loop even if the lifespan has ended before it."""
        finished = asyncio.wrap_future(self._finished)
        try:
            await self._keep_lifespan(finished)
        finally:
            await finished

    async def _keep_lifespan(self, finished: asyncio.Future[None]) -> None:
        async with contextlib.AsyncExitStack() as stack:
            try:
                for app in self._apps:
                    if app.lifespan is not None:
                        await stack.enter_async_context(open_lifespan(app, app.lifespan))
            except BaseException as error:  # noqa: BLE001  The main thread raises it.
                self._started.set_exception(error)
                return
            self._loop, self._context = asyncio.get_running_loop(), contextvars.copy_context()
            stack.enter_context(leftovers.tracking_executors(self._loop))
            self._started.set_result(None)
            try:
                await asyncio.shield(finished)
            except asyncio.CancelledError:
                # A task group of the lifespan has a failed task. The lifespan stays open for the current call.
                self._is_ending = True
                self._calls.put(None)
                await asyncio.shield(finished)
                raise

    def _execute(self, call: _Call) -> list[Outcome]:
        async def cancellable(coroutine: Coroutine[Any, Any, Any]) -> Any:
            call.task = asyncio.current_task()
            if call.is_stopped:
                self._loop.call_soon(_cancel, call)
            with ending_forks():
                return await coroutine

        def run_coroutine(coroutine: Coroutine[Any, Any, Any]) -> Any:
            return asyncio.run_coroutine_threadsafe(cancellable(coroutine), self._loop).result()

        for job in call.jobs:
            job._start_timeout()
        app, context = self._app_of[call.handler], self._context.copy()
        context.run(leftovers.current.set, call.leftovers)
        if call.handler.is_async:
            outcomes: list[Outcome] = context.run(run_coroutine, aexecute(call.handler, call.jobs, app))
            return outcomes
        return context.run(execute, call.handler, call.jobs, app, run_coroutine)

    def _listen(self) -> None:
        with contextlib.suppress(EOFError, OSError):
            while True:
                if (call := self._call) is not None:
                    self._send_state(call, None)
                if self._worker.poll(None if call is None or call.has_ended else POLL):
                    self._receive(self._worker.recv())
        # The worker's process is gone, so the job is about to run elsewhere.
        os.killpg(0, signal.SIGKILL)

    def _receive(self, message: Run | Orders | None) -> None:
        if message is None:
            self._calls.put(None)
        elif isinstance(message, Run):
            jobs = [Job(delivery, self._flows[namespace]) for namespace, delivery in message.deliveries]
            handler = self._handlers.find(jobs[0].queue, jobs[0].kind)
            assert handler is not None, "the worker has checked the kinds of this process"
            self._call = _Call(handler, jobs)
            self._calls.put(self._call)
        elif self._call is not None:
            self._obey(self._call, message)

    def _obey(self, call: _Call, orders: Orders) -> None:
        for job, should_stop in zip(call.jobs, orders.stops, strict=True):
            job._is_worker_stopping = orders.is_worker_stopping
            # The worker does not know that a suspension has ended the lease. That must not interrupt the clean-up.
            if should_stop and not job._expects_lost_lease():
                if not job._stop.is_set():
                    log_stack(job, call.task, threading.main_thread().native_id)
                job._stop.set()
        if all(job._stop.is_set() for job in call.jobs) and not call.is_stopped:
            call.is_stopped = True
            self._loop.call_soon_threadsafe(_cancel, call)
            threading.Timer(_RAISE_DELAY, _interrupt_main_thread, [call]).start()
            # The handler may not end in time, for example because it waits for a statement in another thread.
            threading.Timer(max(self._kill_delay - CANCEL_TIME, 0), cancel_statements).start()

    def _raise_if_due(self) -> None:
        if (call := self._call) is not None and call.should_raise and not call.has_ended:
            call.should_raise = False
            # The handler's clean-up may close a connection, after which its statement cannot be cancelled.
            call.are_statements_cancelled.wait(CANCEL_TIME)
            raise asyncio.CancelledError

    def _send_state(self, call: _Call, outcomes: list[Outcome] | None) -> None:
        with self._sending:
            if call.has_ended:
                return
            call.has_ended = outcomes is not None
            jobs = [_state_of(job) for job in call.jobs]
            leases = [(job.id, job._lease) for job in call.jobs]
            state = State(leases, jobs, outcomes, call.has_started, self._is_ending)
            if outcomes is not None:
                has_leftovers, resident = self._left_behind(call)
                state = state._replace(has_leftovers=has_leftovers, resident=resident)
            if state != call.sent:
                self._worker.send(state)
                call.sent = state

    def _left_behind(self, call: _Call) -> tuple[bool, str]:
        """Returns `has_leftovers` and `resident` of the state."""
        threads = [it for it in threading.enumerate() if it not in self._first_threads and not _is_pooled(it)]
        has_leftovers = any(not thread.daemon for thread in threads) or bool(call.leftovers.describe())
        return has_leftovers, next((thread.name for thread in threads), "")


def _state_of(job: Job) -> JobState:
    is_waiting, unsent = bool(job._result_waits), list(job._unsent)
    return JobState(job._progress, job._log.entries(), job._outages.total(), job._is_captured, is_waiting, unsent)


def _capture_failures(call: _Call, outcomes: list[Outcome]) -> None:
    """Only this process has the exception and the handler's scope."""
    for job, outcome in zip(call.jobs, outcomes, strict=True):
        if job._has_timed_out() and outcome.action != "suspended":
            _sentry.capture(job, endings.timed_out(job._timeout_ms))
        elif not job._stop.is_set():
            _sentry.capture(job, outcome)


def _is_pooled(thread: threading.Thread) -> bool:
    """The threads of executors and of this package stay alive while they are idle."""
    module = getattr(getattr(thread, "_target", None) or thread.run, "__module__", None) or ""
    return module.startswith(("concurrent.futures", "multiprocessing", "anyio", "windlass_queue"))


def _cancel(call: _Call) -> None:
    if call.task is not None:
        call.task.cancel()


def _interrupt_main_thread(call: _Call) -> None:
    """A coroutine has been cancelled instead, and may still be cleaning up."""
    if call.task is None and not call.has_ended:
        call.should_raise = True
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)
        # psycopg2 sees the signal only once its statement has ended.
        cancel_statements()
        call.are_statements_cancelled.set()
