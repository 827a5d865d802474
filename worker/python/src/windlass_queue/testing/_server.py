"""Starts a real server whose clock the test controls."""

from __future__ import annotations

import contextlib
import json
import math
import os
import re
import shutil
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from importlib import metadata
from pathlib import Path
from typing import Any

from .._client import WAIT_MAX, Prepared, Receipt, Server, redirect
from .._core import OutgoingJob, RunningJob, in_thread
from .._declarations import hooks_request
from .._errors import Unreachable, ignoring
from .._execution import RELEASED, Outcome, runs_alone
from .._quantities import Duration, milliseconds
from .._transport import Settings, segment
from ._outbox import OutboxTable
from ._runner import NOT_RUN, Call, Handlers, Runner
from ._server_flows import LocalFlows

#: How long the server may take to start or to respond, in seconds. Machines that run tests are often overloaded.
_TIMEOUT = 60.0
#: The longest lease that the server grants. It makes heartbeats unnecessary, also at a breakpoint.
_LEASE_MS = 3_600_000
#: The server's limit for one fetch.
_FETCH_JOBS_MAX = 100
#: How long `result` waits for a worker that the test may just have started, in seconds.
_WORKER_GRACE = 5.0
#: How long the oldest row of the outbox must stay before it counts as held back by a full queue, in seconds.
_HELD_AFTER = 1.0
_OUTBOX_POLL = 0.02
#: The name under which the server lists `run_all` as a worker.
_RUNNER_NAME = "run_all"

_FLAGS = "--test --store memory --http 127.0.0.1:0 --native 127.0.0.1:0 --faktory off --gossip off --log warn"


@contextlib.contextmanager
def windlass_server(*, outbox: str | None = None) -> Iterator[LocalServer]:
    """Starts a server with an empty memory store, and sends the jobs of every `Windlass` to it.

    The program is `WINDLASS_BINARY`, or that of the package `windlass-server`, or `windlass` on the `PATH`. Without
    one, it raises `FileNotFoundError`.

    `outbox` is the URL of a PostgreSQL database whose outbox the server reads. `run_all` then waits for the committed
    rows, and runs the ready jobs while rows wait for a full queue. With pytest, define a fixture `windlass_outbox` that
    returns this URL.
    """
    with _process(outbox) as url:
        server = LocalServer(url, outbox)
        try:
            with redirect(server._backend):
                yield server
        finally:
            server._backend.flows().output.is_closed = True
            if server._outbox is not None:
                server._outbox.close()


def _find_binary() -> str:
    if given := os.environ.get("WINDLASS_BINARY", "").strip():
        if (found := shutil.which(os.path.expanduser(given))) is None:
            raise FileNotFoundError(f"WINDLASS_BINARY is {given!r}, which is not an executable file")
        return found
    # An environment that is not activated has its programs outside the `PATH`.
    with contextlib.suppress(metadata.PackageNotFoundError):
        for file in metadata.files("windlass-server") or ():
            if file.name == "windlass" and (found := shutil.which(str(file.locate()))):
                return found
    if (found := shutil.which("windlass")) is None:
        advice = "install the package windlass-server, or name the program in WINDLASS_BINARY"
        raise FileNotFoundError(f"the program `windlass` was not found; {advice}")
    return found


@contextlib.contextmanager
def _process(outbox: str | None) -> Iterator[str]:
    """Yields the URL of a running server."""
    binary = _find_binary()
    # Neither the developer's environment nor a configuration file may add tokens, ports or outboxes.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("WINDLASS_")}
    with tempfile.TemporaryDirectory(prefix="windlass-") as directory:
        config = Path(directory, "windlass.toml")
        config.touch()
        command = [binary, "--json", "server", "--config", str(config), *_FLAGS.split()]
        command += ["--outbox", outbox] if outbox is not None else []
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, env=environment) as process:
            try:
                yield _read_url(process, binary)
            finally:
                process.kill()


def _read_url(process: subprocess.Popen[bytes], binary: str) -> str:
    assert process.stdout is not None
    deadline = threading.Timer(_TIMEOUT, process.kill)
    deadline.start()
    try:
        return f"http://{json.loads(process.stdout.readline())['http']}"
    except (ValueError, KeyError, TypeError):
        raise RuntimeError(f"{binary} did not start; its standard error has the reason") from None
    finally:
        deadline.cancel()


