"""Windlass over HTTP: enqueue jobs, publish messages and run handlers. Python 3.9 or later, standard library only.

    client = Client("http://127.0.0.1:7420")
    client.enqueue("send_email", {"to": "ada@example.org"}, queue="mail")

    worker = Worker("http://127.0.0.1:7420", queues=["mail"], concurrency=4)

    @worker.handle("send_email")
    def send_email(payload, job):
        job.progress(50, "connected")
        return {"sent_to": payload["to"]}      # the result; an exception is a failed attempt and is retried

    worker.run()                               # until SIGTERM or SIGINT

How the worker behaves:

- The outcome of a job is reported even if the server is unreachable for a while. If the result cannot be stored (over 1
  MiB, or not JSON), the job still succeeds, with a note that explains why it has no result. A job of a workflow is dead
  instead, because the next job needs its result.
- A handler may compute for any length of time. While it holds the GIL, a small helper process sends the heartbeats. If
  no process can be started, set `lease=600` to allow 600 seconds without a heartbeat.
- After SIGTERM or `stop()`, running jobs have `stop_timeout` seconds to finish; keep it below your supervisor's kill
  timeout. Unfinished jobs then return to the queue without using an attempt. One that has only one attempt and no
  `redeliver` is dead instead. A second signal terminates the process immediately.
- The worker gets only the kinds for which it has a handler.

Copy this file into your project and change it as you like.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import hashlib
import http.client
import inspect
import json
import logging
import os
import random
import re
import signal
import socket
import subprocess
import sys
import threading
import time
import traceback
import urllib.parse
import uuid
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, ClassVar, TypeVar

__all__ = ["Client", "Dead", "Job", "ResultLost", "Snooze", "StaleLease", "Throttle", "WindlassError", "Worker"]
VERSION = "windlass-python/2"
#: Maximum number of leases that the server accepts in one heartbeat.
HEARTBEAT_LEASES_MAX = 1_000
#: Maximum delay, in seconds, between two tries to report an outcome. A restarted server waits only one lease for
#: its workers.
REPORT_PAUSE_MAX = 1.0
#: How long a stopped worker waits for reports in flight, in seconds.
REPORT_GRACE = 5.0
#: Delay, in seconds, before a job without a handler is delivered again.
NO_HANDLER_WAIT = 5.0
#: The note of a job that has succeeded with a result that cannot be stored begins with this text.
NOT_KEPT = "the result was not kept"
RESULT_BYTES_MAX = 1024 * 1024

#: Maximum length of an idempotency key in a header.
KEY_BYTES_MAX = 255
#: Signals within this many seconds count as one, because tools that forward a signal can cause it to arrive twice.
ECHO = 0.5

Handler = Callable[[Any, "Job"], Any]
H = TypeVar("H", bound=Callable[..., Any])
#: A report about an attempt: the action in the API path, and the request body.
Word = tuple[str, dict[str, Any]]


class WindlassError(Exception):
    """An error response. `code` is stable across versions. `status` is 0 if the server did not respond."""

    def __init__(self, status: int, code: str, detail: str, retry_after: float | None = None) -> None:
        super().__init__(f"{code}: {detail}")
        self.status, self.code, self.detail, self.retry_after = status, code, detail, retry_after

    @property
    def is_passing(self) -> bool:
        """Whether the same request may succeed later. Cloudflare reports outages as 520 to 524."""
        return self.status in (0, 408, 429, 502, 503, 504) or 520 <= self.status <= 524


class StaleLease(WindlassError):
    """The lease has ended and another worker may have the job. The outcome of this attempt is ignored."""


class ResultLost(WindlassError):
    """The job has succeeded, but its result could not be stored or is no longer kept."""


class _JobWithoutResult(dict[str, Any]):
    """A job whose result is not kept. Only reading the result fails, since many callers need just the state."""

    def __getitem__(self, key: str) -> Any:
        if key == "result":
            cause = self["reason"] if self["kind"] else "its result is gone; enqueue with retention_ms to keep it longer"
            raise ResultLost(410, "result_lost", f"job {self['id']} succeeded, but {cause}")
        return super().__getitem__(key)

    def get(self, key: str, default: Any = None) -> Any:
        return self[key] if key == "result" else super().get(key, default)


class Dead(Exception):
    """Raised by a handler to fail the job permanently, without further attempts."""


class Snooze(Exception):
    """Raised by a handler to run the job again later, without using an attempt."""

    def __init__(self, seconds: float) -> None:
        super().__init__(f"for {seconds} s")
        self.delay_ms = max(0, int(seconds * 1000))


class Throttle(Snooze):
    """Like `Snooze`, but also pauses the job's whole group. Use it when a service rate-limits a customer."""


