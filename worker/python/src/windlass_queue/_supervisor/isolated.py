"""The main function of a process that runs isolated jobs, one call at a time.

The worker's process holds the leases. It sends a `Run` for each call, then `Orders` whenever they change, and
finally `None` to end this process. This process sends its kinds when it is ready, and then a `State` whenever
that changes. It decides the outcomes of its handlers, and sends the steps and the output of its jobs directly
to the server.
"""

import asyncio
import contextlib
import contextvars
import copy
import math
import multiprocessing
import os
import queue
import signal
import threading
import time
from collections.abc import Coroutine, Mapping, Sequence
from concurrent.futures import Future, wait
from multiprocessing.connection import Connection
from typing import Any, NamedTuple

from .._app import Windlass
from .._client import ServerFlows
from .._core import (
    ISOLATED_MARK_VARIABLE,
    RunningJob,
    StopReason,
    ending_forks,
    leftovers,
    run_blocking,
    start_thread,
)
from .._execution import (
    FAILURES,
    STOPPED,
    Handler,
    Outcome,
    Registry,
    aexecute,
    announce,
    decide,
    execute,
    load_checks,
    open_lifespan,
    sentry,
    until_stop_is_noticed,
)
from .._patches.gather_branches import track_branches
from .._patches.sql_statements import CANCEL_TIME, cancel_statements
from .._patches.started_work import track_executors
from .._worker.connection import WorkerConnection
from .._worker.options import STOP_GRACE, WorkerOptions
from .._worker.stacks import log_stack
from .guard import die_with
from .process import Plan, load_application, on_stop_signals, run_loop

#: The interval at which both processes look for changes, in seconds.
POLL = 0.05
#: How long after a stop signal the order to stop may take to arrive through the supervisor and the worker, in
#: seconds.
_STOP_RELAY_TIME = 2.0
#: How long a `def` handler may react to `job.stop` before an exception is raised in it, in seconds.
_RAISE_DELAY = 1.0


class Run(NamedTuple):
    """The jobs of one call, each with the index of its namespace."""

    deliveries: list[tuple[int, Mapping[str, Any]]]


class Orders(NamedTuple):
    #: The `stop_reason` and the `interruption` of each job whose `stop` is set.
    stops: list[tuple[StopReason | None, str | None] | None]
    is_worker_stopping: bool


#: The attributes of a job that this process copies to the worker's process.
_SHARED = ("attempt", "is_announced", "result_waits", "signalled_fate", "will_compensate")


class State(NamedTuple):
    #: The id and lease of each job, so that the worker does not mistake a state of an earlier call for one of
    #: the current call.
    leases: list[tuple[str, str]]
    #: For each job: the `_SHARED` attributes, the log, and the seconds of outages.
    jobs: list[tuple[dict[str, Any], list[bytes], float]]
    #: `None` until the handler has ended.
    outcomes: list[Outcome] | None = None
    #: Whether this process has taken up the call. This is sent before the handler is called. If the process
    #: ends before that, the jobs use no attempt.
    has_started: bool = False
    #: Whether the process takes no further call, because its lifespan has failed.
    is_ending: bool = False
    #: Whether the handler has left work running, such as a thread that is no daemon. The process is then
    #: replaced, because that work could crash the next job.
    has_leftovers: bool = False
    #: The name of a thread that a handler has started and that stays in the process, such as a library's
    #: daemon thread. If the process crashes later, the error mentions it.
    resident: str = ""
    #: Whether the process must end before the job's retry begins, because the failed handler may have left
    #: work behind.
    is_unclean: bool = False
    #: Whether output is still unsent, or branches of `gather` are still running. This process sends the
    #: message `True` once they have finished.
    is_finishing: bool = False


def main(plan: Plan, mark: str, worker: Connection) -> None:
    # The worker kills this process group, which includes the subprocesses of handlers. It finds those that
    # leave the group by the mark in their environment.
    os.setpgid(0, 0)
    if (parent := multiprocessing.parent_process()) is not None:
        die_with(parent.sentinel)
    os.environ[ISOLATED_MARK_VARIABLE] = mark
    _Process(load_application(plan), worker, plan.options).run()


class _Call:
    """One call of a handler, as this process knows it."""

    def __init__(self, handler: Handler, jobs: list[RunningJob]) -> None:
        self.handler, self.jobs = handler, jobs
        self.has_started = self.is_stopped = self.should_raise = False
        self.has_returned = self.has_ended = False
        #: The task of the handler's coroutine. Only the event loop uses it.
        self.task: asyncio.Task[Any] | None = None
        self.sent: State | None = None
        self.leftovers = leftovers.Leftovers()
        self.are_statements_cancelled = threading.Event()


