"""Defines the destination of outgoing jobs. It is a server, unless a test has redirected the process."""

from __future__ import annotations

import contextlib
import threading
import time
import weakref
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any, Literal, NamedTuple, Protocol

from .._core import (
    Flows,
    OutgoingJob,
    OutgoingSignal,
    encode_json,
    in_thread,
    is_plain_queue,
    undeclared_queue,
    with_member,
    without_none,
)
from .._errors import WindlassError, ignoring
from .._transactions import ADVICE, CustomTransaction, ainsert, insert, inserting, warn_about
from .._transport import Connection, Repeatable, aoutlast, outlast, query, segment
from .flows import ServerFlows
from .following import Feed, Followers
from .merger import Entry, Merger, post_jobs
from .search import BulkAct, Search
from .watcher import Watcher

#: The timeout of a request that is not repeated, in seconds.
_SINGLE_TRY_TIMEOUT = 0.5
#: How long the server may take to purge a queue, in seconds.
_PURGE_WAIT = 3600
#: The longest wait of one request, in seconds. Proxies end requests that are silent for a minute.
WAIT_MAX = 25.0
#: The requests in flight that the server does not hold, and those that wait for a single job. With the requests of
#: `Merger` and `Watcher`, the upgraded connections and the waits for workflows, a process has at most 64 connections
#: to a namespace, apart from those of `Followers`.
_SHORT_REQUESTS_MAX, _SINGLE_WAITS_MAX = 20, 4


class Prepared(NamedTuple):
    """A job that has passed the hooks and has an id."""

    job: OutgoingJob[Any]
    id: str
    #: The encoded body of `POST /jobs` or `POST /messages/{topic}`, with the id.
    data: bytes
    #: The backend that stores the job.
    backend: Backend


class Receipt(NamedTuple):
    """A backend's confirmation of one job or message."""

    id: str
    duplicate: bool = False
    #: The number of queues that received a message, if it is known.
    queues: int | None = None
    #: Whether the job reaches the server only after a commit.
    deferred: bool = False
    #: The kind of the job that already has the idempotency key, if it is another kind.
    other_kind: str | None = None
    #: Whether the job that already has the idempotency key has another payload.
    other_payload: bool = False
    #: Gets the server's receipt, if this process sends the job after the commit.
    after_commit: Future[Receipt] | None = None

    def error_for(self, job: OutgoingJob[Any]) -> WindlassError | None:
        """Returns the error if the job was not stored because its idempotency key belongs to a different job."""
        if self.other_kind is not None and self.other_kind not in job.aliases:
            other, advice = f"of the kind {self.other_kind}", "keys are shared within a queue, so add the kind"
        elif self.other_payload and job._digest != "*":
            other, advice = "with another payload", "give each distinct job its own key"
        else:
            return None
        key = "the id" if job.idempotency_key is None else "the idempotency key"
        problem = f"{key} belongs to job {self.id} {other}, so {job.kind} was not enqueued"
        return WindlassError(f"{problem}; {advice}", "idempotency_key_reused", 422)