class Client:
    """Makes requests. May be shared between threads and used after a fork.

    `patience` is the number of seconds for which a request is retried while the server is busy or unreachable.
    """

    def __init__(
        self, url: str = "http://127.0.0.1:7420", patience: float = 30.0, headers: Mapping[str, str] | None = None
    ) -> None:
        parts = urllib.parse.urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise ValueError(f"not the address of a server: {url!r}")
        self._make = "HTTPSConnection" if parts.scheme == "https" else "HTTPConnection"
        self._host, self._port = parts.hostname, parts.port
        self._address = parts.netloc.rpartition("@")[2]
        self._base = parts.path.rstrip("/") + "/api/v1"
        self._headers = {"Content-Type": "application/json", "User-Agent": VERSION, **(headers or {})}
        for name, value in self._headers.items():
            if isinstance(value, str) and (bad := re.search(r"[^\t\x20-\xff]", value)):
                raise ValueError(f"the header {name} contains {bad[0]!r}, which HTTP does not allow")
        self._patience = patience
        self._kept = threading.local()

    def enqueue(self, kind: str, payload: Any = None, *, key: str | None = None, **options: Any) -> str:
        """Enqueues a job and returns its id once it is stored durably.

        Options are those of the API: queue, priority, delay_ms, run_at, timeout_ms, max_attempts, backoff, tags, headers, …
        With `needs=["gpu"]` only workers with these labels get it.
        With `unique={"by": ["customer.id"], "until": "start"}`, the id may be that of an existing job with the same unique key.
        The same `key` (any text) in the same queue creates no second job. Without one, a random key makes the retries of
        this call safe. A payload that would not arrive equal, such as NaN or a dict with integer keys, raises TypeError
        or ValueError immediately. A tuple arrives as a list.
        """
        if key is not None and options.get("id") is not None:
            raise ValueError("give id or key, not both")
        headers = _key_header(key) if options.get("id") is None else {}
        body = {"kind": kind, "payload": _checked(payload), **options}
        return _id_of(self.request("POST", "/jobs", body, headers))

    def enqueue_many(self, jobs: Iterable[Mapping[str, Any]], *, key: str | None = None) -> list[str]:
        """Enqueues a list of jobs, as dicts with the keys of the API, into one queue: all or none. Returns their ids."""
        batch, headers = list(jobs), _key_header(key)
        _checked([job.get("payload") for job in batch])
        if any("id" in job for job in batch):
            # The server accepts either job ids or an idempotency key, so derive the missing ids from the key.
            base = uuid.uuid5(uuid.NAMESPACE_OID, headers.pop("Idempotency-Key"))
            batch = [{"id": str(uuid.uuid5(base, str(n))), **job} for n, job in enumerate(batch)]
        return [_id_of(job) for job in self.request("POST", "/jobs/batch", {"jobs": batch}, headers)["jobs"]]

    def publish(
        self,
        topic: str,
        payload: Any = None,
        *,
        key: str | None = None,
        exchange: str | None = None,
        must_route: bool = False,
        kind: str | None = None,
        priority: int | None = None,
        tags: str | Iterable[str] = (),
        headers: Mapping[str, str] | None = None,
    ) -> dict[str, Any]:
        """Publishes a message to all queues that have subscribed to its topic. Returns its `id` and the number of `queues`.

        `key` prevents duplicates as in `enqueue`. With `must_route`, a message that is routed to no queue is an error.
        The `kind` defaults to the topic.
        """
        query = _query(
            exchange=exchange,
            must_route="true" if must_route else None,
            kind=kind,
            priority=priority,
            tag=_names(tags),
            header=[f"{name}={value}" for name, value in (headers or {}).items()],
        )
        path = f"/publish/{_quote(topic)}{query}"
        published: dict[str, Any] = self.request("POST", path, _checked(payload), _key_header(key))
        return published

    def subscribe(
        self, queue: str, topics: str | Iterable[str], *, filter: str = "", expires_ms: int | None = None
    ) -> None:
        """Replaces the topics and the filter of a queue. In a topic, `*` matches one word and `#` any number of words.

        With `expires_ms` the queue is deleted unless this call is repeated within that time.
        """
        body: dict[str, Any] = {"topics": _names(topics), "filter": filter}
        if expires_ms is not None:
            body["expires_ms"] = expires_ms
        self.request("PUT", f"/subscriptions/{_quote(queue)}", body)

    def job(self, id: str, queue: str | None = None) -> dict[str, Any]:
        """The job with its history. Name the `queue` if several have this id, as with a published message.

        Reading `["result"]` raises `ResultLost` if the server does not have it.
        """
        return _guard_result(self.request("GET", f"/jobs/{_quote(id)}{_query(queue=queue)}"))

    def jobs(self, filter: str = "", limit: int | None = None) -> Iterator[dict[str, Any]]:
        """All jobs that satisfy a filter such as `state:dead error:"timed out" args.user.id:123`, page by page."""
        query = {"filter": filter, "limit": limit or 100}
        while True:
            page = self.request("GET", "/jobs?" + urllib.parse.urlencode(query))
            yield from map(_guard_result, page["jobs"])
            if page["next"] is None:
                return
            query["cursor"] = page["next"]

    def wait(self, id: str, timeout: float = 60.0, queue: str | None = None) -> dict[str, Any]:
        """Waits until a job has ended, and returns it like `job`.

        After `timeout` seconds, raises `WindlassError` with the code `timeout`.
        """
        end = time.monotonic() + timeout
        while True:
            left = min(max(0.0, end - time.monotonic()), 30)
            path = f"/jobs/{_quote(id)}/wait{_query(timeout_ms=int(left * 1000), queue=queue)}"
            try:
                return _guard_result(self.request("GET", path, timeout=left + 10))
            except WindlassError as error:
                if error.code == "result_gone":
                    return self.job(id, queue)
                if error.status != 504 or time.monotonic() >= end:
                    raise

    def request(
        self,
        method: str,
        path: str,
        body: Any = None,
        headers: Mapping[str, str] | None = None,
        timeout: float = 30.0,
        patience: float | None = None,
    ) -> Any:
        """Sends a request. Transient errors are retried with backoff for up to `patience` seconds."""
        data = None if body is None else _encode(body)
        end = time.monotonic() + (self._patience if patience is None else patience)
        pause = 0.1
        while True:
            try:
                return self._once(method, path, data, headers or {}, timeout)
            except WindlassError as error:
                wait = error.retry_after or pause * random.uniform(0.5, 1.5)
                # A timed-out wait is a final response. Retrying it here would exceed the caller's timeout.
                has_waited = error.code == "timeout" and "/wait?" in path
                if has_waited or not error.is_passing or time.monotonic() + wait > end:
                    raise
            time.sleep(wait)
            pause = min(pause * 2, 5.0)

    def _once(self, method: str, path: str, data: bytes | None, headers: Mapping[str, str], timeout: float) -> Any:
        if getattr(self._kept, "pid", None) != os.getpid():
            # After a fork the socket is shared with the parent, which would get this process's responses.
            self._kept.pid, self._kept.connection = os.getpid(), None
        for fresh in (False, True):
            connection = None if fresh else getattr(self._kept, "connection", None)
            reused = connection is not None
            connection = connection or getattr(http.client, self._make)(self._host, self._port, timeout=timeout)
            try:
                if reused and connection.sock is not None:
                    connection.sock.settimeout(timeout)
                connection.request(method, self._base + path, data, {**self._headers, **headers})
                answer = connection.getresponse()
                text = answer.read()
            except (OSError, http.client.HTTPException) as error:
                connection.close()
                self._kept.connection = None
                # The server closes idle connections, so a request that failed on a reused one is safe to resend.
                if reused and isinstance(error, (http.client.BadStatusLine, ConnectionError)):
                    continue
                raise WindlassError(0, "unreachable", str(error) or type(error).__name__) from None
            self._kept.connection = connection
            return self._read(answer, text)

    @staticmethod
    def _read(answer: http.client.HTTPResponse, text: bytes) -> Any:
        try:
            said = json.loads(text) if text else None
        except ValueError:
            said = None
            if 200 <= answer.status < 300:
                raise WindlassError(502, "http", "the response is not JSON, so it is not from the server") from None
        if 200 <= answer.status < 300:
            return said
        said = said if isinstance(said, dict) else {}
        code, detail = said.get("code", "http"), said.get("detail", f"status {answer.status}")
        after = answer.headers.get("Retry-After")
        kind = StaleLease if code == "stale_lease" else WindlassError
        raise kind(answer.status, code, detail, float(after) if after and after.isdigit() else None)


