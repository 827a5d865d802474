"""A replacement for the server that keeps jobs in memory."""

from __future__ import annotations

import contextlib
import dataclasses
import itertools
import json
import math
import threading
import time
import uuid
from collections.abc import Iterator, Sequence
from datetime import timedelta
from functools import partial
from typing import Any, Literal, NoReturn

from .._client import BulkAct, Enqueueable, Feed, Prepared, Receipt, Search, redirect
from .._core import (
    DEFAULT_EXCHANGE,
    ENDED_HEADER,
    KEEP_EXPIRY_HEADER,
    SUBJECT_HEADER,
    Cost,
    OutgoingJob,
    OutgoingSignal,
    RunningJob,
    encode_json,
    loads_marked,
    unique_key,
)
from .._declarations import hook_kind
from .._errors import WindlassError, ignoring
from .._execution import Outcome, topic_matches
from .._quantities import Duration, milliseconds, time_of
from .._steps import Key
from .._transactions import CustomTransaction, framework
from .._values import GENERATED_KEY_PREFIX
from ._fake_flows import FakeFlows
from ._fake_jobs import StoredJob
from ._fake_steps import FakeSteps, conflict
from ._runner import NOT_RUN, Call, Handlers, Runner
from ._unique import holds_key


@contextlib.contextmanager
def windlass_fake() -> Iterator[Fake]:
    """Records the jobs and messages of every `Windlass`, instead of sending them."""
    fake = Fake()
    with redirect(fake._store):
        yield fake


class Fake(Runner):
    """A replacement for the server that keeps jobs in memory. `Runner.run_all` runs them.

    - It passes payloads and results through JSON, and delivers messages to subscribers.
    - It records a job at the call and does not use its `tx`, so a rollback changes nothing. Only a
      rollback of Django's transaction or savepoint removes the job.
    - It supports delays, workflows, batches, steps, signals, failure hooks, the methods of a `Handle`, `find`,
      `by_key`, `purge`, `pause`, `resume`, and `list_jobs` and the other methods that select jobs.
    - It keeps output and progress. `follow` raises `TimeoutError` after the last event of a job that has not ended.
    - It imitates no automatic retries, priorities, expiry, limits or schedules. A filter raises `RuntimeError`.
    - A failed attempt makes its job dead, and so starts the failure hook. A child always inherits its parent's group.
    - Every budget has room. `costs` lists what the steps have drawn.
    - It records a job even if its unique key is held. `find` returns the newest such job, and ignores `for_`.
    - It records `publish_many` and counts every message as routed, but streams need `windlass_server`.
    """

    def __init__(self) -> None:
        self._store = Store()

    @property
    def jobs(self) -> list[OutgoingJob[Any]]:
        """The jobs and messages so far, with their options and headers, including those that have run."""
        return list(self._store.recorded)

    @property
    def costs(self) -> list[Cost]:
        """The cost of each call of a step's function so far, with the amounts that `Job.used` has reported."""
        return list(self._store.flows().costs)

    def enqueued(self, job_type: object) -> list[Any]:
        """Returns the payloads of the jobs of a job type, a Django task or a kind, including those that have run."""
        kind = job_type.kind if isinstance(job_type, Enqueueable) else getattr(job_type, "module_path", job_type)
        if not isinstance(kind, str):
            raise TypeError(
                f"expected a job type, a Django task or a kind, not {type(job_type).__name__}; for messages, published()"
            )
        return [job.payload for job in self.jobs if job.topic is None and job.kind == kind]

    def published(self, topic: str = "#") -> list[Any]:
        """Returns the payloads of the messages whose topic matches this pattern."""
        return [job.payload for job in self.jobs if job.topic is not None and topic_matches(topic, job.topic)]

    def advance(self, duration: Duration) -> None:
        """Makes the jobs due that are delayed, snoozed or suspended for up to this long."""
        self._store.advance(milliseconds(duration, "duration"))

    def clear(self) -> None:
        """Deletes all jobs and messages, for example those of the test's setup."""
        self._store.clear()

    def _take(self, handlers: Handlers) -> Call | None:
        return self._store.take(handlers)

    def _report(self, job: RunningJob, outcome: Outcome) -> None:
        self._store.report(job, outcome)