class Backend(Protocol):
    """Stores jobs. A batch is one message, or jobs with the same queue and the same `tx`."""

    def enqueue(self, batch: Sequence[Prepared]) -> list[Receipt]: ...

    async def aenqueue(self, batch: Sequence[Prepared]) -> list[Receipt]: ...

    def publish_many(self, batch: Sequence[Prepared]) -> int:
        """Publishes messages of one exchange, all or none. Returns how many reached a queue or stream."""

    def get(self, id: str, queue: str | None, wait: float | None = None) -> dict[str, Any] | None:
        """Returns a job as the HTTP API does, or raises `WindlassError` with the code `not_found`.

        With `wait`, returns the job once it has ended, or `None` after at most that many seconds.
        """

    async def await_end(self, id: str, queue: str | None, wait: float) -> dict[str, Any] | None:
        """Like `get` with `wait`. It holds no thread while it waits."""

    def read_output(self, id: str, queue: str, offset: int) -> Feed: ...

    def find(self, body: dict[str, Any]) -> str | None:
        """Returns the id of the job that holds a unique key. `body` is that of `POST /jobs/find`."""

    def cancel(self, id: str, queue: str) -> None: ...

    def update(self, id: str, queue: str, changes: dict[str, Any]) -> None: ...

    def retry(self, id: str, queue: str, reset_attempts: bool) -> None: ...

    def delete(self, id: str, queue: str) -> None: ...

    def purge(self, queue: str, all: bool) -> int: ...

    def pages(self, search: Search) -> Iterator[list[dict[str, Any]]]:
        """Yields the matching jobs as the HTTP API shows them. Each page takes one request, and may be empty."""

    def count(self, search: Search) -> int: ...

    def change_all(self, search: Search, act: BulkAct) -> int: ...

    def set_paused(self, queue: str, is_paused: bool) -> None: ...

    def signal(self, id: str, queue: str, signal: OutgoingSignal) -> bool:
        """Returns `False` if the job already had this signal."""

    def append(self, id: str, queue: str, signal: OutgoingSignal) -> bool:
        """Like `signal`, for the next signal of a series. Returns `False` if the idempotency key was used."""

    def signal_holder(self, lookup: dict[str, Any], signal: OutgoingSignal, append: bool) -> bool:
        """Like `signal` or `append`, for the job that `find` would return."""

    def steps(self, id: str, queue: str) -> list[dict[str, Any]]: ...

    def terminate(self, id: str, queue: str) -> None: ...

    def reset(self, id: str, queue: str, space: Literal["steps", "waits"], name: str) -> None: ...

    def flows(self, name: str = "") -> Flows:
        """Returns the place that stores the workflow with this name."""