class Job:
    """A running job, as passed to a handler."""

    def __init__(self, client: Client, given: Mapping[str, Any]) -> None:
        self._client, self._lease = client, str(given["lease"])
        self.id, self.queue, self.kind = str(given["id"]), str(given["queue"]), str(given["kind"])
        self.payload: Any = given["payload"]
        self.attempt, self.max_attempts = int(given["attempt"]), int(given["max_attempts"])
        self.tags: list[str] = given["tags"]
        self.headers: dict[str, str] = given["headers"]
        #: The fencing token, which increases with every delivery. An external system that stores the largest token can
        #: reject writes from an older attempt.
        self.token: tuple[int, int] = (given["token"]["epoch"], given["token"]["delivery"])
        #: Set when the handler should stop: the job was cancelled, timed out, lost its lease or was released.
        self.stop = threading.Event()
        #: Whether this worker has lost the job's lease.
        self.lost = False
        self._ended = False
        #: The task of an `async def` handler.
        self._task: concurrent.futures.Future[Any] | None = None

    def progress(self, percent: float, message: str = "") -> None:
        """Reports progress, if the server is reachable. Raises `StaleLease` if the lease was lost."""
        try:
            percent = min(100, max(0, int(percent)))
        except (TypeError, ValueError, OverflowError):
            percent = 0
        body = {"percent": percent, "message": _text(message)[:500]}
        try:
            self._heard(self._say("progress", body, timeout=5.0)["state"])
        except StaleLease:
            self._heard("lost")
            raise
        except WindlassError:
            pass  # Other errors must not fail the attempt.

    def _heard(self, state: str) -> None:
        if state != "held":
            self.lost = self.lost or state == "lost"
            self.stop.set()
        if self.lost and self._task is not None:
            self._task.cancel()  # It must not run beside the next attempt.

    def _say(self, verb: str, body: Mapping[str, Any], timeout: float = 30.0) -> Any:
        return self._client.request(
            "POST", f"/jobs/{self.id}/{verb}", {"lease": self._lease, **body}, timeout=timeout, patience=0
        )


