"""Takes outgoing jobs through the hooks and to the backend, in batches."""

import dataclasses
import hashlib
import inspect
import json
import math
import re
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from functools import partial
from typing import Any

from .._core import (
    PAYLOAD_BYTES_MAX,
    OutgoingJob,
    RunningJob,
    check_job,
    check_tx,
    check_unique_paths,
    drop_forwarded_unique,
    encode_json,
    in_thread,
    inherit_subject,
    is_plain_queue,
    log,
    queue_name,
    running,
    sorted_json,
    undeclared_queue,
    unique_key,
    warn_once,
    with_defaults,
)
from .._errors import QueueFull, StoreFull, WindlassError
from .._quantities import names
from .._transactions import CallersTransaction, CustomTransaction, Row, framework, resolve, row_of, wait_for_inserts
from .._values import Encoded
from .backend import Prepared, Receipt, Server
from .client import Client
from .handle import Handle, Published, PublishedMany
from .spread import Spread
from .tracing import current_spans

#: The limits of the jobs that are held in memory before they are sent. The last job may exceed the size.
BATCH_JOBS_MAX = 1_000
BATCH_BYTES_MAX = 4 * 1024 * 1024
#: The server's limits for one `POST /publish`.
_MESSAGES_MAX = 10_000
_MESSAGES_BYTES_MAX = 16 * 1024 * 1024
#: The texts that an f-string makes of a missing value, as words.
_MISSING_VALUE = re.compile(r"(?<![^\W_])(?:nan|NaN|NaT|None)(?![^\W_])|<NA>")


