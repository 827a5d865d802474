"""Starts and stops the worker of one process."""

import asyncio
import contextlib
import math
import os
import queue
import socket
import sys
import threading
import time
import uuid
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any

from typing_extensions import Self

from .._core import in_thread, log, start_thread
from .._errors import WindlassError
from .._execution import Application, Handler, Registry, endings, open_lifespan
from .._patches import installer
from .._patches.started_work import track_executors
from .._quantities import Duration
from .._transactions import framework
from .._transport import CLIENT_NAME
from .allowance import Allowance
from .call import Call
from .calls import Calls
from .connection import WorkerConnection, announce, leave
from .declarer import Declarer
from .fetcher import Fetcher
from .green_threads import warn_about_green_threads
from .leases import TICK, Leases
from .memory import describe_excess
from .options import STOP_GRACE, WorkerOptions, stop_seconds
from .probes import Health, serve_probes
from .reporter import Reporter
from .spread_fetcher import SpreadFetcher
from .supervision import Supervision

#: How long a stopping worker waits for its last reports, and then for its last fetch, in seconds.
REPORT_GRACE = 5.0
#: How long cancelled coroutines may clean up before the lifespan ends, in seconds.
_CANCEL_GRACE = 1.0
#: How often a blocked worker reports that state to the server, in seconds.
_ANNOUNCE_INTERVAL = 1.0
#: How long all handlers may wait for other jobs before the worker warns, in seconds.
DEADLOCK_TIME = 10.0
#: In a worker without a supervisor, a handler that does not stop keeps its slot for this many stuck timeouts.
#: It may never end, so the slot is freed eventually. The long delay limits how fast such handlers accumulate,
#: because each still uses a thread and memory.
_KEPT_SLOT_STUCK_TIMEOUTS = 20