class Worker:
    """Fetches jobs, runs them in threads, and keeps their leases alive while they run.

    `async def` handlers share one event loop for the process, or `loop` if the application already runs one.
    """

    def __init__(
        self,
        url: str = "http://127.0.0.1:7420",
        queues: str | Sequence[str] = ("default",),
        concurrency: int = 4,
        name: str | None = None,
        headers: Mapping[str, str] | None = None,
        stop_timeout: float = 25.0,
        lease: float | None = None,
        labels: str | Sequence[str] = (),
        loop: asyncio.AbstractEventLoop | None = None,
    ) -> None:
        self.client = Client(url, headers=headers)
        self.queues, self.concurrency = _names(queues), concurrency
        self.name = name or f"{socket.gethostname()}/{os.getpid()}"
        self.stop_timeout, self.lease = stop_timeout, lease
        #: The worker only gets jobs whose required labels are all in this list.
        self.labels = _names(labels)
        self._loop = loop
        self._pid = os.getpid()
        self._is_server_away = False
        self._id = str(uuid.uuid4())
        self._handlers: dict[str, Handler] = {}
        #: Keyed by lease, because a job may be delivered again while an earlier attempt is still running.
        self._running: dict[str, Job] = {}
        self._lock = threading.Lock()
        self._slots = threading.Semaphore(concurrency)
        self._stopping, self._over = threading.Event(), threading.Event()
        self._heartbeat_s = 1.0
        self._deputy: subprocess.Popen[bytes] | None = None
        #: When the first stop signal arrived.
        self._stopped_at: float | None = None
        #: The signal handlers that were installed before this worker started.
        self._signals: dict[signal.Signals, Any] = {}

    def handle(self, kind: str) -> Callable[[H], H]:
        """Registers a handler: `handler(payload, job) -> result`. It may be an `async def`.

        `kind` may be a topic pattern such as `orders.*.created`. An exact name takes precedence, then the longest pattern.
        """

        def register(handler: H) -> H:
            self._handlers[kind] = handler
            return handler

        return register

    def stop(self) -> None:
        """Stops fetching jobs. `run` returns once all running jobs have finished or were released. Thread-safe."""
        self._stopping.set()

    def run(self, signals: bool = True) -> None:
        """Runs jobs until `stop` is called or the process receives SIGTERM or SIGINT."""
        if signals and threading.current_thread() is threading.main_thread():
            self._signals = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
            for number in self._signals:
                signal.signal(number, self._stop_at_signal)
        if self._pid != os.getpid():
            # Each forked copy is a worker of its own. With one id, a copy that stops would end the leases of all.
            self.name = self.name.replace(f"/{self._pid}", f"/{os.getpid()}")
            self._pid, self._id = os.getpid(), str(uuid.uuid4())
        kinds = ", ".join(sorted(self._handlers)) or "none"
        _log(f"worker {self.name} started; queues: {', '.join(self.queues)}; handlers: {kinds}", logging.INFO)
        self._deputy = _start_deputy(self.client)
        threading.Thread(target=self._beat, daemon=True).start()
        threads: list[threading.Thread] = []
        try:
            self._take_jobs(threads)
        finally:
            self._wind_up(threads)

    def _take_jobs(self, threads: list[threading.Thread]) -> None:
        while not self._stopping.is_set():
            if not self._slots.acquire(timeout=0.2):
                continue
            given = self._fetch()
            if given is None:
                self._slots.release()
                continue
            job = Job(self.client, given)
            if self._stopping.is_set():
                # The worker was stopped during the fetch.
                self._abandon(job, ("release", {}))
                return
            with self._lock:
                self._running[job._lease] = job
            self._brief_deputy()
            thread = threading.Thread(target=self._run, args=(job,), daemon=True)
            thread.start()
            threads[:] = [other for other in threads if other.is_alive()] + [thread]

    def _wind_up(self, threads: list[threading.Thread]) -> None:
        end = time.monotonic() + self.stop_timeout
        for thread in threads:
            thread.join(max(0.0, end - time.monotonic()))
        self._give_back()
        end = time.monotonic() + REPORT_GRACE
        while self._is_reporting() and time.monotonic() < end:
            time.sleep(0.05)
        self._over.set()
        if self._deputy is not None:
            self._deputy.kill()
            self._deputy.wait()
        try:
            self.client.request("DELETE", f"/workers/{self._id}", patience=0)
        except WindlassError:
            pass  # The server has already removed the worker, or will when its heartbeats stop.
        self._leave_signals()

    def _stop_at_signal(self, number: int, _: object) -> None:
        if self._stopped_at is None:
            self._stopped_at = time.monotonic()
            self.stop()
        elif time.monotonic() - self._stopped_at > ECHO:
            self._leave_signals()
            signal.raise_signal(number)

    def _leave_signals(self) -> None:
        """Restores the signal handlers that were installed before this worker started."""
        while self._signals:
            number, before = self._signals.popitem()
            signal.signal(number, signal.SIG_DFL if before is None else before)

    def _is_reporting(self) -> bool:
        with self._lock:
            return any(job._ended for job in self._running.values())

    def _give_back(self) -> None:
        """Returns running jobs to the queue, unless they must not run twice. Their handlers' outcomes are ignored."""
        with self._lock:
            jobs = [job for job in self._running.values() if not job._ended]
            for job in jobs:
                job.lost = True
        for job in jobs:
            if job.max_attempts > 1 or "windlass-redeliver" in job.headers:
                _log(f"job {job.id} has not ended within {self.stop_timeout} s and returns to the queue")
                self._abandon(job, ("release", {}))
            else:
                error = "the worker stopped before the job finished, and the job has only one attempt"
                _log(f"job {job.id} is dead: {error}", logging.ERROR)
                self._abandon(job, ("fail", {"error": error, "outcome": "dead"}))

    @staticmethod
    def _abandon(job: Job, word: Word) -> None:
        job._heard("lost")
        try:
            job._say(*word, timeout=5.0)
        except WindlassError:
            pass  # The server then ends the attempt when its lease expires.

    def _fetch(self) -> Mapping[str, Any] | None:
        # Use a short wait, so that the worker notices a stop soon.
        body = {
            "queues": self.queues, "count": 1, "wait_ms": 2_000, "worker": self._id, "name": self.name,
            "host": socket.gethostname(), "pid": os.getpid(), "client": VERSION, "kinds": sorted(self._handlers),
            "lease_ms": None if self.lease is None else int(self.lease * 1000), "labels": self.labels,
        }  # fmt: skip
        try:
            fetched = self.client.request("POST", "/fetch", body, patience=0)
        except WindlassError as error:
            if not error.is_passing:
                raise
            if not self._is_server_away:
                self._is_server_away = True
                _log(f"cannot fetch jobs from {self.client._address} ({error}); retrying")
            self._stopping.wait(error.retry_after or 0.5)
            return None
        if self._is_server_away:
            self._is_server_away = False
            _log("the server responds again", logging.INFO)
        self._heartbeat_s = fetched["heartbeat_ms"] / 1000
        return fetched["jobs"][0] if fetched["jobs"] else None

    def _run(self, job: Job) -> None:
        try:
            words = self._attempt(job)
            with self._lock:
                job._ended = not job.lost
            if job._ended:
                self._report(job, words)
        finally:
            with self._lock:
                self._running.pop(job._lease, None)
            self._slots.release()

    def _handler_for(self, kind: str) -> Handler | None:
        if kind in self._handlers:
            return self._handlers[kind]
        matching = [pattern for pattern in self._handlers if _topic_matches(pattern, kind)]
        return self._handlers[max(matching, key=lambda it: (len(it.encode()), it))] if matching else None

    def _attempt(self, job: Job) -> list[Word]:
        """Runs the handler. Returns the report to send, followed by fallbacks in case the server rejects it."""
        handler = self._handler_for(job.kind)
        if handler is None:
            _log(f"no handler for the kind {job.kind!r}; job {job.id} waits for a worker that has one")
            return [("snooze", {"delay_ms": int(NO_HANDLER_WAIT * 1000)}), ("release", {})]
        try:
            result = handler(job.payload, job)
            if inspect.iscoroutine(result):
                job._task = asyncio.run_coroutine_threadsafe(result, self._loop or _SharedLoop.get())
                result = job._task.result()
            if isinstance(result, BaseException):
                raise result
            _refuse_unfinished(result)
        except Snooze as snooze:
            return [("snooze", {"delay_ms": snooze.delay_ms, "throttle": isinstance(snooze, Throttle)}), ("release", {})]
        except Dead as error:
            _log(f"job {job.id} ({job.kind}) failed and will not be retried: {_text(error)}", logging.ERROR)
            return [("fail", {"error": _text(error)[:8_000], "outcome": "dead"}), ("fail", {"outcome": "dead"})]
        except BaseException as error:  # noqa: BLE001  Report every exception, including SystemExit.
            # Job lists show only the first line of the error.
            said = f"{type(error).__name__}: {_text(error)}"[:4_000]
            trace = _text(traceback.format_exc(limit=-20))[-8_000:]
            attempt = f"attempt {job.attempt} of {job.max_attempts}"
            _log(f"job {job.id} ({job.kind}) failed in {attempt}:\n{trace.rstrip()}", logging.ERROR)
            return [("fail", {"error": f"{said}\n\n{trace}"}), ("fail", {})]
        without: list[Word] = [("ack", {"note": NOT_KEPT}), ("ack", {"note": NOT_KEPT})]
        member = "note"
        if "windlass-workflow" in job.headers:
            member, without = "error", [("fail", {"error": NOT_KEPT, "outcome": "dead"}), ("fail", {"outcome": "dead"})]
        try:
            _check_size(result)
        except (TypeError, ValueError, RuntimeError) as error:
            without[0][1][member] += f": {type(error).__name__}: {_text(error)}"[:4_000]
            return without
        return [("ack", {"result": result}), *without]

    def _report(self, job: Job, words: list[Word]) -> None:
        """Reports the outcome. Retries while the server is unreachable, and tries the fallbacks if it refuses."""
        refusal = ""
        for verb, body in words:
            if refusal and (member := next((it for it in ("note", "error") if it in body), None)):
                body[member] += refusal[:1_000]
            pause = 0.1
            while not job.lost:
                try:
                    job._say(verb, body)
                    return
                except StaleLease:
                    _log(f"job {job.id} timed out or lost its lease; the outcome of this attempt does not count")
                    return
                except WindlassError as error:
                    refusal = f": {error}"
                    if 400 <= error.status < 500 and error.status != 429:
                        break
                    if pause == 0.2:  # The first failure may only be an idle connection that was closed.
                        _log(f"the outcome of job {job.id} cannot be reported yet{refusal}")
                    time.sleep(min(error.retry_after or pause, REPORT_PAUSE_MAX))
                    pause = min(pause * 2, REPORT_PAUSE_MAX)
        if not job.lost:
            _log(f"the outcome of job {job.id} could not be reported{refusal}")

    def _beat(self) -> None:
        while not self._over.wait(self._heartbeat_s):
            with self._lock:
                running = list(self._running.values())
            self._brief_deputy()
            for at in range(0, len(running), HEARTBEAT_LEASES_MAX):
                named = running[at : at + HEARTBEAT_LEASES_MAX]
                leases = [{"id": job.id, "lease": job._lease} for job in named]
                try:
                    standing = self.client.request("POST", "/heartbeat", {"leases": leases}, timeout=5.0, patience=0)
                except WindlassError:
                    continue  # The next heartbeat may succeed. If none does, the server expires the leases.
                for job, lease in zip(named, standing["leases"]):
                    job._heard(lease["state"])

    def _brief_deputy(self) -> None:
        """Sends the current leases to the helper process that sends heartbeats when this process is busy."""
        if self._deputy is None or self._deputy.stdin is None:
            return
        with self._lock:
            leases = [{"id": job.id, "lease": job._lease} for job in self._running.values()]
            try:
                self._deputy.stdin.write(_encode([self._heartbeat_s, leases[:HEARTBEAT_LEASES_MAX]]) + b"\n")
                self._deputy.stdin.flush()
            except (OSError, ValueError):
                self._deputy = None  # The helper process has exited; only the thread sends heartbeats now.


