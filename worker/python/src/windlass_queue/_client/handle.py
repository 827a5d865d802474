"""Defines the values that `enqueue` and `publish` return."""

import dataclasses
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from datetime import datetime
from functools import partial
from typing import Any, ClassVar, Generic, TypeVar

from typing_extensions import Self, Unpack

from .._core import (
    GROUP_HEADER,
    CeleryHints,
    Changes,
    EndedJob,
    OutgoingJob,
    async_form,
    ended_job,
    in_thread,
    log,
    must_be_awaited,
    refuse_tx,
    refuse_unknown,
    warn_if_blocking_worker,
)
from .._errors import JobFailed, ResultGone, WindlassError, ignoring
from .._quantities import Duration, time_of
from .._transactions import framework, note_change
from .._transport import PAUSE_MAX, UNREADABLE_RESULT, Retries
from .._values import Signal, check_name, encode_for_series, encode_signal
from .backend import Backend
from .events import DiscardEvent, DroppedEvent, Event, OutputEvent, typed
from .following import KEEP_ALIVE, Reader, as_sse
from .polling import Polling, View, describe_state, gone
from .waiting import WaitingFor, waits_of

T = TypeVar("T")
R_co = TypeVar("R_co", covariant=True)

#: How long a change waits for a job of a transaction to reach the server, in seconds.
_ARRIVAL_WAIT = 1.0
#: The start of the note that is stored in place of a result.
RESULT_NOT_KEPT = "the result was not kept"


@dataclasses.dataclass(frozen=True)
class Published:
    """The result of `Windlass.publish`."""

    id: str
    """The id of the message, which is also that of its job in each queue."""
    queues: int | None
    """The number of queues and streams that received it, or `None` if it is not known."""


@dataclasses.dataclass(frozen=True)
class PublishedMany:
    """The result of `Windlass.publish_many`."""

    ids: list[str]
    """The ids of the messages, in order."""
    routed: int
    """The number of messages that reached a queue or stream."""
    unrouted: int
    """The number of messages that reached none."""


@dataclasses.dataclass(frozen=True)
class Progress:
    """The `percent`, `message` and `data` of a call of `Job.progress`. The data is plain JSON, or `None`."""

    percent: int
    message: str
    data: Any


@dataclasses.dataclass(frozen=True)
class Attempt:
    """One run in a job's history: its `worker`, `started_at` in UTC, `outcome` such as `failed`, and `error` text."""

    worker: str
    started_at: datetime
    outcome: str
    error: str


@dataclasses.dataclass(frozen=True)
class Status:
    """The state of a job at one moment, as `Handle.status` returns it. `==` compares its first four attributes."""

    state: str
    """`scheduled`, `ready`, `running`, `retrying`, `succeeded`, `dead`, `cancelled` or `expired`."""
    attempt: int
    """The number of attempts used, including a running one."""
    progress: tuple[int, str] | None
    """The percentage and message that the running attempt last reported."""
    reason: str
    """Why the job is in this state, for example its last error."""
    last_progress: Progress | None = dataclasses.field(default=None, compare=False)
    """The latest progress of any run, which lasts across waits and retries."""
    payload: Any = dataclasses.field(default=None, compare=False, repr=False)
    """The payload as plain JSON values. It is `None` once the server keeps only the job's final state."""
    group: str | None = dataclasses.field(default=None, compare=False)
    """The job's group, or `None`."""
    attempts: Sequence[Attempt] = dataclasses.field(default=(), compare=False, repr=False)
    """The runs that the job's history lists, oldest first."""
    waiting_for: Sequence[WaitingFor] = dataclasses.field(default=(), compare=False, repr=False)
    """The waits at which the job is suspended. The first that ends makes it ready."""
    hook: str | None = dataclasses.field(default=None, compare=False, repr=False)
    """The id of the latest job that `Enqueueable.on_failure` has started for this one, or `None`."""
    ended: EndedJob | None = dataclasses.field(default=None, compare=False, repr=False)
    """If this job is a failure hook, the job that has ended. Otherwise it is `None`."""