class Submission:
    """One call of `enqueue`, `enqueue_many`, `publish` or `publish_many`.

    As a context manager, it passes an exception to the `after_enqueue` hooks of the unconfirmed jobs.
    """

    def __init__(self, app: Client, tx: object = ...) -> None:
        check_tx(tx)
        self._app, self._backend, self._tx = app, app._backend, None if tx is ... else tx
        self._callers: CallersTransaction | None = None
        self._results: list[Any] = []
        #: The values of `tx` that the jobs have had so far, by their ids.
        self._transactions: dict[int, object] = {}
        #: For each job without a receipt: its index in the results, and whether its id was generated.
        self._unconfirmed: dict[OutgoingJob[Any], tuple[int, bool]] = {}
        self._spans = current_spans()
        self._span_of: dict[OutgoingJob[Any], Any] = {}

    def send(self, jobs: Iterable[OutgoingJob[Any]]) -> list[Any]:
        with self:
            for batch in self._batches(jobs):
                self._send_batch(batch)
        return self._results

    async def asend(self, jobs: Iterable[OutgoingJob[Any]]) -> list[Any]:
        try:
            with self:
                self._callers = await framework.current.callers_transaction() if self._tx is None else None
                for batch in self._batches(jobs):
                    if self._callers is not None and batch[0].job.tx is self._callers.tx:
                        await self._callers.run(partial(self._send_batch, batch))
                    else:
                        await self._asend_batch(batch)
        except Exception:
            await wait_for_inserts([self._tx, *self._transactions.values()])
            raise
        return self._results

    def row(self, job: OutgoingJob[Any]) -> Row:
        """Takes a job through the hooks, and returns its row for the outbox."""
        if job.tx is not None:
            raise ValueError("a row is inserted by the caller, so it cannot have the option tx")
        with self:
            self._send_batch([prepared := self._prepare(dataclasses.replace(job, tx=CustomTransaction()))])
        return row_of(prepared.job, self._backend.settings.namespace if isinstance(self._backend, Server) else None)

    def publish_many(self, messages: Iterable[OutgoingJob[Any]]) -> PublishedMany:
        with self:
            batch = self._message_batch(messages)
            return self._confirm_messages(batch, self._backend.publish_many(batch))

    async def apublish_many(self, messages: Iterable[OutgoingJob[Any]]) -> PublishedMany:
        with self:
            batch = self._message_batch(messages)
            return self._confirm_messages(batch, await in_thread(self._backend.publish_many, batch))

    def _message_batch(self, messages: Iterable[OutgoingJob[Any]]) -> list[Prepared]:
        """Prepares messages for one request. Their ids make it safe to repeat."""
        batch: list[Prepared] = []
        by_id: dict[str, OutgoingJob[Any]] = {}
        size = len('{"messages":[]}')
        for message in messages:
            batch.append(self._prepare(message, marks_id=True))
            job, first = batch[-1].job, batch[0].job
            if job.tx is not None:
                advice = "use publish, or pass tx=False to publish at once"
                raise ValueError(f"publish_many cannot be part of a transaction; {advice}")
            if (job.exchange, job.must_route) != (first.exchange, first.must_route):
                raise ValueError("all messages of publish_many must have the same exchange and must_route")
            earlier = by_id.setdefault(batch[-1].id, job)
            # In a handler, a reused idempotency key is a duplicate, as it is for a job.
            if (earlier.topic, earlier._passed()) != (job.topic, job._passed()) and not (
                job.idempotency_key and running.get()
            ):
                name = "id" if job.idempotency_key is None else "idempotency key"
                raise ValueError(f"two different messages have the same {name}; give each message its own")
            size += len(batch[-1].data) + len('"topic":,,') + len(encode_json(job.topic))
            if len(batch) > _MESSAGES_MAX or size > _MESSAGES_BYTES_MAX:
                limits = f"{_MESSAGES_MAX:,} messages and {_MESSAGES_BYTES_MAX >> 20} MiB"
                raise ValueError(f"publish_many takes at most {limits}; publish them in several calls")
        return batch

    def _confirm_messages(self, batch: list[Prepared], routed: int) -> PublishedMany:
        self._confirm(batch, [Receipt(prepared.id) for prepared in batch])
        return PublishedMany([prepared.id for prepared in batch], routed, len(batch) - routed)

    def _send_batch(self, batch: list[Prepared]) -> None:
        try:
            receipts = batch[0].backend.enqueue(batch)
        except WindlassError as error:
            for half in halves(batch, error):
                self._send_batch(half)
        else:
            self._confirm(batch, receipts)

    async def _asend_batch(self, batch: list[Prepared]) -> None:
        try:
            receipts = await batch[0].backend.aenqueue(batch)
        except WindlassError as error:
            for half in halves(batch, error):
                await self._asend_batch(half)
        else:
            self._confirm(batch, receipts)

    def _batches(self, jobs: Iterable[OutgoingJob[Any]]) -> Iterator[list[Prepared]]:
        batches: dict[tuple[str, int, int], list[Prepared]] = {}
        size = 0
        for job in jobs:
            prepared = self._prepare(job)
            if prepared.job.topic is not None:
                yield [prepared]
                continue
            batches.setdefault((prepared.job.queue, id(prepared.job.tx), id(prepared.backend)), []).append(prepared)
            size += len(prepared.data)
            if len(self._unconfirmed) >= BATCH_JOBS_MAX or size >= BATCH_BYTES_MAX:
                yield from batches.values()
                batches, size = {}, 0
        yield from batches.values()

    def _prepare(self, original: OutgoingJob[Any], *, marks_id: bool = False) -> Prepared:
        # The caller may enqueue the same object again, so the hooks and the id change only a copy.
        job = check_job(original)._copy()
        self._transactions[id(job.tx)] = job.tx
        if self._tx is not None:
            if job.tx is not None and job.tx is not self._tx:
                raise ValueError("a job has another tx than enqueue_many; give tx in only one place")
            job.tx = self._tx
        index = len(self._results)
        self._results.append(None)
        self._run_hooks(job, index)
        self._unconfirmed[job] = (index, job.id is None and job.idempotency_key is None)
        job.tx = self._callers.tx if job.tx is None and self._callers is not None else resolve(job.tx)
        self._transactions[id(job.tx)] = job.tx  # A hook may have set it.
        if job.topic is None:
            job.queue = queue_name(job.queue)
            # Only a real server can have a queue that an AMQP client has declared.
            if not isinstance(self._backend, (Server, Spread)) and not is_plain_queue(job.queue):
                raise undeclared_queue(job.queue)
        is_marked = marks_id and job.id is not None and isinstance(self._backend, Server)
        job.id, job._digest = job._choose_id(), _payload_digest(job)
        body = job._body()
        _warn_of_missing_values(job)
        if job.unique is not None:
            check_unique_paths(names(job.unique.by), body["payload"])
            # The outbox and the fake do not report a duplicate.
            if job.tx is not None or not isinstance(self._backend, (Server, Spread)):
                for caller in running.get():
                    if _holds_key(caller, body):
                        raise _own_key_error(caller)
        body = self._trace(job) or body
        if is_marked:
            # A stream would take a chosen UUIDv7 for a generated one, and recognise only the whole batch.
            body["headers"] = {**body.get("headers", {}), "windlass-compare": "id"}
        data = encode_json({"id": job.id, **body})
        if len(data) > PAYLOAD_BYTES_MAX and (size := len(encode_json(body["payload"]))) > PAYLOAD_BYTES_MAX:
            advice = "store large data elsewhere and pass a reference"
            raise ValueError(f"the payload has {size} bytes, but at most {PAYLOAD_BYTES_MAX} are allowed; {advice}")
        backend = self._backend
        # A row of the outbox reaches the namespace that the outbox feeds, so its handle must search all of them.
        if isinstance(backend, Spread) and (job.tx is None or isinstance(job.tx, CustomTransaction)):
            backend = backend.server_for(body, job.id)
        return Prepared(job, job.id, data, backend)

    def _run_hooks(self, job: OutgoingJob[Any], index: int = 0) -> None:
        self._app._origin.warn_if_foreign(job.kind, job._origin)
        self._unconfirmed[job] = (index, False)
        for hook in self._app.before_enqueue:
            _call_hook(hook, job)
        drop_forwarded_unique(job)
        inherit_subject(job)

    def _trace(self, job: OutgoingJob[Any]) -> dict[str, Any] | None:
        """Starts the span of a valid job that has no trace context. Returns the new body if it has added headers."""
        if self._spans is None or not {"traceparent", "tracestate"}.isdisjoint(job.headers or ()):
            return None
        own = job.headers
        self._span_of[job], added = self._spans.enqueue(job, self._backend.flows().urls)
        job.headers = {**(own or {}), **added}
        try:
            return job._body()
        except ValueError:
            # The job has no room for more headers, and tracing must not fail an enqueue.
            job.headers = own
            return None

    def _confirm(self, batch: list[Prepared], receipts: list[Receipt]) -> None:
        """Raises for a job that was dropped by mistake, but only after the other jobs of the batch have their handles."""
        errors = []
        for (job, sent_id, _, backend), receipt in zip(batch, receipts, strict=True):
            index, is_generated = self._unconfirmed.pop(job)
            error = receipt.error_for(job)
            result: Handle[Any] | Published
            if job.topic is None:
                # The server can know a generated id only from an earlier try of this same request.
                duplicate = receipt.duplicate and not (is_generated and receipt.id == sent_id)
                kinds = (job.kind, *job.aliases)
                result = Handle(
                    receipt.id,
                    job.queue,
                    duplicate,
                    backend,
                    job.decode_result,
                    kinds,
                    receipt.deferred,
                    _strict=self._app.strict_values,
                    _awaits_row=receipt.deferred,
                )
                if receipt.after_commit is not None:
                    receipt.after_commit.add_done_callback(partial(_follow_holder, result))
                elif error is not None:
                    error.handle = result
                elif receipt.id != sent_id:
                    holders = (it for it in running.get() if (it.id, it.queue) == (receipt.id, job.queue))
                    error = next(map(_own_key_error, holders), None)
            else:
                result = Published(receipt.id, receipt.queues)
            if error is not None:
                errors.append(error)
                self._notify(job, error)
                continue
            self._results[index] = result
            _note_in_callers(job, is_duplicate=isinstance(result, Handle) and result.duplicate)
            self._notify(job, result)
        if errors:
            raise errors[0]

    def __enter__(self) -> None:
        pass

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, (QueueFull, StoreFull)):
            error.handles = self._results
        if error is not None:
            self.notify_all(error)

    def notify_all(self, outcome: object) -> None:
        for job in self._unconfirmed:
            self._notify(job, outcome)

    def _notify(self, job: OutgoingJob[Any], outcome: object) -> None:
        if self._spans and (span := self._span_of.pop(job, None)) is not None:
            self._spans.end(span, outcome if isinstance(outcome, BaseException) else None)
        for hook in self._app.after_enqueue:
            try:
                _call_hook(hook, job, outcome)
            except Exception:
                # Raising would make the caller believe that a stored job was not enqueued.
                log.exception("an after_enqueue hook failed for a job of the kind %s", job.kind)