class _SharedLoop:
    """The event loop of `async def` handlers: one for the process, so that they can share locks and pools."""

    _lock = threading.Lock()
    _by_pid: ClassVar[dict[int, asyncio.AbstractEventLoop]] = {}

    @classmethod
    def get(cls) -> asyncio.AbstractEventLoop:
        with cls._lock:
            if os.getpid() not in cls._by_pid:
                loop = cls._by_pid[os.getpid()] = asyncio.new_event_loop()
                threading.Thread(target=cls._run, args=(loop,), daemon=True).start()
            return cls._by_pid[os.getpid()]

    @staticmethod
    def _run(loop: asyncio.AbstractEventLoop) -> None:
        asyncio.set_event_loop(loop)
        while not loop.is_closed():
            # A handler that raises one of these also leaves `run_forever`. The other handlers must continue.
            with contextlib.suppress(SystemExit, KeyboardInterrupt):
                loop.run_forever()


def _log(text: str, level: int = logging.WARNING) -> None:
    """Writes to the logger `windlass` if the application has configured logging, otherwise to stderr."""
    logger = logging.getLogger("windlass")
    if logger.hasHandlers():
        logger.log(level, "%s", text)
    else:
        # A closed stderr must not keep a job from being reported.
        with contextlib.suppress(OSError, ValueError):
            print(f"windlass: {text}\n", end="", file=sys.stderr, flush=True)


