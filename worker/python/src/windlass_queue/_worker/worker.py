"""Starts and stops the worker of one process."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import logging
import math
import os
import queue
import socket
import threading
import time
import uuid
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import TYPE_CHECKING, Any

from typing_extensions import Self

from .._errors import WindlassError
from .._handlers import Registry
from .._http import CLIENT_NAME, in_thread, is_transient
from .._outcome import RELEASED
from .._quantities import Duration, seconds
from .allowance import Allowance
from .calls import Call, Calls
from .fetcher import Fetcher
from .leases import TICK, Leases, leave
from .options import WorkerOptions
from .reporter import Reporter
from .spread_fetcher import SpreadFetcher
from .status import SharedStatus

if TYPE_CHECKING:
    from .._app import Windlass

#: How long a stopping worker waits for its last reports, and then for its last fetch, in seconds.
REPORT_GRACE = 5.0
#: How long cancelled coroutines may clean up before the lifespan ends, in seconds.
_CANCEL_GRACE = 1.0

log = logging.getLogger("windlass")


class Worker:
    """Runs jobs while it is entered with `async with`. `async def` handlers run on the loop that enters it.

    Leaving the block stops the worker. It raises the `WindlassError` with which the server refused the worker, if any.
    """

    def __init__(
        self, apps: Sequence[Windlass], options: WorkerOptions, status: SharedStatus | None = None, declare: bool = True
    ) -> None:
        #: The id under which the server lists this worker.
        self.id = str(uuid.uuid4())
        self._apps, self._options, self._status = apps, options, status
        self._servers = apps[0]._servers()
        #: For each namespace, the applications whose declarations it does not have yet.
        self._undeclared = [list(apps) if declare else [] for _ in self._servers]
        self._handlers = Registry()
        self._app_of = {handler: app for app in apps for handler in app.handlers.all()}
        for handler in self._app_of:
            self._handlers.add(handler)
            if handler.check is not None:
                handler.check()
        if not self._app_of:
            raise ValueError("the application has no jobs; import the modules that use @jobs.job where jobs is defined")
        self._exit_stack: contextlib.AsyncExitStack | None = None
        #: Set once the worker has stopped and left the server.
        self.finished = threading.Event()
        self._result: Future[None] = Future()
        # A cancelled `wait` must not cancel the future.
        self._result.set_running_or_notify_cancel()
        self._error: BaseException | None = None
        #: The deadlines of requests to stop. Unlike a lock or an event, this queue is safe in a signal handler.
        self._stop_requests: queue.SimpleQueue[float] = queue.SimpleQueue()
        self._stuck: set[Call] = set()

    async def __aenter__(self) -> Self:
        if self._exit_stack is not None:
            raise RuntimeError("a worker can run only once; call jobs.worker() again")
        async with contextlib.AsyncExitStack() as stack:
            for app in self._apps:
                if app.lifespan is not None:
                    await stack.enter_async_context(open_lifespan(app, app.lifespan))
            # The caller may publish as soon as this returns, so its subscriptions should exist by then.
            for namespace in range(len(self._servers)):
                await in_thread(self._declare, namespace)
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
        """Stops fetching, and releases the jobs that still run after `timeout`, which defaults to `stop_timeout`.

        It returns at once, and may be called from any thread or a signal handler.
        """
        grace = self._options.stop_timeout if timeout is None else seconds(timeout, "timeout")
        self._stop_requests.put(time.monotonic() + grace)

    async def wait(self) -> None:
        """Waits until the worker has stopped."""
        await asyncio.wrap_future(self._result)

    def _declare(self, namespace: int) -> bool:
        """Stores the declarations in one namespace. Returns `False` if its server is away."""
        undeclared = self._undeclared[namespace]
        try:
            while undeclared:
                undeclared[0].declarations.store(self._servers[namespace], is_first=namespace == 0, skip_denied=True)
                del undeclared[0]
        except WindlassError as error:
            if not is_transient(error):
                raise
            if self._exit_stack is None:
                log.warning("cannot store the subscriptions, schedules and limits (%s); retrying", error)
            return False
        if self._status is not None and not any(self._undeclared):
            self._status.has_declared = True
        return True

    def _start(self) -> None:
        options, handlers = self._options, self._handlers.all()
        self._leases = Leases(self._servers, self._status)
        self._reporters = [Reporter(server, self._leases) for server in self._servers]
        self._calls = Calls(options.concurrency, self._app_of, self._reporters, asyncio.get_running_loop())
        weights = options.queues or dict.fromkeys(sorted(handler.queue for handler in handlers), 1)
        kinds = sorted({kind for handler in handlers for kind in handler.kinds})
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
        for unknown in sorted(weights.keys() - declared):
            # It is not an error, because `using(queue=...)` can send a job to any queue.
            log.warning("no handler declares the queue %s; the handlers' queues are %s", unknown, ", ".join(declared))
        if self._status is not None:
            self._status.heartbeat_interval, self._status.alive_at = self._leases.interval, time.monotonic()
            self._status.has_started = True
        allowance = Allowance(options)
        self._fetch_threads = [self._serve(namespace, request, allowance) for namespace in range(len(self._servers))]
        threading.Thread(target=self._control, name="windlass-control", daemon=True).start()

    def _serve(self, namespace: int, request: dict[str, Any], allowance: Allowance) -> threading.Thread:
        """Starts the threads of one namespace, and returns the one that fetches."""
        server, reporter = self._servers[namespace], self._reporters[namespace]
        create = Fetcher if len(self._servers) == 1 else SpreadFetcher
        fetcher = create(server, namespace, self._handlers, self._calls, self._leases, reporter, request, allowance)
        self._spawn("reporter", reporter.run)
        self._spawn("heartbeat", partial(self._leases.keep_alive, namespace, self._calls.interrupt, self.finished))
        return self._spawn("fetcher", partial(self._fetch, fetcher))

    def _spawn(self, name: str, function: Callable[[], None]) -> threading.Thread:
        """Starts a thread without which the worker cannot go on."""

        def run() -> None:
            try:
                function()
            except BaseException as error:
                log.error("the worker stops: %s", error, exc_info=not isinstance(error, WindlassError))
                self._error = error
                self.stop()

        thread = threading.Thread(target=run, name=f"windlass-{name}", daemon=True)
        thread.start()
        return thread

    def _fetch(self, fetcher: Fetcher) -> None:
        while not self._calls.is_closed and not self._declare(fetcher.namespace):
            time.sleep(TICK)
        fetcher.run()
        self._retire()

    def _retire(self) -> None:
        """Stops without a time limit for the running jobs."""
        self._stop_requests.put(math.inf)

    def _control(self) -> None:
        """Watches the running jobs, and carries out a stop. It is a thread because a handler may block the loop."""
        try:
            deadline = None
            while deadline is None:
                self._check_times()
                with contextlib.suppress(queue.Empty):
                    deadline = self._stop_requests.get(timeout=TICK)
            self._calls.close()
            self._drain(deadline)
            self._leave()
        finally:
            self.finished.set()
            if self._status is not None:
                self._status.has_finished = True
            if self._error is None:
                self._result.set_result(None)
            else:
                self._result.set_exception(self._error)

    def _check_times(self) -> None:
        """Enforces timeouts even while the server is away, and finds handlers that do not stop."""
        now, limit = time.monotonic(), self._options.stuck_timeout
        for job in self._leases.held():
            if now > job.deadline:
                self._calls.interrupt(job)
        for call in self._calls.in_progress():
            if limit is not None and call.stopped_at and now - call.stopped_at > limit and call not in self._stuck:
                self._stuck.add(call)
                message = "job %s (%s) has not stopped after %g s; this process finishes its other jobs and is replaced"
                log.warning(message, call.jobs[0].id, call.jobs[0].kind, limit)
                self._retire()

    def _drain(self, deadline: float) -> None:
        """Waits until the jobs have ended and are reported, or until the deadline."""
        while (remaining := deadline - time.monotonic()) > 0:
            if self._stuck.issuperset(self._calls.in_progress()):
                if all(reporter.flush(min(remaining, TICK)) for reporter in self._reporters):
                    return
            else:
                self._calls.wait_until_idle(min(remaining, TICK))
            self._check_times()
            while not self._stop_requests.empty():
                deadline = min(deadline, self._stop_requests.get())

    def _leave(self) -> None:
        for job in [job for call in self._calls.in_progress() for job in call.jobs if not job.has_ended]:
            if not job.stop.is_set():
                log.warning("job %s (%s) has not ended in time and returns to its queue", job.id, job.kind)
            self._calls.interrupt(job, RELEASED)
        # A namespace that is away must not delay the others.
        others = [self._spawn("leave", partial(self._leave_namespace, it)) for it in range(1, len(self._servers))]
        self._leave_namespace(0)
        for thread in others:
            thread.join()
        self._calls.end_threads()

    def _leave_namespace(self, namespace: int) -> None:
        server, reporter, fetch_thread = (
            self._servers[namespace],
            self._reporters[namespace],
            self._fetch_threads[namespace],
        )
        reporter.flush(REPORT_GRACE)
        is_fetching = fetch_thread.is_alive()
        leave(server, self.id)
        if is_fetching:
            # A fetch that was on its way to the server has registered the worker again.
            fetch_thread.join(REPORT_GRACE)
            leave(server, self.id)
            reporter.flush(TICK)
        reporter.close()


def open_lifespan(app: Windlass, lifespan: Callable[..., AbstractAsyncContextManager[Any]]) -> Any:
    """Calls `lifespan`, with the application if it has a required parameter."""
    try:
        inspect.signature(lifespan).bind()
    except TypeError:
        manager = lifespan(app)
    else:
        manager = lifespan()
    if not isinstance(manager, AbstractAsyncContextManager):
        raise TypeError("lifespan must return an async context manager; decorate it with @asynccontextmanager")
    return manager