class LocalServer(Runner):
    """A real server. Its clock stands still until `advance` moves it, and no job runs until `Runner.run_all`.

    - The subscriptions and failure hooks of all `Windlass` objects are stored. For other declarations, such as
      budgets, call `jobs.apply()`.
    - `result()` of a job that has not run raises `TimeoutError` after 5 s, unless a worker serves its queue by then.
    - Job timeouts follow the real time. A job with `run_at` moves the clock on by the real time that has passed.
    """

    def __init__(self, url: str, outbox: str | None) -> None:
        self.url = url
        """The address of the HTTP API and the dashboard, for example as `WINDLASS_URL` of another process."""
        self._outbox = None if outbox is None else OutboxTable(outbox)
        #: Whether the rows of the outbox have waited for a full queue since it was last empty.
        self._is_outbox_held = False
        self._backend = _Backend(url)
        self._worker: dict[str, str] = {}

    def request(self, method: str, path: str, body: Any = None) -> Any:
        """Sends a request to a path below `/api/v1`, and returns the parsed response."""
        return self._backend.request(method, path, body)

    def advance(self, duration: Duration) -> None:
        """Moves the clock. Delayed jobs, retries, sleeps and the firings of schedules within this time become due."""
        self._is_outbox_held = False  # The queue may have room by now.
        self._wait_for_outbox(time.monotonic() + _TIMEOUT)
        self._backend.advance(milliseconds(duration, "duration"))

    def _wait_for_outbox(self, deadline: float) -> bool:
        """Returns `True` when the outbox is empty, or `False` if its rows wait for a full queue."""
        oldest, since = None, time.monotonic()
        while self._outbox is not None and (row := self._outbox.oldest_row()) is not None:
            if (now := time.monotonic()) > deadline:
                advice = "check whether their queue is full, and see the server's standard error"
                raise TimeoutError(f"the outbox still has rows after {_TIMEOUT:g} s; {advice}")
            if row != oldest:
                oldest, since = row, now
            if self._is_outbox_held or (now - since > _HELD_AFTER and self._has_length_limit()):
                self._is_outbox_held = True
                return False
            time.sleep(_OUTBOX_POLL)
        self._is_outbox_held = False
        return True

    def _has_length_limit(self) -> bool:
        limits = (self.request("GET", f"/queues/{segment(it['name'])}/length") for it in self.request("GET", "/queues"))
        return any(it["max_length"] is not None or it["max_bytes"] is not None for it in limits)

    def _take(self, handlers: Handlers) -> Call | None:
        deadline = time.monotonic() + _TIMEOUT
        while True:
            is_empty = self._wait_for_outbox(deadline)
            if (call := self._take_ready(handlers)) is not None:
                return call
            self._backend.flows().settle()
            if (call := self._take_ready(handlers)) is not None or is_empty:
                return call
            time.sleep(_OUTBOX_POLL)

    def _take_ready(self, handlers: Handlers) -> Call | None:
        known = [handler for app in handlers.apps() for handler in app._handlers.all()]
        hooked = {kind for app in handlers.apps() for kind in app._declarations.hooks}
        for queue in (queue["name"] for queue in self.request("GET", "/queues")):
            # The jobs of schedules and of other processes have not passed `_prepare_for`.
            self._backend.declare_hooks({(queue, kind) for kind in hooked})
            kinds = [kind for it in known if it.queue == queue or not it.is_subscriber for kind in it.kinds]
            for first in self._fetch(queue, kinds, 1):
                try:
                    found = handlers.find(queue, first.kind)
                except LookupError:
                    self._report(first, RELEASED)
                    raise
                assert found is not None
                app, handler = found
                if handler.many is None or runs_alone(first.attempt, first.max_attempts):
                    return Call(app, handler, [first])
                return Call(app, handler, self._gather(first, handler.kinds, handler.many.max_jobs))
        return None

    def _gather(self, first: RunningJob, kinds: Sequence[str], max_jobs: int) -> list[RunningJob]:
        jobs = [first]
        while len(jobs) < max_jobs and (more := self._fetch(first.queue, kinds, max_jobs - len(jobs))):
            jobs += more
        for job in [job for job in jobs if runs_alone(job.attempt, job.max_attempts)]:
            jobs.remove(job)
            self._report(job, RELEASED)
        return jobs

    def _fetch(self, queue: str, kinds: Sequence[str], count: int) -> list[RunningJob]:
        # To the server, an empty list means all kinds.
        for labels in self._backend.label_sets() if kinds else ():
            request = {"queues": [queue], "kinds": sorted(set(kinds)), "labels": labels, "name": _RUNNER_NAME}
            limits = {"count": min(count, _FETCH_JOBS_MAX), "wait_ms": 0, "lease_ms": _LEASE_MS}
            response = self.request("POST", "/fetch", request | limits | self._worker)
            self._worker = {"worker": response["worker"]}
            if response["jobs"]:
                return [RunningJob(delivery, self._backend.flows()) for delivery in response["jobs"]]
        return []

    def _report(self, job: RunningJob, outcome: Outcome) -> None:
        job.flows.flush(job)
        # The job has timed out or was deleted while it ran, and the server has recorded that.
        with ignoring("stale_lease"):
            self.request("POST", f"/jobs/{job.id}/{outcome.action}", outcome.encode(lease=job.lease))