def _names(names: str | Iterable[str]) -> list[str]:
    return [names] if isinstance(names, str) else list(names)


def _quote(segment: str) -> str:
    return urllib.parse.quote(str(segment), safe="")


def _query(**values: object) -> str:
    query = urllib.parse.urlencode({name: value for name, value in values.items() if value is not None}, True)
    return f"?{query}" if query else ""


def _key_header(key: object) -> dict[str, str]:
    """Sends a key that does not fit into a header as its hash, in the same way as the TypeScript client."""
    if key in ("", b""):
        raise ValueError("the key is empty; pass None for a job without one")
    if key is None:
        key = uuid.uuid4()
    text = key.decode("latin-1") if isinstance(key, bytes) else str(key)
    if not re.fullmatch(r"[\t -~]+", text) or not 0 < len(text.strip()) <= KEY_BYTES_MAX:
        text = "sha256:" + hashlib.sha256(text.encode("utf-8", "surrogatepass")).hexdigest()
    return {"Idempotency-Key": text}


def _guard_result(job: dict[str, Any]) -> dict[str, Any]:
    # A job has no kind once the server keeps only its final state. A reason says why no result was stored.
    is_lost = not job["kind"] or (job.get("reason") and not job["reason"].startswith("unread signals"))
    return _JobWithoutResult(job) if job["state"] == "succeeded" and is_lost else job