class Template:
    """The fast path for one job with checked options. Its methods return `None` if the job needs a `Submission`."""

    def __init__(self, job: OutgoingJob[Any]) -> None:
        """`job` has the options and no payload. Raises if an option is invalid."""
        self.job, self._body = job, job._body()
        #: The end of the encoded body, after the id and the payload. The first enqueue sets it.
        self._options = b""

    def _encode_options(self) -> bytes:
        _warn_of_missing_values(self.job)
        self._options = encode_json({name: value for name, value in self._body.items() if name != "payload"})[1:]
        return self._options

    def send(self, app: Client, kind: str, encoded: Encoded) -> Receipt | None:
        if not (prepared := self._prepare(app, kind, encoded)):
            return None
        server, data = prepared
        try:
            return server.store_one(self.job.queue, data)
        except (QueueFull, StoreFull) as error:
            error.handles = [None]
            raise

    async def asend(self, app: Client, kind: str, encoded: Encoded) -> Receipt | None:
        # With a framework, the thread that waits for this coroutine may have a transaction.
        if type(framework.current) is not framework.Framework or not (prepared := self._prepare(app, kind, encoded)):
            return None
        server, data = prepared
        try:
            return await server.astore_one(self.job.queue, data)
        except (QueueFull, StoreFull) as error:
            error.handles = [None]
            raise

    def _prepare(self, app: Client, kind: str, encoded: Encoded) -> tuple[Server, bytes] | None:
        payload, unset, randomised = encoded
        # An application can assign the kind after it has declared the job type.
        if kind != self.job.kind or randomised:
            return None
        has_hooks = app.before_enqueue or app.after_enqueue
        if has_hooks or type(server := app._backend) is not Server or running.get() or current_spans() or resolve(None):
            return None
        id, options = self.job._choose_id(), self._options or self._encode_options()
        if unset:
            data = encode_json(with_defaults({"id": id, **self._body, "payload": payload}, unset))
        else:
            data = b'{"id":"%b","payload":%b,%b' % (id.encode(), encode_json(payload), options)
        return (server, data) if len(data) <= PAYLOAD_BYTES_MAX else None