class _Backend(Server):
    """Prepares the server for each job that the application sends."""

    outbox_advice = "return the database's URL from a fixture windlass_outbox, or pass outbox= to windlass_server()"

    def __init__(self, url: str) -> None:
        super().__init__(Settings((url,), timeout=_TIMEOUT))
        self._lock = threading.Lock()
        self._subscriptions: dict[str, Any] = {}
        #: The queues and kinds whose failure hooks are stored.
        self._hooks: set[tuple[str, str]] = set()
        self._needs: set[tuple[str, ...]] = {()}
        #: The first and the last time at which the current wait for a job has found no worker.
        self._unserved: dict[str, tuple[float, float]] = {}
        #: The real time at which the clock was last set, without what `advance` has added.
        self._clock_ms: int = self.request("GET", "/test/clock")["now_ms"]
        self._flows = LocalFlows(self, self._prepare_for, self._require_worker)

    def flows(self, name: str = "") -> LocalFlows:
        return self._flows

    def request(self, method: str, path: str, body: Any = None, **options: Any) -> Any:
        """Lets workflows finish their background work before and after a request that concerns them."""
        if not re.match(r"/workflows/|/jobs/[^/]+/(cancel|terminate|children/)", path):
            return super().request(method, path, body, **options)
        self._flows.settle()
        response = super().request(method, path, body, **options)
        self._flows.settle()
        return response

    def advance(self, ms: int) -> None:
        # It is sent only once, because repeating it would move the clock twice.
        self.send("POST", "/test/advance", {"ms": ms}, _TIMEOUT)

    def label_sets(self) -> list[tuple[str, ...]]:
        """Returns the labels that jobs have needed so far, so that `run_all` can run all of them."""
        with self._lock:
            return sorted(self._needs)

    def enqueue(self, batch: Sequence[Prepared]) -> list[Receipt]:
        self._prepare_for(prepared.job for prepared in batch)
        return super().enqueue(batch)

    async def aenqueue(self, batch: Sequence[Prepared]) -> list[Receipt]:
        self._prepare_for(prepared.job for prepared in batch)
        return await super().aenqueue(batch)

    def publish_many(self, batch: Sequence[Prepared]) -> int:
        self._prepare_for(prepared.job for prepared in batch)
        return super().publish_many(batch)

    def get(self, id: str, queue: str | None, wait: float | None = None) -> dict[str, Any] | None:
        """Ends a wait that could never succeed, because no worker serves the job's queue."""
        job = super().get(id, queue)
        assert job is not None
        if wait is None:
            return job
        if job["state"] in ("scheduled", "ready", "retrying"):
            self._require_worker(f"job {id}", [job["queue"]])
        return super().get(id, queue, min(wait, WAIT_MAX))

    async def await_end(self, id: str, queue: str | None, wait: float) -> dict[str, Any] | None:
        return await in_thread(self.get, id, queue, 0)

    def _require_worker(self, subject: str, queues: Sequence[str]) -> None:
        """Raises unless a worker serves one of the queues."""
        if any(map(self._has_worker, set(queues))):
            return
        now = time.monotonic()
        first, last = self._unserved.pop(subject, (now, now))
        if now - last > _WORKER_GRACE:
            first = now  # Those times belong to an earlier call of `result`.
        if now - first > _WORKER_GRACE:
            raise TimeoutError(NOT_RUN.format(subject))
        self._unserved[subject] = first, now
        # `result` polls again after this error, and shows it if its own timeout comes first.
        raise Unreachable(NOT_RUN.format(subject))

    def _has_worker(self, queue: str) -> bool:
        workers = self.request("GET", "/workers")
        return any(it["name"] != _RUNNER_NAME and queue in dict(it["queues"]) for it in workers)

    def _prepare_for(self, outgoing: Iterable[OutgoingJob[Any]]) -> None:
        jobs = list(outgoing)
        self.declare_hooks({(job.queue, job.kind) for job in jobs if job.topic is None})
        with self._lock:
            self._needs.update(tuple(sorted(job.needs)) for job in jobs)
            if any(job.topic is not None for job in jobs):
                self._subscribe()
            # The application computes `run_at` from the real time, which has moved on since the server started.
            behind_ms = math.ceil(time.time() * 1000) - self._clock_ms
            if behind_ms > 0 and any(job.run_at is not None for job in jobs):
                self.advance(behind_ms)
                self._clock_ms += behind_ms

    def declare_hooks(self, places: set[tuple[str, str]]) -> None:
        """Stores the failure hook for each pair of a queue and a kind, if the application has one."""
        for queue, kind in places - self._hooks:
            if Handlers().has_hook(queue, kind):
                declaration = hooks_request(queue, [kind])
                self.request("POST", declaration.path, declaration.body)
                self._hooks.add((queue, kind))

    def _subscribe(self) -> None:
        """The application may be imported after the server has started, so this is done before each message."""
        for queue, subscription in Handlers().subscriptions().items():
            if self._subscriptions.get(queue) != subscription:
                self.request("PUT", f"/subscriptions/{segment(queue)}", subscription)
                self._subscriptions[queue] = subscription