def _id_of(taken: Mapping[str, Any]) -> str:
    if taken.get("other_kind") or taken.get("other_payload"):
        raise WindlassError(422, "idempotency_key_reused", f"the id {taken['id']} belongs to another job")
    return str(taken["id"])


def _parts(value: Any) -> Iterator[Any]:
    """Yields a value and everything in its containers."""
    pending, seen = [value], set()
    while pending:
        yield (part := pending.pop())
        if isinstance(part, (dict, list, tuple, set)) and id(part) not in seen:
            seen.add(id(part))
            pending += part.values() if isinstance(part, dict) else part


def _checked(payload: Any) -> Any:
    for part in _parts(payload):
        if isinstance(part, dict) and not all(isinstance(key, str) for key in part):
            raise TypeError("the payload has a dict whose keys would arrive as strings; convert them with str()")
    return payload


def _refuse_unfinished(result: Any) -> None:
    """A job must not succeed while its work has not run."""
    for part in _parts(result):
        is_future = isinstance(part, (asyncio.Future, concurrent.futures.Future))
        if not part.done() if is_future else inspect.isawaitable(part):
            raise TypeError(f"the handler has returned a {type(part).__name__}; wait for it before returning")
        if inspect.isgenerator(part) or inspect.isasyncgen(part) or isinstance(part, (map, filter)):
            raise TypeError("the handler has returned a generator, whose body never ran; return a value or a list")