class Server(Connection):
    """The backend that sends jobs to a Windlass server."""

    #: How to make the server read an outbox.
    outbox_advice = ADVICE

    def _start_in_this_process(self) -> None:
        # A cycle of references would keep the connections and threads of an unused client until a collection.
        server = weakref.proxy(self)
        self._merger, self._watcher, self._followers = Merger(server), Watcher(server), Followers(server)
        self._short_requests = threading.Semaphore(_SHORT_REQUESTS_MAX)
        self._single_waits = threading.Semaphore(_SINGLE_WAITS_MAX)
        super()._start_in_this_process()

    def request(self, method: str, path: str, body: Any = None, *, since: float | None = None, **options: Any) -> Any:
        """Like `Connection.request`. Unless the server may hold the request, it first waits for a free connection."""
        self._check_process()
        since = time.monotonic() if since is None else since
        with contextlib.nullcontext() if options.get("wait") else self._short_requests:
            return super().request(method, path, body, since=since, **options)

    def enqueue(self, batch: Sequence[Prepared]) -> list[Receipt]:
        tx = batch[0].job.tx
        if tx is None:
            return outlast(self, lambda: self.store(batch))
        if _has_unusual_queue(batch):
            self._require_queue(batch[0].job.queue)
        if isinstance(tx, CustomTransaction):
            later = tx.defer(self, batch)
            return [Receipt(it.id, deferred=True, after_commit=sent) for it, sent in zip(batch, later, strict=True)]
        self._check_outbox(batch, insert(tx, (it.job for it in batch), self._namespace_of(batch)))
        return [Receipt(prepared.id, deferred=True) for prepared in batch]

    async def aenqueue(self, batch: Sequence[Prepared]) -> list[Receipt]:
        tx = batch[0].job.tx
        if tx is None:
            return await aoutlast(self, lambda: self._astore(batch))
        if isinstance(tx, CustomTransaction):
            return self.enqueue(batch)
        with inserting(tx):
            if _has_unusual_queue(batch):
                await in_thread(self._require_queue, batch[0].job.queue)
            self._check_outbox(batch, await ainsert(tx, (it.job for it in batch), self._namespace_of(batch)))
        return [Receipt(prepared.id, deferred=True) for prepared in batch]

    def _namespace_of(self, batch: Sequence[Prepared]) -> str | None:
        """The rows of a client with `spread` may reach any of its namespaces."""
        return self.settings.namespace if batch[0].backend is self else None

    def _check_outbox(self, batch: Sequence[Prepared], database: str | None) -> None:
        # If the jobs are spread, any of the namespaces may read the outbox.
        if batch[0].backend is self:
            warn_about(database, self, self.outbox_advice)

    def store(self, batch: Sequence[Prepared]) -> list[Receipt]:
        if len(batch) > 1 or batch[0].job.topic is not None:
            return self._post(batch, self.request)
        return [self.store_one(batch[0].job.queue, batch[0].data)]

    def store_one(self, queue: str, data: bytes) -> Receipt:
        self._check_process()
        return _receipt(self._merger.enqueue(queue, data))

    async def _astore(self, batch: Sequence[Prepared]) -> list[Receipt]:
        if len(batch) > 1 or batch[0].job.topic is not None:
            return await in_thread(self._post, batch, partial(self.request, since=time.monotonic()))
        return [await self.astore_one(batch[0].job.queue, batch[0].data)]

    async def astore_one(self, queue: str, data: bytes) -> Receipt:
        self._check_process()
        return _receipt(await self._merger.aenqueue(queue, data))

    def publish_many(self, batch: Sequence[Prepared]) -> int:
        if not batch:
            return 0
        messages = (b'{"topic":%b,%b' % (encode_json(job.topic), data[1:]) for job, _, data, _ in batch)
        path = f"/publish{_routing_query(batch[0].job)}"
        data = Repeatable(b'{"messages":[%b]}' % b",".join(messages))
        return int(outlast(self, lambda: self.request("POST", path, data))["routed"])

    def _require_queue(self, queue: str) -> None:
        """Raises if the server reports that the queue does not exist. A transaction must not depend on the server."""
        try:
            self.send("GET", f"/queues/{segment(queue)}/limits", timeout=_SINGLE_TRY_TIMEOUT)
        except WindlassError as error:
            if error.code == "not_found":
                raise undeclared_queue(queue) from None

    def _post(self, batch: Sequence[Prepared], request: Callable[[str, str, bytes], Any]) -> list[Receipt]:
        job, data = batch[0].job, batch[0].data
        if job.topic is not None:
            message = request("POST", path_of(job), Repeatable(data))
            return [Receipt(message["id"], queues=message["queues"])]
        return [_receipt(entry) for entry in post_jobs(request, [prepared.data for prepared in batch])]

    def get(self, id: str, queue: str | None, wait: float | None = None) -> dict[str, Any] | None:
        if not wait:
            return self._get(id, queue, wait)
        self._check_process()
        # A few threads wait on their own, which needs no other thread.
        if (single_waits := self._single_waits).acquire(blocking=False):
            try:
                return self._get(id, queue, min(wait, WAIT_MAX))
            finally:
                single_waits.release()
        watch = self._watcher.watch(id, queue, is_async=False)
        return (watch and watch.wait(wait)) or self._get(id, queue, 0)

    async def await_end(self, id: str, queue: str | None, wait: float) -> dict[str, Any] | None:
        self._check_process()
        watch = self._watcher.watch(id, queue, is_async=True) if wait else None
        return (watch and await watch.await_(wait)) or await in_thread(self._get, id, queue, 0, time.monotonic())

    def read_output(self, id: str, queue: str, offset: int) -> Feed:
        self._check_process()
        return self._followers.open(id, queue, offset)

    def _get(self, id: str, queue: str | None, wait: float | None, since: float | None = None) -> dict[str, Any] | None:
        path = f"/jobs/{segment(id)}"
        path += query(queue=queue) if wait is None else f"/wait{query(queue=queue, timeout_ms=int(wait * 1000))}"
        with ignoring("timeout"):
            with ignoring("result_gone"):
                return dict(self.request("GET", path, wait=wait or 0, since=since))
            # The job still shows its state and kind, and why it has no result.
            return dict(self.request("GET", f"/jobs/{segment(id)}{query(queue=queue)}"))
        return None

    def find(self, body: dict[str, Any]) -> str | None:
        with ignoring("not_found"):
            return str(self.request("POST", "/jobs/find", Repeatable(encode_json(body)))["id"])
        return None

    def cancel(self, id: str, queue: str) -> None:
        self.request("POST", f"/jobs/{segment(id)}/cancel{query(queue=queue)}")

    def update(self, id: str, queue: str, changes: dict[str, Any]) -> None:
        self.request_once("POST", f"/jobs/{segment(id)}/update{query(queue=queue)}", changes)

    def retry(self, id: str, queue: str, reset_attempts: bool) -> None:
        options = query(queue=queue, reset_attempts="true" if reset_attempts else None)
        self.request_once("POST", f"/jobs/{segment(id)}/retry{options}")

    def delete(self, id: str, queue: str) -> None:
        self.request_once("DELETE", f"/jobs/{segment(id)}{query(queue=queue)}")

    def purge(self, queue: str, all: bool) -> int:
        return int(
            self.request_once("POST", f"/queues/{segment(queue)}/purge", {"all": all}, wait=_PURGE_WAIT)["count"]
        )

    def pages(self, search: Search) -> Iterator[list[dict[str, Any]]]:
        return search.pages(self)

    def count(self, search: Search) -> int:
        return search.count(self)

    def change_all(self, search: Search, act: BulkAct) -> int:
        return search.change(self, act)

    def set_paused(self, queue: str, is_paused: bool) -> None:
        self.request("POST", f"/queues/{segment(queue)}/{'pause' if is_paused else 'resume'}")

    def signal(self, id: str, queue: str, signal: OutgoingSignal) -> bool:
        return ServerFlows(self).signal(f"/jobs/{segment(id)}", signal, queue)

    def append(self, id: str, queue: str, signal: OutgoingSignal) -> bool:
        path = f"/jobs/{segment(id)}/series/{segment(signal.name)}{query(queue=queue)}"
        return not ServerFlows(self).repeat("POST", path, Repeatable(signal.data), signal.key)["duplicate"]

    def signal_holder(self, lookup: dict[str, Any], signal: OutgoingSignal, append: bool) -> bool:
        body = lookup | without_none({"name": signal.name, "append": append, "turn": signal.turn})
        data = with_member(body, b"value", signal.data)
        return not ServerFlows(self).repeat("POST", "/jobs/signal", data, signal.key)["duplicate"]

    def steps(self, id: str, queue: str) -> list[dict[str, Any]]:
        return ServerFlows(self).pages(f"/jobs/{segment(id)}/steps", "steps", queue=queue)

    def terminate(self, id: str, queue: str) -> None:
        self.request("POST", f"/jobs/{segment(id)}/terminate{query(queue=queue)}")

    def reset(self, id: str, queue: str, space: Literal["steps", "waits"], name: str) -> None:
        path = f"/jobs/{segment(id)}/{'steps' if space == 'steps' else 'signals'}/{segment(name)}"
        self.request_once("DELETE", path + query(queue=queue))

    def flows(self, name: str = "") -> Flows:
        return ServerFlows(self)


def _receipt(entry: Entry) -> Receipt:
    if "duplicate_of" not in entry:
        return Receipt(entry["id"])
    return Receipt(
        entry["id"], True, other_kind=entry.get("other_kind"), other_payload=entry.get("other_payload", False)
    )


def path_of(job: OutgoingJob[Any]) -> str:
    """Returns the route that takes a single job or message."""
    return "/jobs" if job.topic is None else f"/messages/{segment(job.topic)}{_routing_query(job)}"


def _routing_query(message: OutgoingJob[Any]) -> str:
    return query(exchange=message.exchange, must_route="true" if message.must_route else None)


def _has_unusual_queue(batch: Sequence[Prepared]) -> bool:
    return batch[0].job.topic is None and not is_plain_queue(batch[0].job.queue)


_redirects: list[Backend] = []


@contextlib.contextmanager
def redirect(backend: Backend) -> Iterator[None]:
    """Makes every `Windlass` of the process use `backend`, in all threads."""
    _redirects.append(backend)
    try:
        yield
    finally:
        _redirects.remove(backend)


def redirected() -> Backend | None:
    """Returns the backend of the innermost `redirect`."""
    return _redirects[-1] if _redirects else None