def _warn_of_missing_values(job: OutgoingJob[Any]) -> None:
    """Only warns, because the application may intend a text such as `None`."""
    key = job.unique.key if job.unique else None
    for name, text in (("idempotency_key", job.idempotency_key), ("the unique key", key), ("group", job.group)):
        if text is not None and (missing := _MISSING_VALUE.search(str(text))):
            effect = "if a value is missing there, unrelated jobs share this text"
            warn_once(job.kind, f"%s: {name} contains {missing[0]!r}; {effect}")


def _note_in_callers(job: OutgoingJob[Any], *, is_duplicate: bool) -> None:
    """Notes in the running jobs whether another run of their handler would create this job again.

    A key may be random, so it counts only after a duplicate of the same kind has shown that the keys are repeated.
    """
    # With a unique key, a duplicate says nothing about the idempotency key.
    has_key = job.idempotency_key is not None and not job.unique
    for caller in running.get():
        if is_duplicate and has_key:
            caller.repeated_kinds.add(job.kind)
        elif not is_duplicate and not (has_key and job.kind in caller.repeated_kinds):
            caller.has_enqueued = True


def _follow_holder(handle: Handle[Any], sent: Future[Receipt]) -> None:
    """A job whose unique key was held at the commit is never stored, so its handle moves to the job that holds it."""
    if (id := sent.result().id) != handle.id:
        handle.id, handle.duplicate = id, True


def _payload_digest(job: OutgoingJob[Any]) -> str | None:
    if job.idempotency_key is None:
        return None
    if running.get():
        return "*"  # A retry of the handler may compute another payload.
    if not job._randomised:
        return None
    return hashlib.sha256(sorted_json([str(job.idempotency_key), job._passed()])).hexdigest()[:32]


def _holds_key(caller: RunningJob, body: dict[str, Any]) -> bool:
    """Whether the server would drop the job with this body because the running job has its unique key."""
    own = caller.delivery.get("unique") or json.loads(caller.headers.get("windlass-unique", "null"))
    new = body["unique"]
    if own is None or own.get("until") == "start" or new.get("rerun") or new.get("on_conflict", "skip") != "skip":
        return False
    if (
        caller.queue != body.get("queue")
        or caller.delivery["enqueued_at"] + own.get("for_ms", math.inf) < time.time() * 1000
    ):
        return False
    return unique_key(caller.kind, own, caller.payload) == unique_key(body["kind"], new, body["payload"])


def _own_key_error(caller: RunningJob) -> WindlassError:
    advice = 'to enqueue a successor, declare the job with Unique(rerun=True) or Unique(until="start")'
    return WindlassError(
        f"{caller.kind} has enqueued its own unique key, so no job was created; {advice}", "own_unique_key", 409
    )


def halves(batch: list[Any], error: WindlassError) -> list[list[Any]]:
    """Halves a batch that is too large for a proxy or for its queue's length limit. Raises any other error."""
    if error.status != 413 or len(batch) == 1:
        raise error
    middle = len(batch) // 2
    return [batch[:middle], batch[middle:]]


def _call_hook(hook: Callable[..., object], *args: object) -> None:
    result = hook(*args)
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError("an enqueue hook must be an ordinary function, not async def")