def _topic_matches(pattern: str, topic: str) -> bool:
    words = topic.split(".") if topic else []
    # The numbers of words that the pattern can have matched so far.
    matched = {0}
    for part in pattern.split("."):
        if part == "#":
            matched = set(range(min(matched, default=len(words) + 1), len(words) + 1))
        else:
            matched = {at + 1 for at in matched if at < len(words) and part in ("*", words[at])}
    return len(words) in matched


def _encode(value: Any) -> bytes:
    return json.dumps(value, allow_nan=False).encode()


def _check_size(result: Any) -> None:
    size = len(json.dumps(result, allow_nan=False, ensure_ascii=False, separators=(",", ":")).encode())
    if size > RESULT_BYTES_MAX:
        raise ValueError(f"it has {size} bytes, which is more than {RESULT_BYTES_MAX}")


def _text(value: object) -> str:
    """Converts any value to valid Unicode text, with lone surrogates escaped."""
    try:
        return str(value).encode("utf-8", "backslashreplace").decode()
    except Exception:  # noqa: BLE001  Callers rely on this function never raising.
        return f"a {type(value).__name__} that cannot be shown"


def _deputise() -> None:
    """Sends heartbeats while the worker is too busy. The source of this function runs in a separate process."""
    import http.client
    import json
    import os
    import signal
    import sys
    import threading
    import time

    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)  # The whole process group gets these; the worker stops this process.
    parent, kind, host, port, path, headers = json.loads(sys.stdin.readline())
    heard: Any = [time.monotonic(), 1.0, []]

    def listen() -> None:
        for line in sys.stdin:
            heard[:] = [time.monotonic(), *json.loads(line)]
        os._exit(0)

    def is_stopped() -> bool:
        # Send no heartbeats for a suspended worker, so that its leases expire. This needs /proc.
        try:
            with open(f"/proc/{parent}/stat") as stat:
                return stat.read().rpartition(")")[2].split()[0] in ("T", "t")
        except OSError:
            return False

    threading.Thread(target=listen, daemon=True).start()
    while os.getppid() == parent:
        at, interval, leases = heard
        time.sleep(interval)
        if not leases or time.monotonic() - at < 2 * interval or is_stopped():
            continue
        connection = getattr(http.client, kind)(host, port, timeout=5)
        try:
            connection.request("POST", path, json.dumps({"leases": leases}), headers)
            connection.getresponse().read()
        except (OSError, http.client.HTTPException):
            pass  # The next heartbeat may succeed.
        connection.close()


def _start_deputy(client: Client) -> subprocess.Popen[bytes] | None:
    # In a frozen application, `sys.executable` would start the application again.
    if getattr(sys, "frozen", False) or "py" not in os.path.basename(sys.executable or "").lower():
        return None
    try:
        source = inspect.getsource(_deputise) + "\n_deputise()\n"
        deputy = subprocess.Popen([sys.executable, "-I", "-S", "-c", source], stdin=subprocess.PIPE)
        about = [os.getpid(), client._make, client._host, client._port, client._base + "/heartbeat", client._headers]
        assert deputy.stdin is not None
        deputy.stdin.write(_encode(about) + b"\n")
        deputy.stdin.flush()
        return deputy
    except OSError:
        return None