class Store:
    """The `Backend` of the fake. The application may use it from several threads."""

    def __init__(self) -> None:
        self.advanced_ms = 0
        self.lock = threading.RLock()
        self.clear()

    def clear(self) -> None:
        with self.lock:
            self.recorded: list[OutgoingJob[Any]] = []
            self._flows = FakeFlows(self)
            #: The key is the queue, which is empty for a message, and the id.
            self._jobs: dict[tuple[str, str], StoredJob] = {}
            self._waiting: list[StoredJob] = []
            #: Messages are routed when `run_all` knows the subscribers.
            self._unrouted: list[StoredJob] = []
            self._paused: set[str] = set()
            #: Identifies the signals that were sent by unique key.
            self._receipts: set[tuple[object, ...]] = set()

    def advance(self, ms: int) -> None:
        with self.lock:
            self._flows.settle()  # The delay of a node counts from its start.
            self.advanced_ms += ms
            self._flows.settle()  # A job must not run after the deadline of its workflow.

    def enqueue(self, batch: Sequence[Prepared]) -> list[Receipt]:
        with self.lock:
            receipts = [self.record(job, id, data) for job, id, data, _ in batch]
            for (job, id, *_), receipt in zip(batch, receipts, strict=True):
                if isinstance(job.tx, CustomTransaction) and not receipt.duplicate:
                    framework.current.on_rollback(partial(self._discard, self._jobs[job.queue, id]), in_tests=True)
            return receipts

    def _discard(self, stored: StoredJob) -> None:
        with self.lock:
            self._jobs.pop((stored.view["queue"], stored.view["id"]), None)
            self.recorded = [it for it in self.recorded if it is not stored.record]
            self._waiting = [it for it in self._waiting if it is not stored]
            self._unrouted = [it for it in self._unrouted if it is not stored]

    async def aenqueue(self, batch: Sequence[Prepared]) -> list[Receipt]:
        return self.enqueue(batch)

    def publish_many(self, batch: Sequence[Prepared]) -> int:
        return len(self.enqueue(batch))

    def record(self, job: OutgoingJob[Any], id: str, data: bytes) -> Receipt:
        if (known := self._jobs.get((job.queue, id))) is not None:
            is_reused = job.topic is None and uuid.UUID(id).version != 7 and known.view["kind"] != job.kind
            has_key = job.topic is None and job.idempotency_key is not None and known.record.unique is None
            differs = (
                has_key
                and known.record._passed() != dataclasses.replace(job, payload=json.loads(data)["payload"])._passed()
            )
            return Receipt(id, True, other_kind=known.view["kind"] if is_reused else None, other_payload=differs)
        body, now_ms = json.loads(data), _now_ms()
        self.recorded.append(dataclasses.replace(job, payload=body["payload"]))
        view = {"id": id, "queue": job.queue, "kind": job.kind, "payload": body["payload"], "enqueued_at": now_ms}
        view.update(priority=job.priority or 0, state="ready", attempt=0, attempts=[])
        view.update(reason="", result=None, ended_at=None, group=body.get("group"))
        view.update(run_at=max(body.get("run_at", 0), now_ms), headers=[*map(list, body.get("headers", {}).items())])
        self._jobs[job.queue, id] = stored = StoredJob(view, data, self._due_ms(body), self.recorded[-1])
        if "expires_in_ms" in body:
            stored.expiry_ms = self.advanced_ms + body["expires_in_ms"]
        if job.topic is None:
            self._waiting.append(stored)
        elif job.exchange in (None, DEFAULT_EXCHANGE):
            self._unrouted.append(stored)
        return Receipt(id)

    def _due_ms(self, body: dict[str, Any]) -> int:
        due_ms: int = body["run_at"] - _now_ms() if "run_at" in body else self.advanced_ms + body.get("delay_ms", 0)
        return due_ms

    def _route(self, message: StoredJob, handlers: Handlers) -> None:
        for queue, subscription in handlers.subscriptions().items():
            if not any(topic_matches(pattern, message.view["kind"]) for pattern in subscription["topics"]):
                continue
            if subscription["filter"]:
                raise RuntimeError(f"the fake cannot apply the filter of the queue {queue}; use windlass_server")
            copy = dataclasses.replace(message, view=message.view | {"queue": queue, "attempts": []}, steps=FakeSteps())
            self._jobs[queue, copy.view["id"]] = copy
            self._waiting.append(copy)

    def _expire(self) -> None:
        for stored in [it for it in self._waiting if it.expiry_ms is not None and it.expiry_ms <= self.advanced_ms]:
            self._waiting.remove(stored)
            stored.expiry_ms = None
            state = "dead" if stored.steps.entries or "windlass-workflow" in dict(stored.view["headers"]) else "expired"
            self._end(stored, state, reason="the job expired before it started")

    def _end(self, stored: StoredJob, state: str, **members: Any) -> None:
        """Gives a job its final state, and enqueues its failure hook."""
        view = stored.view
        view.update(state=state, ended_at=_now_ms(), **members)
        is_exempt = state == "succeeded" or "ended" in view or (state == "cancelled" and stored.skips_hook)
        if is_exempt or not Handlers().has_hook(view["queue"], view["kind"]):
            return
        if stored.steps.entries and stored.on_cancel != "woken":
            stored.is_closed = True
            self._flows.end_children(stored)
        body, id = json.loads(stored.data), str(uuid.uuid4())
        ended = {name: view[name] for name in ("id", "kind", "state", "reason")} | {"group": view["group"] or None}
        headers = {
            name: it for name, it in view["headers"] if name == SUBJECT_HEADER or not name.startswith("windlass-")
        }
        options = {name: body[name] for name in body.keys() & {"priority", "tags"}}
        hook: OutgoingJob[Any] = OutgoingJob(
            hook_kind(view["kind"]), body["payload"], queue=view["queue"], headers=headers, **options
        )
        self.record(hook, id, encode_json(hook._body() | {"headers": headers | {ENDED_HEADER: json.dumps(ended)}}))
        view["hook"], self._jobs[hook.queue, id].view["ended"] = id, ended

    def take(self, handlers: Handlers) -> Call | None:
        with self.lock:
            while self._unrouted:
                self._route(self._unrouted.pop(0), handlers)
            self._expire()
            due = (it for it in self._waiting if it.due_ms <= self.advanced_ms and it.view["queue"] not in self._paused)
            for first in due:
                queue, kind = first.view["queue"], first.view["kind"]
                if (found := handlers.find(queue, kind)) is None:
                    continue
                app, handler = found
                same = (stored for stored in due if stored.view["kind"] in handler.kinds and not stored.runs_alone())
                room = handler.many.max_jobs - 1 if handler.many and not first.runs_alone() else 0
                taken = [first, *itertools.islice(same, room)]
                for stored in taken:
                    self._waiting.remove(stored)
                    if KEEP_EXPIRY_HEADER not in dict(stored.view["headers"]):
                        stored.expiry_ms = None
                return Call(app, handler, [stored.start(self._flows) for stored in taken])
            return self.take(handlers) if self._flows.settle() else None

    def report(self, job: RunningJob, outcome: Outcome) -> None:
        with self.lock:
            if (stored := self._jobs.get((job.queue, job.id))) is None:
                return  # The fake was cleared while the job ran.
            if stored.view["state"] != "running":
                return  # A step has ended the run of a cancelled job.
            body = loads_marked(outcome.encode())
            if stored.is_cancelling and outcome.action != "ack":
                self.end_cancelled_run(stored)
                return
            if outcome.action in ("snooze", "release"):
                stored.throttles += "throttle" in body
                stored.due_ms = self.advanced_ms + body.get("delay_ms", 0)
                stored.view.update(state="ready", attempt=job.attempt - 1)
                self._waiting.append(stored)
                return
            state, ended = ("succeeded", "succeeded") if outcome.action == "ack" else ("dead", "failed")
            state = "cancelled" if state == "succeeded" and stored.on_cancel == "woken" else state
            if outcome.action == "ack":
                stored.output.close(None)
            attempt = {"worker": "fake", "started_at": _now_ms(), "outcome": ended, "error": body.get("error", "")}
            stored.view.update(attempts=[*stored.view["attempts"], attempt], result=body.get("result"))
            self._end(stored, state, reason=body.get("error") or body.get("note", ""))

    def suspend(self, stored: StoredJob, names: list[str], due_ms: float) -> None:
        stored.steps.awaited, stored.steps.woken_by, stored.due_ms = names, "", due_ms
        errors = [failure["error"] for failure in map(stored.steps.failure_before, names) if failure]
        stored.view.update(state="ready", attempt=0, reason="; ".join([f"waits for {', '.join(names)}", *errors]))
        self._waiting.append(stored)

    def signal(self, id: str, queue: str, signal: OutgoingSignal) -> bool:
        with self.lock:
            stored, (name, data, key, turn) = self.stored(id, queue), signal
            if is_new := (name, key) not in stored.steps.receipts:
                if stored.steps.get(name)["state"] != "signalled":
                    stored.check_reads(name)
                is_new = stored.steps.signal(name, json.loads(data), self.advanced_ms, turn)
                stored.steps.receipts.add((name, key))
                if not is_new and not key.startswith(GENERATED_KEY_PREFIX):
                    stored.steps.refused.add((name, key))
                self.wake_if_signalled(stored)
            if (name, key) in stored.steps.refused:
                raise conflict(f"job {id} already has another signal {name!r}", "already_signalled")
            return is_new

    def append(self, id: str, queue: str, signal: OutgoingSignal) -> bool:
        with self.lock:
            stored, receipt = self.stored(id, queue), (f"{signal.name}#", signal.key)
            if receipt in stored.steps.receipts:
                return False
            stored.check_reads(receipt[0])
            stored.steps.append(signal.name, json.loads(signal.data), self.advanced_ms)
            stored.steps.receipts.add(receipt)
            self.wake_if_signalled(stored)
            return True

    def signal_holder(self, lookup: dict[str, Any], signal: OutgoingSignal, append: bool) -> bool:
        queue, key = lookup["queue"], unique_key(lookup["kind"], lookup["unique"], lookup["payload"])
        with self.lock:
            if (receipt := (queue, key, append, signal.name, signal.key)) in self._receipts:
                return False
            if (id := self.find(lookup)) is None:
                raise WindlassError(f"no job holds this unique key in the queue {queue}", "not_found", 404)
            is_new = (self.append if append else self.signal)(id, queue, signal)
            self._receipts.add(receipt)
            return is_new

    def steps(self, id: str, queue: str) -> list[dict[str, Any]]:
        with self.lock:
            return [entry | {"name": key.name} for key, entry in self.stored(id, queue).steps.entries.items()]

    def reset(self, id: str, queue: str, space: Literal["steps", "waits"], name: str) -> None:
        with self.lock:
            stored = self._find_in_state(id, queue, "ready", "dead")
            stored.steps.reset(Key(space, name))
            if space == "waits":
                self._flows.drop_children(stored, name)
            self.wake_if_signalled(stored)

    def wake_if_signalled(self, stored: StoredJob) -> None:
        for name in filter(stored.steps.wakes, stored.steps.awaited):
            stored.steps.woken_by, stored.due_ms = name, self.advanced_ms

    def flows(self, name: str = "") -> FakeFlows:
        return self._flows

    def stored(self, id: str, queue: str | None) -> StoredJob:
        if queue is not None and (queue, id) in self._jobs:
            return self._jobs[queue, id]
        for (its_queue, its_id), stored in self._jobs.items():
            if its_id == id and queue in (None, its_queue):
                return stored
        raise WindlassError(f"there is no job {id}", "not_found", 404)

    def get(self, id: str, queue: str | None, wait: float | None = None) -> dict[str, Any] | None:
        with self.lock:
            stored = self.stored(id, queue)
            if wait is not None and stored.view["ended_at"] is None:
                # No worker exists, so waiting could never succeed.
                raise TimeoutError(NOT_RUN.format(f"job {id}"))
            is_delayed = stored.view["state"] == "ready" and stored.due_ms > self.advanced_ms
            if stored.view["state"] != "running":
                stored.view["progress"] = None
            if not is_delayed:
                return dict(stored.view)
            return stored.view | {"state": "scheduled", "waiting_for": self._flows.waiting_for(stored)}

    async def await_end(self, id: str, queue: str | None, wait: float) -> dict[str, Any] | None:
        return self.get(id, queue, wait)

    def read_output(self, id: str, queue: str, offset: int) -> Feed:
        def refuse_wait(*_: object) -> NoReturn:
            raise TimeoutError(f"job {id} has not ended; call run_all() before following it, or use output()")

        with self.lock:
            output = (stored := self.stored(id, queue)).output
            events = [it for it in output.events if it["offset"] > offset or it["type"] == "progress"]
            events = [it | {"offset": max(it["offset"], offset)} for it in events]
            if stored.view["ended_at"] is not None:
                events.append({"type": "end", "offset": output.offset, "state": stored.view["state"]})
            return Feed({"events": json.loads(encode_json(events)), "offset": output.offset}, refuse_wait)

    def _find_in_state(self, id: str, queue: str, *states: str) -> StoredJob:
        stored = self.stored(id, queue)
        if stored.view["state"] not in states:
            raise conflict(f"job {id} is {stored.view['state']}")
        return stored

    def find(self, body: dict[str, Any]) -> str | None:
        """Several jobs can have the key, because the fake refuses none. The newest one is returned."""
        with self.lock:
            for (_, id), stored in reversed(self._jobs.items()):
                if stored.on_cancel != "woken" and holds_key(json.loads(stored.data), stored.view["state"], body):
                    return id
            return None

    def cancel(self, id: str, queue: str) -> None:
        with self.lock:
            states = (
                ("ready", "running", "dead") if self.stored(id, queue).on_cancel == "wake" else ("ready", "running")
            )
            self.request_cancellation(self._find_in_state(id, queue, *states))
            self._flows.settle()  # The jobs of its `run_all` must not run.

    def terminate(self, id: str, queue: str) -> None:
        with self.lock:
            self.request_cancellation(self._find_in_state(id, queue, "ready", "running"), compensates=False)
            self._flows.settle()

    def request_cancellation(self, stored: StoredJob, *, compensates: bool = True) -> None:
        """Cancels a job that is waiting, running or dead."""
        stored.skips_hook |= not compensates or stored.view["state"] == "dead"
        if not compensates:
            stored.on_cancel = None
            self._flows.terminate_children(stored)
        if stored.on_cancel == "woken":
            return
        if stored.view["state"] == "running":
            stored.is_cancelling = True
        else:
            self.end_cancelled_run(stored)

    def end_cancelled_run(self, stored: StoredJob) -> None:
        """Wakes a job for its compensation, or ends it."""
        stored.is_cancelling = False
        if stored in self._waiting:
            self._waiting.remove(stored)
        if stored.on_cancel != "wake":
            self._end(stored, "cancelled")
            return
        stored.on_cancel, stored.due_ms = "woken", self.advanced_ms
        stored.steps.cancel(self.advanced_ms)
        stored.view.update(state="ready", attempt=0, reason="", ended_at=None)
        self._waiting.append(stored)
        self._flows.end_children(stored)

    def update(self, id: str, queue: str, changes: dict[str, Any]) -> None:
        with self.lock:
            stored = self._find_in_state(id, queue, "ready", "dead")
            stored.data = encode_json(json.loads(stored.data) | changes)
            for name in changes.keys() & {"payload", "priority", "max_attempts"}:
                stored.view[name] = changes[name]
                setattr(stored.record, name, changes[name])
            if changes.keys() & {"delay_ms", "run_at"}:
                stored.due_ms = self._due_ms(changes)
                delay, run_at = changes.get("delay_ms"), changes.get("run_at")
                stored.record.delay = None if delay is None else timedelta(milliseconds=delay)
                stored.record.run_at = None if run_at is None else time_of(run_at)

    def retry(self, id: str, queue: str, reset_attempts: bool) -> None:
        with self.lock:
            stored = self._find_in_state(id, queue, "ready", "dead", "cancelled", "expired")
            is_durable = stored.steps.entries or "windlass-workflow" in json.loads(stored.data).get("headers", {})
            if is_durable and stored.view["state"] == "cancelled":
                raise conflict(f"job {id} had steps or a workflow, and was cancelled")
            if stored.is_closed and stored.on_cancel != "woken":
                raise conflict(f"the failure hook of job {id} may have undone its saved steps")
            if stored not in self._waiting:
                self._waiting.append(stored)
            stored.due_ms, stored.skips_hook = self.advanced_ms, False
            stored.view.update(state="ready", reason="", ended_at=None)
            if reset_attempts:
                stored.view["attempt"] = 0

    def purge(self, queue: str, all: bool) -> int:
        with self.lock:
            purged = [
                (its_queue, id)
                for (its_queue, id), stored in self._jobs.items()
                if its_queue == queue and (stored.view["state"] == "ready" or (all and stored.view["ended_at"]))
            ]
            for key in purged:
                self._remove(key)
            self._waiting = [stored for stored in self._waiting if stored.view["queue"] != queue]
            return len(purged)

    def delete(self, id: str, queue: str) -> None:
        with self.lock:
            stored = self._find_in_state(id, queue, "ready", "succeeded", "dead", "cancelled", "expired")
            self._remove((queue, id))
            if stored in self._waiting:
                self._waiting.remove(stored)
            self._flows.settle()

    def _remove(self, key: tuple[str, str]) -> None:
        # The job's workflow counts it as cancelled.
        if (view := self._jobs.pop(key).view)["state"] != "succeeded":
            view.update(state="cancelled", ended_at=_now_ms())

    def change_all(self, search: Search, act: BulkAct) -> int:
        if act == "retry" and search.state is None:
            search = dataclasses.replace(search, state="dead")
        change = partial(self.retry, reset_attempts=False) if act == "retry" else getattr(self, act)
        count = 0
        with self.lock:
            for view in itertools.chain(*self.pages(search)):
                if act == "cancel" and search.kind is None and "ended" in view:
                    continue
                # The operation skips the jobs in other states, even if a single request could change them.
                if (act, view["state"]) not in (("cancel", "dead"), ("retry", "ready")):
                    with ignoring("conflict"):
                        change(view["id"], view["queue"])
                        count += 1
        return count

    def pages(self, search: Search) -> Iterator[list[dict[str, Any]]]:
        if search.filter is not None:
            raise RuntimeError("the fake cannot apply a filter; use windlass_server")
        wanted = {"queue": search.queue, "state": search.state, "kind": search.kind}
        with self.lock:
            views = [view for queue, id in self._jobs if queue and (view := self.get(id, queue))]
        yield [view for view in views if all(text in (None, view[name]) for name, text in wanted.items())]

    def count(self, search: Search) -> int:
        return sum(map(len, self.pages(search)))

    def set_paused(self, queue: str, is_paused: bool) -> None:
        with self.lock:
            self._paused = self._paused | {queue} if is_paused else self._paused - {queue}


def _now_ms() -> int:
    return math.ceil(time.time() * 1000)