@dataclasses.dataclass(frozen=True)
class Step:
    """A step, wait or signal, as `Handle.steps` returns it."""

    name: str
    """The name under which it is stored."""
    state: str
    """`saved` for a step, and otherwise `suspended`, `signalled` or `timed_out`."""
    value: Any
    """The stored value as plain JSON."""


@dataclasses.dataclass(slots=True, eq=False)
class Handle(CeleryHints, Generic[R_co]):
    """An enqueued job. `Enqueueable.enqueue`, `Enqueueable.handle` and `Enqueueable.find` return one.

    A job of a transaction reaches the server only after the commit. Until then, `result` waits for it, so after a
    rollback it ends only at its timeout. The other methods wait about a second for a committed job to arrive, and then
    raise `WindlassError` with the code `not_found`. `result` of a handle from `Enqueueable.handle` then raises
    `ResultGone`. In Django, the rules of `windlass_queue.django.handle` apply.

    A change such as `cancel` is never part of a transaction. In Django, write `transaction.on_commit(handle.cancel)`.
    """

    _instead: ClassVar = {"get": "result()", "ready": "status()", "state": "status().state", "revoke": "cancel()"}

    id: str
    """The job's id, a UUID. `Enqueueable.handle` turns it into a handle again."""
    queue: str
    """The job's queue."""
    duplicate: bool
    """Whether a job with this id, idempotency key or unique key already existed. `id` is then that job's id.

    It is always false in a transaction. If Django sends the job on commit, without an outbox, and another job holds its
    unique key, then `id` and `duplicate` change at the commit.
    """
    _backend: Backend = dataclasses.field(repr=False)
    _decode: Callable[[Any], R_co] = dataclasses.field(repr=False)
    #: The kinds whose results `_decode` can read.
    _kinds: Sequence[str] = dataclasses.field(repr=False)
    #: Whether the job may not have reached the server yet, because it is part of a transaction.
    _deferred: bool = dataclasses.field(default=False, repr=False)
    #: Whether `queue` is only the job type's default, so that the job may be in another queue.
    _any_queue: bool = dataclasses.field(default=False, repr=False)
    #: The application's `strict_values`, for signals.
    _strict: bool = dataclasses.field(default=False, repr=False)
    #: Whether the job may still be a row of the outbox. The first request that reaches the server waits for it.
    _awaits_row: bool = dataclasses.field(default=False, repr=False)
    _has_waited: bool = dataclasses.field(default=False, repr=False)

    def result(self, timeout: Duration | None = None) -> R_co:
        """Waits until the job has ended, also across outages of the server, and returns its result.

        The result has the function's return type. A number as `timeout` is in seconds, and by default there is no time
        limit. It raises:

        - `JobFailed` if the job is dead, cancelled or expired.
        - `ResultGone` if the server does not have the result.
        - `TimeoutError` if the job has not ended in time. The message has its state and reason.
        - `WindlassError` with the code `other_kind` if the id or key belongs to a job of another kind.

        A worker warns if all its slots have waited here for 10 s, or if the call blocks its event loop.
        """
        warn_if_blocking_worker()
        return self._result_of(self._polling(timeout).run(partial(self._request, self._backend.get)))

    @must_be_awaited
    async def aresult(self, timeout: Duration | None = None) -> R_co:
        """Like `result`. It holds no thread, and concurrent calls share their requests."""
        return self._result_of(await self._polling(timeout).arun(self._await_end))

    def _polling(self, timeout: Duration | None) -> Polling:
        return Polling(f"job {self.id}", timeout, lambda: f"; it is {describe_state(self._view())}", self._deferred)

    def _view(self) -> View:
        job = self._request(self._backend.get)
        assert job is not None
        return job

    async def _await_end(self, wait: float) -> View | None:
        with ignoring("not_found"):
            return await self._backend.await_end(self.id, self.queue, wait)
        return await in_thread(self._request, self._backend.get, 0)

    def status(self) -> Status:
        """Returns the job's current state. Raises `WindlassError` with the code `not_found` for an unknown job."""
        job = self._view()
        progress, last = job.get("progress"), job.get("last_progress")
        return Status(
            job["state"],
            job["attempt"],
            tuple(progress) if progress else None,
            job["reason"],
            Progress(last["percent"], last["message"], last.get("data")) if last else None,
            job.get("payload"),
            job.get("group") or dict(job.get("headers", ())).get(GROUP_HEADER) or None,
            [
                Attempt(it["worker"], time_of(it["started_at"]), it["outcome"], it["error"])
                for it in job.get("attempts", ())
            ],
            waits_of(job.get("waiting_for", ())),
            job.get("hook"),
            ended_job(job.get("ended")),
        )

    astatus = async_form(status)

    def follow(self, offset: int | str | None = 0) -> Iterator[Event]:
        """Yields the job's output, log lines and progress in order, and finally an `EndEvent`.

        `offset` is that of the last event that the reader already has, also as the text of `Last-Event-ID`. Any other
        text raises `ValueError`. Like `result`, it waits through outages and for a job of a transaction. For an unknown
        job, the iterator raises `WindlassError` with the code `not_found`.

        The readers of one `Windlass` share up to 24 long polls of 256 jobs each. An async reader holds no thread.
        """
        return (event for events in self._reader(offset).read() for event in typed(events))

    def afollow(self, offset: int | str | None = 0) -> AsyncIterator[Event]:
        """Like `follow`, for `async for`. It holds no thread, and all readers share their requests."""
        return (event async for events in self._reader(offset).aread() for event in typed(events))

    def sse(self, offset: int | str | None = 0) -> Iterator[str]:
        """Like `follow`, but yields the body of a `text/event-stream` response, with a comment after 15 s of silence.

        The response has already begun when it is read, so an unknown or malformed id gets the end `deleted`.
        """
        return (text for events in self._reader(offset).read(KEEP_ALIVE) for text in as_sse(events))

    def asse(self, offset: int | str | None = 0) -> AsyncIterator[str]:
        """Like `sse`, for `async for`."""
        return (text async for events in self._reader(offset).aread(KEEP_ALIVE) for text in as_sse(events))

    def _reader(self, offset: int | str | None) -> Reader:
        return Reader(partial(self._request, self._backend.read_output), offset, self._deferred)

    def output(self) -> list[Any]:
        """Returns the values that the job has emitted so far as plain JSON, without the superseded ones.

        It does not wait for the job. It logs a warning if values were dropped, and `follow` shows where.
        """
        kept: list[OutputEvent] = []
        offset, has_more = 0, True
        while has_more:
            page = self._request(self._backend.read_output, offset).page
            offset, has_more = page["offset"], page.get("more", False)
            for event in typed(page["events"]):
                if isinstance(event, OutputEvent):
                    kept.append(event)
                elif isinstance(event, DiscardEvent):
                    kept = [it for it in kept if it.step != event.step or it.offset < event.since]
                elif isinstance(event, DroppedEvent):
                    log.warning("the output of job %s has a gap: %s", self.id, event.reason)
        return [event.value for event in kept]

    aoutput = async_form(output)

    def cancel(self) -> None:
        """Cancels a waiting job, or asks a running one to stop. The error for an ended job has the code `conflict`.

        A job that has called `Job.on_cancel` runs its compensation first.
        """
        self._change(self._backend.cancel)

    acancel = async_form(cancel)

    def terminate(self) -> None:
        """Like `cancel`, but skips or stops the compensation of `on_cancel`, and starts no failure hook."""
        self._change(self._backend.terminate)

    aterminate = async_form(terminate)

    def delete(self) -> None:
        """Deletes the job with its steps and history, and starts no failure hook. It needs an operator's token.

        The error for a running job has the code `conflict`.
        """
        self._change(self._backend.delete)

    adelete = async_form(delete)

    def update(self, **changes: Unpack[Changes]) -> None:
        """Changes a waiting or dead job, which keeps its steps and the options that are not given.

        It takes `priority`, `delay` (from now) or `run_at`, `max_attempts` and `payload`. The payload is a job of the
        same type, as in `update(payload=reindex.job(8))`. Only its arguments are used, and it must not have the option
        `tx`.

        Raises `WindlassError` with the code `conflict` if the job is neither waiting nor dead, or if the change is not
        allowed, such as a payload with another unique key. The code is `other_kind` if you give a payload to a job of
        another kind.
        """
        refuse_unknown(changes, Changes)
        options: dict[str, Any] = {name: value for name, value in changes.items() if name != "payload"}
        body = OutgoingJob(self._kinds[0], None, **options)._body()
        body = {name: it for name, it in body.items() if name not in ("kind", "payload", "queue", "headers")}
        if "payload" in changes:
            body["payload"] = self._checked_payload(changes["payload"])
        if not body:
            raise TypeError(f"update needs at least one of {', '.join(sorted(Changes.__optional_keys__))}")
        self._change(self._backend.update, body)

    aupdate = async_form(update)

    def retry(self, *, reset_attempts: bool = False) -> None:
        """Makes a dead, cancelled, expired, retrying or delayed job ready now. It needs a `web` or operator's token.

        `reset_attempts` restores all of its attempts.
        """
        self._change(self._backend.retry, reset_attempts)

    aretry = async_form(retry)

    def signal(
        self,
        name: str | Signal[T],
        value: T | None = None,
        *,
        idempotency_key: str | None = None,
        turn: str | None = None,
    ) -> bool:
        """Sends a value to the job's `wait_for(name)`. It is kept if the job does not wait yet.

        `name` may be a `Signal`, whose type the value must have. Returns `False` if the job already had this signal,
        whose first value stays. For a day that also holds after the job's end, for the same `idempotency_key` or,
        without one, the same value.

        If the job will never read the signal, the error has the code `conflict`, and its `reason` is `ended`,
        `timed_out` or `cancelled`. It is `already_signalled` for a second signal with a new `idempotency_key`. A signal
        that is late for `wait_for_first` is kept.

        A repeated request, or another call with the same `idempotency_key`, never reaches a later turn of a loop. With
        `turn`, a value of `Job.turn`, the error is `conflict` unless the job is in that turn.
        """
        return self._change(self._backend.signal, encode_signal(name, value, self._strict, idempotency_key, turn))

    asignal = async_form(signal)

    def send(self, name: str | Signal[T], value: T | None = None, *, idempotency_key: str | None = None) -> bool:
        """Appends a value to the series that the job reads with `receive(name)`.

        Returns `False` if the series already had a value with this `idempotency_key`. The errors are those of
        `signal`.
        """
        is_new = self._change(self._backend.append, encode_for_series(name, value, self._strict, idempotency_key))
        # The server can know a random key only from an earlier try of this same request.
        return is_new or idempotency_key is None

    asend = async_form(send)

    def steps(self) -> list[Step]:
        """Returns the stored steps, waits and signals, oldest first. Finished turns of a loop leave none."""
        entries = sorted(self._request(self._backend.steps), key=lambda it: it["at"])
        return [Step(it["name"], it["state"], it["value"]) for it in entries]

    asteps = async_form(steps)

    def reset_step(self, name: str) -> None:
        """Deletes a step of a dead or waiting job, so that the step runs again.

        The error for a job in another state has the code `conflict`.
        """
        check_name(name)
        self._change(self._backend.reset, "steps", name)

    areset_step = async_form(reset_step)

    def reset_wait(self, name: str) -> None:
        """Like `reset_step`, for a wait or signal. For the name of a `run_all`, all of its jobs run again.

        With a signal it also deletes the `wait_for_first` that has taken it. A signal of a series is a `conflict`.
        """
        check_name(name)
        self._change(self._backend.reset, "waits", name)

    areset_wait = async_form(reset_wait)

    def _anywhere(self) -> Self:
        """Makes the handle look for a job of which only the id is known, also in other queues and in the outbox."""
        # The outbox takes no UUID of version 7.
        self._any_queue, self._awaits_row = True, self.id[14:15] != "7"
        return self

    def _checked_payload(self, job: OutgoingJob[Any]) -> Any:
        if not isinstance(job, OutgoingJob) or job.kind not in self._kinds:
            given = f"a job of {job.kind}" if isinstance(job, OutgoingJob) else type(job).__name__
            raise TypeError(f"payload must be a job such as {self._kinds[0]}.job(...), not {given}")
        refuse_tx(job.tx, "update")
        # The id or the unique key may belong to a job of another kind, whose handler could not read this payload.
        self._check_kind(self._view())
        return job.payload

    def _change(self, method: Callable[..., T], *args: object) -> T:
        result = self._request(method, *args)
        note_change(f"the change of job {self.id} ({self._kinds[0]})")
        return result

    def _request(self, method: Callable[..., T], *args: object) -> T:
        """Calls a method of the backend with the job's id and queue."""
        if self._awaits_row and not self._has_waited:
            with ignoring("not_found"):
                self._get_once_arrived(None if self._any_queue else self.queue)
            self._has_waited = True
        try:
            # The server could not refuse an idempotency key of another kind, because it never saw the enqueue.
            is_unchecked = self._deferred and not self.duplicate and method != self._backend.get
            if is_unchecked and (stored := self._get_once_arrived(self.queue)):
                self._check_kind(stored)
            return method(self.id, self.queue, *args)
        except WindlassError as error:
            self._relocate(error)
        return method(self.id, self.queue, *args)

    def _get_once_arrived(self, queue: str | None) -> dict[str, Any] | None:
        """The server polls the outbox, so a change right after the commit would miss the job."""
        # The loop ends up to one pause before its deadline.
        retries = Retries(lambda error: error.code == "not_found", time.monotonic() + _ARRIVAL_WAIT + PAUSE_MAX)
        return retries.run(lambda: self._backend.get(self.id, queue))

    def _relocate(self, error: WindlassError) -> None:
        """Finds the job in another queue after `not_found`, or else raises. It sends a request only with `_any_queue`."""
        if error.code == "not_found" and self._deferred:
            cause = "it arrives only after its transaction has committed"
            raise WindlassError(f"the server does not have job {self.id}; {cause}", "not_found", 404) from None
        if error.code != "not_found" or not self._any_queue:
            raise error
        # The server enqueues a row before it deletes it, so in this order a job on its way is not missed.
        if self._awaits_row and framework.current.has_row(self.id):
            waiting = WindlassError(
                f"job {self.id} is still in the outbox or in the table windlass_unsent", "not_found", 404
            )
            waiting.retry = "soon"
            raise waiting from None
        job = self._backend.get(self.id, None)
        # An id that comes from a user must not reach the unrelated jobs of other queues.
        if job is None or job["kind"] not in ("", *self._kinds):
            raise error
        self.queue = job["queue"]

    def _check_kind(self, job: dict[str, Any]) -> None:
        if job["kind"] and job["kind"] not in self._kinds:
            cause = "; that job already had the same id, idempotency key or unique key" if self.duplicate else ""
            raise WindlassError(f"job {self.id} has the kind {job['kind']}, not {self._kinds[0]}{cause}", "other_kind")

    def _result_of(self, job: dict[str, Any]) -> R_co:
        self._check_kind(job)
        state, reason = job["state"], job["reason"]
        if state != "succeeded":
            raise JobFailed(f"job {self.id} is {describe_state(job)}", state, reason)
        # A job has no kind once the server keeps only its final state.
        if not job["kind"]:
            raise gone(f"job {self.id} succeeded, but the server no longer has its result")
        # Apart from unread signals, a job that has succeeded has a reason only if its result could not be stored.
        if job["result"] is None and reason and not reason.startswith("unread signals"):
            raise ResultGone(f"job {self.id} succeeded, but {reason}", "result_gone")
        if cause := job.get(UNREADABLE_RESULT):
            raise WindlassError(
                f"job {self.id} succeeded, but its result cannot be read: {cause}", "malformed_response"
            )
        return self._decode(job["result"])