class _Process:
    """Runs `def` handlers in the main thread, where a signal can interrupt them. The event loop has its own thread."""

    def __init__(self, apps: Sequence[Windlass], worker: Connection, options: WorkerOptions) -> None:
        self._apps, self._worker = apps, worker
        #: How long after a stop the worker kills this process, in seconds.
        self._kill_delay = min(STOP_GRACE, options.stuck_timeout)
        self._checks, self._options = load_checks(options.checks), options
        self._flows = [ServerFlows(WorkerConnection(server.settings)) for server in apps[0]._servers()]
        self._app_of = {handler: app for app in apps for handler in app._handlers.all()}
        self._handlers = Registry(self._app_of)
        self._calls: queue.SimpleQueue[_Call | None] = queue.SimpleQueue()
        self._call: _Call | None = None
        self._sending = threading.Lock()
        self._started: Future[None] = Future()
        self._finished: Future[None] = Future()
        self._is_ending = False
        self._signalled_at = -math.inf

    def run(self) -> None:
        # A stop signal does not end this process. A service manager may signal all processes of the worker,
        # and the worker's process must decide when the job stops.
        on_stop_signals(self._on_signal)
        # A new thread lacks the context variables that the application has set at import, such as decimal's rounding.
        context = contextvars.copy_context()
        # The thread is not a daemon, because the threads that coroutines start would inherit that flag.
        loop_thread = threading.Thread(target=context.run, args=(run_loop, self._keep_loop()), name="windlass")
        loop_thread.start()
        try:
            self._serve()
        finally:
            self._finished.set_result(None)
        loop_thread.join()

    def _serve(self) -> None:
        start_thread("worker", self._listen)
        self._started.result()
        self._first_threads = set(threading.enumerate())
        self._worker.send({handler.kinds for handler in self._app_of})
        while (call := self._calls.get()) is not None:
            call.has_started = True
            self._send_state(call)
            try:
                outcomes = self._execute(call)
                call.has_returned = True
            except asyncio.CancelledError:  # It was raised just outside the handler.
                outcomes, call.has_returned = [STOPPED] * len(call.jobs), True
            signal.alarm(0)  # An alarm that the handler has left must not hit the next job.
            self._finish(call, outcomes)
        sentry.flush()

    def _finish(self, call: _Call, own: list[Outcome]) -> None:
        run_blocking(until_stop_is_noticed(call.jobs, own))
        if any(outcome.is_from_subprocess for outcome in own):
            self._wait_for_stop_order(call.jobs[0])
        outcomes = [decide(job, outcome) for job, outcome in zip(call.jobs, own, strict=True)]
        announce(zip(call.jobs, outcomes, strict=True))
        actions = {outcome.action for outcome in own}
        if call.task is not None and actions & {"fail", "snooze"}:
            track_branches(self._loop, call.leftovers)
        # The process of an interrupted job is killed once it has reported, so Sentry must be flushed now.
        # Otherwise Sentry sends in the background, which takes no time from this job's timeout or the next
        # one's.
        if is_interrupted := any(job.stop.is_set() or job.has_timed_out() for job in call.jobs):
            cancel_statements()
            if any(outcome.fate in FAILURES for outcome in outcomes):
                sentry.flush()
        flushes = [sent for it in self._flows for job in call.jobs if (sent := it.output.flush(job))]
        has_branches = call.leftovers.has_branches() and not is_interrupted
        is_finishing = has_branches or bool(flushes)
        threads = [it for it in threading.enumerate() if it not in self._first_threads and not _is_pooled(it)]
        self._send_state(
            call,
            # An exception may be impossible to pickle, and the worker does not need it.
            outcomes=[outcome._replace(error=None) for outcome in outcomes],
            has_leftovers=any(not thread.daemon for thread in threads) or bool(call.leftovers.describe()),
            resident=next((thread.name for thread in threads), ""),
            is_unclean=has_branches or "fail" in actions,
            is_finishing=is_finishing,
        )
        if is_finishing:
            wait(flushes)
            deadline = time.monotonic() + self._options.stuck_timeout
            while has_branches and call.leftovers.has_branches() and time.monotonic() < deadline:
                # Cancel the branches at the timeout. After any other stop, the worker kills this process
                # instead.
                if all(job.has_timed_out() for job in call.jobs):
                    call.leftovers.cancel_branches()
                time.sleep(POLL)
            self._worker.send(True)

    def _wait_for_stop_order(self, job: RunningJob) -> None:
        """Waits briefly for the worker's order to stop, if this process has just got a stop signal.

        That signal may also have ended the job's subprocess, and the failure then does not count.
        """
        deadline = self._signalled_at + _STOP_RELAY_TIME
        while not (job.is_worker_stopping or job.stop.is_set()) and time.monotonic() < deadline:
            time.sleep(POLL)

    async def _keep_loop(self) -> None:
        """Keeps the event loop running until the last call has finished, even if the lifespan ends earlier."""
        finished = asyncio.wrap_future(self._finished)
        try:
            await self._keep_lifespan(finished)
        finally:
            await finished

    async def _keep_lifespan(self, finished: asyncio.Future[None]) -> None:
        async with contextlib.AsyncExitStack() as stack:
            try:
                for app in self._apps:
                    await stack.enter_async_context(open_lifespan(app))
            except BaseException as error:  # noqa: BLE001  The main thread raises it.
                self._started.set_exception(error)
                return
            self._loop, self._context = asyncio.get_running_loop(), contextvars.copy_context()
            track_executors()
            self._started.set_result(None)
            try:
                await asyncio.shield(finished)
            except asyncio.CancelledError:
                # A task in one of the lifespan's task groups has failed. Take no further call, but keep the
                # lifespan open until the current one has finished.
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
            job.start_timeout(self._options.stuck_timeout)
        app, context = self._app_of[call.handler], self._context.copy()
        context.run(leftovers.current.set, call.leftovers)
        if call.handler.is_async:
            outcomes: list[Outcome] = context.run(run_coroutine, aexecute(call.handler, call.jobs, app, self._checks))
            return outcomes
        return context.run(execute, call.handler, call.jobs, app, self._checks, run_coroutine)

    def _listen(self) -> None:
        with contextlib.suppress(EOFError, OSError):
            while True:
                if (call := self._call) is not None:
                    self._send_state(call)
                if self._worker.poll(None if call is None or call.has_ended else POLL):
                    self._receive(self._worker.recv())
        # The worker's process is gone, so the job is about to run elsewhere.
        os.killpg(0, signal.SIGKILL)

    def _receive(self, message: Run | Orders | None) -> None:
        if message is None:
            self._calls.put(None)
        elif isinstance(message, Run):
            jobs = [RunningJob(delivery, self._flows[namespace]) for namespace, delivery in message.deliveries]
            for job in jobs:
                job.is_repeatable |= self._options.release_on_stop
            handler = self._handlers.find(jobs[0].queue, jobs[0].kind)
            assert handler is not None, "the worker has checked the kinds of this process"
            self._call = _Call(handler, jobs)
            self._calls.put(self._call)
        elif self._call is not None:
            self._obey(self._call, message)

    def _obey(self, call: _Call, orders: Orders) -> None:
        for job, stop in zip(call.jobs, orders.stops, strict=True):
            job.is_worker_stopping = orders.is_worker_stopping
            # A suspension ends the lease, which the worker's process takes for a loss. Ignore that order, so
            # that it does not interrupt the handler's clean-up. Also ignore a timeout after the handler has
            # returned.
            if stop is None or job.expects_lost_lease() or (job.has_returned and stop[0] == "timed_out"):
                continue
            if not job.stop.is_set():
                log_stack(job, call.task, threading.main_thread().native_id)
            job.interruption = stop[1]
            job.ask_to_stop(stop[0])
        if all(job.stop.is_set() for job in call.jobs) and not call.is_stopped:
            call.is_stopped = True
            self._loop.call_soon_threadsafe(_cancel, call)
            threading.Timer(_RAISE_DELAY, _interrupt_main_thread, [call]).start()
            # Cancel running SQL statements shortly before this process is killed. The handler may not end in
            # time, for example if it waits for a statement in another thread.
            threading.Timer(max(self._kill_delay - CANCEL_TIME, 0), cancel_statements).start()

    def _on_signal(self) -> None:
        self._signalled_at = time.monotonic()
        if (call := self._call) is not None and call.should_raise and not call.has_returned:
            call.should_raise = False
            # Wait until the SQL statements are cancelled. The handler's clean-up may close a connection,
            # after which its statement could no longer be cancelled.
            call.are_statements_cancelled.wait(CANCEL_TIME)
            raise asyncio.CancelledError

    def _send_state(self, call: _Call, **ending: Any) -> None:
        """`ending` has the members of the state that are known once the handler has ended."""
        with self._sending:
            if call.has_ended:
                return
            call.has_ended = bool(ending)
            jobs = [
                ({it: copy.copy(getattr(job, it)) for it in _SHARED}, job.log.entries(), job.outages.total())
                for job in call.jobs
            ]
            leases = [(job.id, job.lease) for job in call.jobs]
            state = State(leases, jobs, has_started=call.has_started, is_ending=self._is_ending, **ending)
            if state != call.sent:
                self._worker.send(state)
                call.sent = state


def _is_pooled(thread: threading.Thread) -> bool:
    """Whether a thread belongs to a pool or to this package. Such threads stay alive while they are idle."""
    module = getattr(getattr(thread, "_target", None) or thread.run, "__module__", None) or ""
    return module.startswith(("concurrent.futures", "multiprocessing", "anyio", "windlass_queue"))


def _cancel(call: _Call) -> None:
    if call.task is not None:
        call.task.cancel()


def _interrupt_main_thread(call: _Call) -> None:
    """Raises `CancelledError` in a `def` handler, by sending a signal to the main thread.

    A coroutine is left alone, because it has already been cancelled and may still be cleaning up.
    """
    if call.task is None and not call.has_returned:
        call.should_raise = True
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)
        # A thread that is inside psycopg2 handles the signal only after its statement has ended.
        cancel_statements()
        call.are_statements_cancelled.set()