class Worker:
    """A worker inside the application, as `Windlass.worker` returns it.

    It runs jobs while it is entered with `async with`, and can be entered only once. `async def` handlers run on the
    loop that enters it. Leaving the block stops the worker, and raises the `WindlassError` with which the server
    refused the worker, if any.
    """

    def __init__(
        self,
        apps: Sequence[Application],
        options: WorkerOptions,
        supervision: Supervision | None = None,
        declare: bool = True,
    ) -> None:
        warn_about_green_threads()
        self.id = str(uuid.uuid4())
        """The id under which the server lists this worker."""
        self._apps, self._options, self._supervision = apps, options, supervision
        self._status = None if supervision is None else supervision.status
        self._servers = [WorkerConnection(server.settings) for server in apps[0]._servers()]
        self._declares = declare
        self._app_of = {handler: app for app in apps for handler in app._handlers.all()}
        self._handlers = Registry(self._app_of)
        for handler in self._app_of:
            if handler.check is not None:
                handler.check()
        if not self._app_of:
            raise ValueError("the application has no jobs; import the modules that use @jobs.job where jobs is defined")
        self._check_isolation()
        self._exit_stack: contextlib.AsyncExitStack | None = None
        self.finished = threading.Event()
        """Set once the worker has stopped and left the server."""
        self._result: Future[None] = Future()
        # A running future cannot be cancelled, so the cancellation of a call of `wait` does not affect it.
        self._result.set_running_or_notify_cancel()
        self._error: BaseException | None = None
        #: The requests to stop, each as its deadline, or as `None` to retire without one. Unlike a lock or an
        #: event, this queue is safe to use in a signal handler.
        self._stop_requests: queue.SimpleQueue[float | None] = queue.SimpleQueue()
        self.has_left_work = False
        """@private Whether work that an interrupted handler has started was still running at the job's release."""
        self._stuck: set[Call] = set()
        #: When to warn that all slots are waiting for the results of other jobs. It is `None` while they are
        #: not.
        self._deadlock_at: float | None = None
        self._health: Health = "not ready"
        self._announced_at = 0.0

    def _check_isolation(self) -> None:
        isolated = [handler.name for handler in self._app_of if handler.isolate or self._options.isolate]
        if isolated and self._supervision is None:
            raise ValueError(f"{isolated[0]} has isolate=True, which jobs.worker() cannot provide; use windlass-worker")
        if isolated and sys.platform == "win32":
            raise ValueError("isolated jobs are not supported on Windows")

    def _check_memory(self) -> None:
        """Refuses to start if a process for isolated jobs would exceed the memory limit before its first job.

        Such a process has the same imports and lifespan as this one, and so the same size.
        """
        is_isolated = self._options.isolate or all(handler.isolate for handler in self._app_of)
        if is_isolated and (problem := describe_excess(None, self._options.max_memory_bytes)):
            raise WindlassError(f"isolated jobs cannot run: {problem}", "invalid")

    async def __aenter__(self) -> Self:
        if self._exit_stack is not None:
            raise RuntimeError("a worker can run only once; call jobs.worker() again")
        async with contextlib.AsyncExitStack() as stack:
            if self._supervision is None:
                stack.enter_context(serve_probes(self._options.probe, lambda: self._health))
            for app in self._apps:
                await stack.enter_async_context(open_lifespan(app))
            self._check_memory()
            self._declarers = [self._declarer(namespace) for namespace in range(len(self._servers))]
            # The caller may publish as soon as this returns, so its subscriptions should exist by then.
            for namespace in range(len(self._servers)):
                await in_thread(self._declare, namespace)
            installer.is_enabled = self._options.patches
            track_executors()
            self._start()
            self._exit_stack = stack.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        assert self._exit_stack is not None
        self.stop()
        async with self._exit_stack:
            try:
                await self.wait()
            except asyncio.CancelledError:
                self.stop(0)
                raise
            finally:
                if tasks := [call.task for call in self._calls.in_progress() if call.task]:
                    await asyncio.wait(tasks, timeout=_CANCEL_GRACE)

    def stop(self, timeout: Duration | None = None) -> None:
        """Stops fetching, and interrupts the jobs that still run after `timeout`, which defaults to `stop_timeout`.

        With `"never"`, it waits for them without a limit. It returns at once, and may be called from any thread or a
        signal handler.
        """
        grace = self._options.stop_timeout if timeout is None else stop_seconds(timeout, "timeout")
        self._stop_requests.put(time.monotonic() + grace)

    async def wait(self) -> None:
        """Waits until the worker has stopped."""
        await asyncio.wrap_future(self._result)

    def _declarer(self, namespace: int) -> Declarer:
        declared = [app._declarations for app in self._apps]
        queues = self._options.queues or {handler.queue for handler in self._app_of}
        is_stored = self._status is not None and self._status.has_declared
        return Declarer(
            self._servers[namespace],
            declared,
            queues,
            is_first=namespace == 0,
            pending="all" if self._declares else "none" if is_stored else "limits",
        )

    def _declare(self, namespace: int) -> bool:
        """Stores the pending declarations of one namespace, and returns whether the worker may fetch from it."""
        may_fetch = self._declarers[namespace].store()
        # Until this is set, a process that replaces this one stores the declarations too.
        if self._status is not None and not any(declarer.pending for declarer in self._declarers):
            self._status.has_declared = True
        return may_fetch

    def _start(self) -> None:
        options, handlers = self._options, self._handlers.all()
        self._leases = Leases(self._servers, self._status)
        self._reporters = [Reporter(server, self._leases) for server in self._servers]
        self._calls = Calls(options, self._app_of, self._leases, self._reporters, self._supervision)
        weights = options.queues or dict.fromkeys(sorted(handler.queue for handler in handlers), 1)
        own = self._own_handlers()
        kinds = sorted({kind for handler in own for kind in handler.kinds})
        # Leave out the queues of the other process's subscribers. Subscribers of both processes may have the
        # same topic, and so the same kind, and then only the queue tells their jobs apart.
        others = {it.queue for it in handlers if it.is_subscriber} - {it.queue for it in own}
        weights = {name: weight for name, weight in weights.items() if name not in others} or weights
        host = socket.gethostname()
        name = options.name or f"{host}/{os.getpid()}"
        request = {
            "worker": self.id,
            "name": name,
            "host": host,
            "pid": os.getpid(),
            "client": CLIENT_NAME,
            "queues": list(weights),
            "weights": weights,
            "strict": options.strict,
            "kinds": kinds,
            "labels": options.labels,
            "lease_ms": options.lease_ms,
        }
        urls = [url for server in self._servers for url in server.settings.urls]
        lists = (", ".join(names) for names in (urls, weights, kinds))
        log.info("worker %s started; server: %s; queues: %s; kinds: %s", name, *lists)
        declared = sorted({handler.queue for handler in handlers})
        for unknown in () if options.has_configured_queues else sorted(weights.keys() - declared):
            # It is not an error, because `using(queue=...)` can send a job to any queue.
            log.warning("no handler declares the queue %s; the handlers' queues are %s", unknown, ", ".join(declared))
        if self._status is not None:
            self._status.heartbeat_interval, self._status.alive_at = self._leases.interval, time.monotonic()
            self._status.omits_isolated_kinds = not options.isolate and len(own) < len(handlers)
            self._status.has_started = True
        allowance = Allowance(options, is_replaceable=self._supervision is not None)
        self._fetch_threads = [self._serve(namespace, request, allowance) for namespace in range(len(self._servers))]
        start_thread("control", self._control)
        framework.current.resend(self.finished, self._apps[0]._servers())

    def _own_handlers(self) -> list[Handler]:
        """Returns the handlers whose kinds this process fetches.

        Isolated kinds get a process of their own. An isolated job ends with the process that holds its lease,
        so that process must not run other handlers, which could crash it.
        """
        options, handlers = self._options, self._handlers.all()
        if options.isolate and not options.only_isolated_kinds:
            return handlers
        return [handler for handler in handlers if handler.isolate == options.only_isolated_kinds] or handlers

    def _serve(self, namespace: int, request: dict[str, Any], allowance: Allowance) -> threading.Thread:
        """Starts the threads of one namespace, and returns the one that fetches."""
        server, reporter = self._servers[namespace], self._reporters[namespace]
        create = Fetcher if len(self._servers) == 1 else SpreadFetcher
        parts = self._handlers, self._calls, self._leases, reporter
        fetcher = create(server, namespace, *parts, request, allowance, self._options, self._status)
        self._spawn("reporter", reporter.run)
        self._spawn("heartbeat", partial(self._leases.keep_alive, namespace, self._calls.interrupt, self.finished))
        return self._spawn("fetcher", partial(self._fetch, fetcher))

    def _spawn(self, name: str, function: Callable[[], None]) -> threading.Thread:
        """Starts a thread that the worker needs. If it raises, the worker stops with that error."""

        def run() -> None:
            try:
                function()
            except BaseException as error:
                log.error("the worker stops: %s", error, exc_info=not isinstance(error, WindlassError))
                self._error = error
                self.stop()

        return start_thread(name, run)

    def _fetch(self, fetcher: Fetcher) -> None:
        fetcher.run(partial(self._declare, fetcher.namespace))
        self._retire()

    def _retire(self) -> None:
        """Stops fetching, and lets the running jobs end undisturbed."""
        self._stop_requests.put(None)

    def _control(self) -> None:
        """Watches the running jobs, and carries out a stop.

        It runs in a thread, because a handler may block the event loop.
        """
        try:
            while True:
                self._check_times()
                with contextlib.suppress(queue.Empty):
                    request = self._stop_requests.get(timeout=TICK)
                    break
            self._calls.close()
            if self._supervision is not None:
                self._supervision.pool.close()
            deadline = self._drain(self._accept(request))
            self._interrupt_jobs()
            self._leave(deadline)
        finally:
            self.finished.set()
            if self._status is not None:
                self._status.has_finished = True
            if self._error is None:
                self._result.set_result(None)
            else:
                self._result.set_exception(self._error)

    def _check_times(self) -> None:
        """Enforces timeouts, releases jobs that cannot start, and finds handlers that do not stop."""
        calls = self._calls.in_progress()
        self._calls.stalls.tick(calls)
        self._report_health()
        self._check_deadlock(calls)
        if self._options.stop_unconfirmed:
            for job in self._leases.unconfirmed():
                job.interruption = endings.LEASE_UNCONFIRMED
                self._calls.interrupt(job, "lease_lost")
        now, limit = time.monotonic(), self._options.stuck_timeout
        for call in calls:
            # The pool kills the process of such a call.
            if call.is_isolated and call.stopped_at is not None:
                continue
            for job in [job for job in call.jobs if not job.has_ended]:
                if not job.thread and now > job.start_by:
                    self._calls.release_if_waiting(job)
                elif job.will_compensate and call.stopped_at is None:
                    self._calls.interrupt(job, "cancelled")
                elif now > job.deadline:
                    self._calls.interrupt(job, "timed_out")
                    if now > job.deadline + limit and not (call.is_isolated and call.stopped_at):
                        self._calls.abandon(job, endings.abandoned(job.timeout_ms, limit))
            # A `def` handler that waits for a subprocess can be stopped in no other way.
            if call.stopped_at and now - call.stopped_at > min(STOP_GRACE, limit / 2):
                self._calls.kill_subprocesses(call)
            if call.stopped_at and now - call.stopped_at > limit and call not in self._stuck:
                self._on_stuck(call)
            is_overdue = call.stopped_at and now - call.stopped_at > limit * _KEPT_SLOT_STUCK_TIMEOUTS
            if is_overdue and self._supervision is None and self._calls.free_slot_of(call):
                advice = "restart the application to end the handler"
                log.error(
                    "%s has still not stopped, and loses its slot; %s",
                    call.jobs[0],
                    advice,
                )
        if self._calls.has_killed and not self._calls.is_closed:
            log.warning("the subprocesses of a job were killed; this process finishes its other jobs and is replaced")
            self._retire()
        if self._supervision is not None and self._supervision.pool.is_broken and not self._calls.is_closed:
            # The replacement fetches jobs only if it can import the application. Until then, the server shows
            # that the jobs have no worker.
            log.warning("no process for isolated jobs can be started; this process finishes its jobs and is replaced")
            self._retire()

    def _report_health(self) -> None:
        is_blocked = self._calls.stalls.is_blocked
        is_ready = not self._calls.is_closed and any(it.is_serving for it in self._servers)
        self._health = "blocked" if is_blocked else "ok" if is_ready else "not ready"
        if self._status is not None:
            self._status.is_blocked, self._status.is_ready = is_blocked, is_ready
        if is_blocked and time.monotonic() > self._announced_at + _ANNOUNCE_INTERVAL:
            self._announced_at = time.monotonic()
            announce(self._servers, self.id, "blocked")

    def _check_deadlock(self, calls: list[Call]) -> None:
        is_full = len(calls) >= self._options.concurrency
        if not is_full or not all(any(job.result_waits for job in call.jobs) for call in calls):
            self._deadlock_at = None
        elif self._deadlock_at is None:
            self._deadlock_at = time.monotonic() + DEADLOCK_TIME
        elif time.monotonic() > self._deadlock_at:
            self._deadlock_at = math.inf
            advice = "use current_job().run_all or a workflow, which hold no slot while they wait"
            log.warning(
                "all %d slots wait in result(), so this worker cannot run the awaited jobs; %s", len(calls), advice
            )

    def _on_stuck(self, call: Call) -> None:
        self._stuck.add(call)
        message = f"{call.jobs[0]} has not stopped after {self._options.stuck_timeout:g} s"
        if self._supervision is None:
            kept = self._options.stuck_timeout * (_KEPT_SLOT_STUCK_TIMEOUTS - 1)
            log.warning("%s, and keeps its slot for up to %g s more", message, kept)
        else:
            log.warning("%s; this process finishes its other jobs and is replaced", message)
            self._retire()

    def _accept(self, request: float | None) -> float:
        """Returns the deadline of a request to stop or retire."""
        if request is None:
            return math.inf
        if jobs := [job for job in self._calls.jobs() if not job.is_worker_stopping]:
            announce(self._servers, self.id, "stopping")
        for job in jobs:
            job.is_worker_stopping = True
        return request

    def _drain(self, deadline: float) -> float:
        """Waits until the jobs have ended and are reported, or until the deadline. Returns the current deadline."""
        while (remaining := deadline - time.monotonic()) > 0:
            active = set(self._calls.in_progress()) - self._stuck
            if self._status is not None:
                # After an error the process does not count as retiring, so the supervisor waits for its exit
                # status before it decides whether to replace it.
                self._status.used_slots, self._status.is_retiring = len(active), self._error is None
            if active:
                self._calls.wait_until_idle(min(remaining, TICK))
            elif all(reporter.flush(min(remaining, TICK)) for reporter in self._reporters):
                break
            self._check_times()
            while not self._stop_requests.empty():
                deadline = min(deadline, self._accept(self._stop_requests.get()))
        return deadline

    def _interrupt_jobs(self) -> None:
        """Interrupts the remaining handlers, and lets them clean up before their jobs can start elsewhere."""
        has_jobs = self._calls.interrupt_all() and not self._calls.wait_for_outcomes(STOP_GRACE)
        if self._supervision is not None:
            # Mark abandoned handlers too, because their subprocesses are killed when this process ends.
            for call in self._calls.in_progress():
                call.expect_kill()
        if has_jobs:
            if self._supervision is not None:
                self._supervision.pool.kill(0)
                self._supervision.kill_subprocesses()
            self.has_left_work = any(call.leftovers.describe() for call in self._calls.in_progress())
            self._calls.abandon_all()

    def _leave(self, deadline: float) -> None:
        # A namespace that is unavailable must not delay the others.
        others = [self._spawn("leave", partial(self._leave_namespace, it)) for it in range(1, len(self._servers))]
        self._leave_namespace(0)
        for thread in others:
            thread.join()
        self._calls.end_threads(REPORT_GRACE)
        if self._supervision is not None:
            self._supervision.pool.kill(STOP_GRACE)
        # A worker that the server has refused reports its error at once.
        if self._error is None:
            self._leave_again(deadline)

    def _leave_again(self, deadline: float) -> None:
        """Keeps trying to sign off while the response to a fetch may have been lost.

        Signing off releases the jobs of that fetch, which would otherwise lose an attempt when their leases
        expire.
        """
        has_warned = False
        while servers := [it for it in self._servers if time.monotonic() < min(it.in_doubt_until, deadline)]:
            if not has_warned:
                has_warned = True
                log.warning("cannot sign off, and the response to a fetch may have been lost; retrying")
            try:
                deadline = min(deadline, self._accept(self._stop_requests.get(timeout=TICK)))
            except queue.Empty:
                for server in servers:
                    if leave(server, self.id):
                        server.in_doubt_until = 0.0

    def _leave_namespace(self, namespace: int) -> None:
        server, reporter = self._servers[namespace], self._reporters[namespace]
        fetch_thread = self._fetch_threads[namespace]
        reporter.flush(REPORT_GRACE)
        is_fetching = fetch_thread.is_alive()
        has_left = leave(server, self.id)
        if is_fetching:
            # A fetch that was in flight may register the worker again, so sign off again after it has ended.
            fetch_thread.join(REPORT_GRACE)
            has_left = leave(server, self.id)
            reporter.flush(TICK)
        if has_left:
            server.in_doubt_until = 0.0
        reporter.close()
