"""Keeps the state of the steps and waits in one run of a handler. `Job` has the public methods."""

import asyncio
import contextlib
import dataclasses
import inspect
import math
import shlex
import threading
import time
from collections.abc import Callable, Collection, Coroutine, Iterator, Sequence
from contextlib import AbstractContextManager
from typing import Any, Literal, NoReturn, TypeVar

from .._client import Client
from .._core import (
    RunningJob,
    encode_json,
    has_event_loop,
    is_snooze,
    log,
    offload,
    pause,
    run_blocking,
    running,
    unsent_error,
    warn_once,
)
from .._errors import Dead, Suspended, WindlassError, ignoring
from .._patches.gather import raise_after_branches
from .._transport import persist
from .._values import Codec, check_name, codec_for, codec_of, decode, encode, result_codec
from .._workflows import Addition, ContentKeys, WorkflowHandle
from .checks import Checks
from .order import Calls, Waits
from .scopes import Scope
from .table import Failure, Key, StepTable

T = TypeVar("T")

#: The limits of one job. Every run loads all of its steps.
STEPS_MAX = 10_000
STEP_BYTES_MAX = 64 * 1024 * 1024
#: The pause between two checks of whether other steps or waits of the job have finished, in seconds.
TURN_POLL = 0.01
#: It is `wake` once the job has called `on_cancel`, and `woken` after the cancellation.
ON_CANCEL_HEADER = "windlass-on-cancel"
#: How long a suspended handler may clean up before it is stopped like any other that has no lease, in seconds.
_UNWIND_TIME = 5.0
#: How long a branch holds back `Suspended` for running steps, in seconds. One of them may need a lock that it holds.
_BRANCH_WAIT = 60.0


@dataclasses.dataclass
class Ending:
    """Why a run ends before its handler returns."""

    #: The server has ended the lease, the worker returns the job, or the function of `on_cancel` has returned.
    cause: Literal["suspended", "released", "compensated"]
    #: The step or wait at which it ends.
    name: str
    at: float = dataclasses.field(default_factory=time.monotonic)


def _retrieve_suspension(task: asyncio.Task[Any]) -> None:
    if not task.cancelled() and isinstance(error := task.exception(), Exception):
        log.error("a task of a handler failed after the end of its run", exc_info=error)


async def until(condition: Callable[[], bool]) -> None:
    while not condition():
        await pause(TURN_POLL)


class Steps:
    """The steps of one run. Several threads and tasks of the handler may use it."""

    def __init__(self, job: RunningJob, app: Client, checks: Checks) -> None:
        self.job, self.app, self.flows, self.checks = job, app, job.flows, checks
        job.uses_steps, job.expects_lost_lease = True, self.expects_lost_lease
        self._lock, self._loading = threading.Lock(), threading.Lock()
        #: It is `None` until the steps are loaded.
        self._table = None if "windlass-steps" in job.headers else StepTable()
        self._root = Scope()
        #: The names that this run has used, and whether `save` used them.
        self._used: dict[Key, bool] = {}
        self._running = 0
        #: The steps that have no final outcome yet, and the calls of `try_step` that have not returned.
        self.undecided, self.tried = Calls(), Calls()
        #: The turns in progress of the loops that were called in the handler's context.
        self.loop_turns = Calls()
        self.waits = Waits()
        self._is_waiting = self._has_ended = self._has_returned = False
        self._unstarted: dict[object, tuple[str, Coroutine[Any, Any, Any]]] = {}
        #: The plain steps whose last call has raised an error.
        self.raised: set[str] = set()
        #: The steps whose last call was cancelled, as by `asyncio.timeout` or a task group.
        self.cancelled: set[str] = set()
        #: The `wait_for_first` that has taken each signal in this run.
        self.taken_by: dict[Key, str] = {}
        #: The number of calls that have used or read a step or wait.
        self.uses = 0
        #: The error with which a `try_step` has snoozed the job.
        self._snooze: Exception | None = None
        #: For each series, the number of calls of `receive` and the number of the last signal that they have returned.
        self.series: dict[str, tuple[int, int]] = {}
        self.has_compensation = False
        self.ending: Ending | None = None

    def expects_lost_lease(self) -> bool:
        """A suspension ends the lease, and a heartbeat may learn that before the wait does."""
        if self.ending is None:
            return self._is_waiting
        return self._running > 0 or time.monotonic() < self.ending.at + _UNWIND_TIME

    def tracked(self, call: str, start: Callable[[], Coroutine[Any, Any, T]]) -> Coroutine[Any, Any, T]:
        """Returns a coroutine that `check_awaited` reports unless it has started."""

        async def run() -> T:
            self._unstarted.pop(key, None)
            try:
                return await start()
            except Suspended:
                self._end_branch()
                # The end of the run would cancel the steps that run beside this call, perhaps halfway through an effect.
                deadline = time.monotonic() + _BRANCH_WAIT
                while self._running > 0 and self.scope().step is None and time.monotonic() < deadline:
                    await pause(TURN_POLL)
                raise

        key, coroutine = object(), run()
        self._unstarted[key] = call, coroutine
        return coroutine

    def _end_branch(self) -> None:
        """Prepares a task for `Suspended`. It cancels nothing, because other branches may be cleaning up."""
        if (branch := asyncio.current_task()) is None or branch is self.job.task:
            return
        # asyncio would log the exception of a task that the handler no longer awaits.
        branch.add_done_callback(_retrieve_suspension)
        raise_after_branches(self.job.task, branch)

    def check_awaited(self) -> None:
        """Called when the handler has returned."""
        self._has_returned = True
        unstarted, self._unstarted = self._unstarted.values(), {}
        if calls := {it: call for call, it in unstarted if inspect.getcoroutinestate(it) == inspect.CORO_CREATED}:
            # Closing them prevents Python's own warning, which would appear later and not name the call.
            for coroutine in calls.keys() - {it.get_coro() for it in (asyncio.all_tasks() if has_event_loop() else ())}:
                coroutine.close()
            raise TypeError(
                f"the handler never awaited {next(iter(calls.values()))}, so that call did nothing; write await before it"
            )

    def is_stale(self, key: Key) -> bool:
        """Whether an entry is from before the caller's turn, as after a deployment or in a compensation."""
        return self.table.is_older(key, self.scope().began_at)

    def has_result(self, name: str) -> bool:
        return self.table.has_result(name) and not self.is_stale(Key("steps", name))

    def failure(self, name: str) -> Failure | None:
        return None if self.is_stale(Key("steps", name)) else self.table.failure(name)

    def result(self, name: str, function: Callable[..., Any]) -> Any:
        if self.table.is_loop(name) and self.table.is_older(Key("steps", name), math.inf):
            raise Dead(f"the job has saved {name!r} as a loop and not as a step; give the step another name")
        return self._decode(name, result_codec(function, self.app.strict_values))

    def has_running(self) -> bool:
        return self._running > 0

    def is_finishing(self) -> bool:
        """Starts no further step, and returns whether one is still running. The handler must have ended."""
        with self._lock:
            self._has_ended = True
            return self._running > 0 and not self.job.stop.is_set()

    def save(self, name: str, value: object) -> None:
        with self.claim(Key("steps", name), by_save=True), self.turn():
            self.checks.before_save(name)
            self.load()
            self.check_count(Key("steps", name))
            self.store(name, encode(codec_for(value, self.app.strict_values), value))

    def saved(self, name: str, of: Any) -> Any:
        check_name(name)
        self.uses += 1
        self.load()
        return self._decode(name, codec_of(of)) if self.table.has_result(name) else None

    def own_batch(self) -> Addition:
        """Returns an addition to the batch that this job is part of."""
        self.check_alive()
        if (membership := self.job.headers.get("windlass-workflow")) is None:
            raise RuntimeError(f"job {self.job.id} is not part of a batch; use jobs.enqueue_many or run_all")
        workflow, node, _ = membership.split("/")
        # A finished step or turn is skipped, so its additions must not shift the keys of the others.
        scope = self.scope()
        with self._lock:
            keys = scope.additions = scope.additions or ContentKeys(f"{self.job.id} {scope.step or ''}{scope.turns}")
        return Addition(self.app, self.flows, workflow, node, keys, WorkflowHandle(self.app, self.flows, workflow))

    def scope(self) -> Scope:
        return self._root.current()

    def _check_not_ended(self) -> None:
        """A job that is to be released still has its lease, so the running steps may go on with their inner ones."""
        if self.ending is not None and (self.ending.cause != "released" or self.scope().step is None):
            raise Suspended(self.ending.name)

    def keep_if_snooze(self, error: Exception) -> None:
        """Records an error of `try_step` that snoozes the job, in case the handler catches it."""
        if self._snooze is None and not self._has_ended and self.scope().step is None and is_snooze(self.job, error):
            self._snooze = error

    def check_not_snoozed(self) -> None:
        """The step has no outcome yet, so a handler that catches its error must neither go on nor undo its work."""
        if self._snooze is not None and self.ending is None and self.scope().step is None:
            raise self._snooze

    def _check_all_sent(self) -> None:
        """A later run would not know about an unsent job, so nothing is saved and the job is not suspended."""
        if self.job.unsent:
            raise unsent_error(self.job.unsent)

    def check_alive(self) -> None:
        self._check_not_ended()
        if self.job.stop.is_set() or self.job.has_returned or (self._has_ended and self.scope().step is None):
            raise asyncio.CancelledError

    @contextlib.contextmanager
    def claim(self, key: Key, *, by_save: bool = False, may_wait: bool = False) -> Iterator[None]:
        """Refuses a name that this run has used. After an error the name is free again, for a retry loop."""
        check_name(name := key.name)
        if self._has_returned and self.ending is None and self.scope().step is None:
            warn_once(self.job.kind, "%s has returned, so the step or wait %r does not run; await its task", name)
        self.check_alive()
        self.checks.before_step(name)
        scope = self.scope()
        if self.loop_turns and not by_save and not running.get():
            # It would outlast its turn, and every later turn would get its value.
            advice = "start the thread with contextvars.copy_context().run"
            raise Dead(f"the thread of {name!r} cannot tell whether it belongs to the running loop; {advice}")
        if (may_wait or key.space == "waits") and scope.step is not None:
            advice = "wait in the handler, between its steps"
            raise RuntimeError(f"the step {scope.step!r} cannot wait for {name!r}; {advice}")
        with self._lock:
            if key in self._used and not (by_save and self._used[key]):
                advice = f'give each step and wait a name of its own, such as f"{name}-{{n}}", or use loop'
                # A retry could succeed by skipping the work that this name stands for.
                raise Dead(f"the name {name!r} is used twice in this job; {advice}")
            if not by_save:
                scope.use(key)
            self._used[key] = by_save
            self.uses += 1
            for outer in scope.chain():
                outer.active += 1
        try:
            with self.waits.one(name) if key.space == "waits" else contextlib.nullcontext():
                yield
        except BaseException:
            self._used.pop(key, None)
            raise
        finally:
            with self._lock:
                for outer in scope.chain():
                    outer.active -= 1

    def is_claimed(self, key: Key) -> bool:
        return key in self._used

    def consume(self, signal: Key) -> None:
        """Lets the end of the turn delete a signal, unless a wait outside the turn needs it in later runs."""
        with self._lock:
            if signal not in self._used:
                self.scope().use(signal)

    def note_if_kept(self, signal: Key) -> None:
        """Marks the turns that cannot delete the signal. Call it after `consume`."""
        for scope in self.scope().chain():
            if signal not in scope.used:
                scope.kept_signal = signal.name

    def free(self, scope: Scope, *, are_deleted: bool = False) -> None:
        """Allows the names of a scope to be used again."""
        with self._lock:
            for key in scope.used:
                self._used.pop(key, None)
                self.taken_by.pop(key, None)
            if are_deleted and scope.parent is not None:
                for outer in scope.parent.chain():
                    outer.used -= scope.used

    def advance_series(self, name: str, calls: int, received: int) -> None:
        """Never moves back. A call that a deployment has added before a loop may be ahead of the loop's record."""
        known = self.series.get(name, (0, 0))
        self.series[name] = max(known[0], calls), max(known[1], received)
        for scope in self.scope().chain():
            scope.series.add(name)

    def _try_begin(self, *, wait: bool, step: str | None = None) -> bool:
        """Steps may run side by side. A wait runs alone, because a step cannot be saved after a suspension."""
        with self._lock:
            self.check_alive()
            self._check_all_sent()
            self.check_not_snoozed()
            # A stopping worker might have to interrupt the step, which would then run twice.
            release_at = step if self.job.is_worker_stopping and self.scope().step is None else None
            if self._is_waiting or ((wait or release_at is not None) and self._running):
                return False
            if release_at is not None:
                self.ending = Ending("released", release_at)
                raise Suspended(release_at)
            self._is_waiting = wait
            self._running += not wait
            return True

    async def begin_compensation(self) -> None:
        """Ends the run if the server suspends the woken job, because its earlier children have not ended."""
        await until(lambda: self._try_begin(wait=True))
        await offload(self._ask_for_children, shielded=True)
        self.check_alive()
        await self.aload()
        self._unstarted = {}

    def _ask_for_children(self) -> None:
        try:
            with ignoring("stale_lease"):
                return persist(self.job, lambda: self.flows.wake_on_cancel(self.job))
            self.ending = Ending("suspended", "on_cancel")
        finally:
            self._is_waiting = False

    def is_compensating(self) -> bool:
        return self.has_compensation and self.job.headers.get(ON_CANCEL_HEADER) == "woken"

    async def end_compensation(self) -> None:
        """Ends the run once no step or wait is in progress."""
        self.check_awaited()
        self.checks.check_awaited()
        await until(lambda: self._try_begin(wait=True))
        self.ending, self._is_waiting = Ending("compensated", "on_cancel"), False

    def turn(self) -> AbstractContextManager[None]:
        """Blocks waits while the caller is inside the returned context."""
        return run_blocking(self.aturn())

    async def aturn(self, step: str | None = None) -> AbstractContextManager[None]:
        """Like `turn`. Before a `step`, a stopping worker ends the run instead."""
        await until(lambda: self._try_begin(wait=False, step=step))
        return self._ending_step()

    @contextlib.contextmanager
    def _ending_step(self) -> Iterator[None]:
        try:
            yield
        finally:
            self.waits.note_activity()
            with self._lock:
                self._running -= 1
                is_last = self._running == 0
        # A step that still runs may need this one's value, or a lock of its caller.
        if is_last:
            self._check_not_ended()

    @property
    def table(self) -> StepTable:
        assert self._table is not None
        return self._table

    def load(self) -> None:
        with self._loading:
            if self._table is None:
                self._table = StepTable(persist(self.job, lambda: self.flows.steps(self.job)))

    async def aload(self) -> None:
        if self._table is None:
            await offload(self.load)

    def _decode(self, name: str, codec: Codec) -> Any:
        step = self.table.get(Key("steps", name))
        assert step is not None
        return decode(name, codec, step["value"])

    def check_count(self, key: Key) -> None:
        if self.table.get(key) is None and self.table.count >= STEPS_MAX:
            raise Dead(f"a job may have at most {STEPS_MAX} steps; use loop, or enqueue another job")

    def check_not_cancelled(self, name: str) -> None:
        """Refuses new work in a cancelled job, which could reach it after a deployment has removed `on_cancel`."""
        if not self.has_compensation and self.job.headers.get(ON_CANCEL_HEADER) == "woken":
            advice = "call on_cancel before it, or delete the job"
            raise Dead(f"the job was cancelled, but has reached the unfinished step or wait {name!r}; {advice}")

    def store(self, name: str, plain: Any, forget: Collection[Key] | None = None) -> None:
        """Saves a value, and deletes other steps, waits and signals in the same commit.

        With `forget`, even an empty one, the server counts the save as progress.
        """
        key, data, removed = Key("steps", name), encode_json(plain), forget or ()
        if self.job.has_lost_subprocesses:
            raise asyncio.CancelledError
        self._check_all_sent()
        if self.table.bytes_after(key, len(data), removed) > STEP_BYTES_MAX:
            raise Dead(f"the steps of a job may have at most {STEP_BYTES_MAX} bytes; store large data elsewhere")
        names = {space: sorted(it.name for it in removed if it.space == space) for space in ("steps", "waits")}
        try:
            if persist(self.job, lambda: self.flows.save(self.job, name, data, None if forget is None else names)):
                self.ending = self.ending or Ending("released", name)
        except WindlassError as error:
            if error.status == 413 and not self.job.stop.is_set():
                # Every further attempt would repeat the step's effect and then fail in the same way.
                raise Dead(f"the step {name!r} has run, but its {len(data)} bytes cannot be saved: {error}") from error
            self.stop_after(error, name)
        if self.table.get(key) is None or forget is not None:
            if not self.job.keeps_attempts:
                self.job.attempt = 1  # This is progress, so the server no longer counts the earlier failures.
            self.job.has_enqueued = False
        self.table.put(key, {"state": "saved", "value": plain}, len(data), removed)

    def stop_after(self, error: WindlassError, name: str) -> NoReturn:
        """Stops the handler if the job has lost its lease, so that it runs no further step."""
        if error.code != "stale_lease":
            raise error
        if self.has_compensation or ON_CANCEL_HEADER in self.job.headers:
            # This is how the server wakes a cancelled job, which must not be interrupted.
            self.ending = Ending("suspended", name)
            raise Suspended(name) from None
        self.job.stop.set()
        raise asyncio.CancelledError from None

    def _answer(self, name: str) -> dict[str, Any] | None:
        self.check_count(key := Key("waits", name))
        wait = self.table.get(key)
        # A signal may arrive before its turn. Any other entry has the deadline or the timeout of another wait.
        if wait is not None and wait["state"] != "signalled" and self.is_stale(key):
            reset = f"windlass job reset {self.job.id} --wait {shlex.quote(name)}"
            advice = f"reach the wait in every run of a turn, give it another name, or run `{reset}` and retry"
            raise Dead(f"the wait {name!r} began before this turn of its loop; {advice}")
        if wait is not None and wait["state"] in ("signalled", "timed_out"):
            return wait
        self.check_not_cancelled(name)
        return None

    def _try_begin_wait(self, name: str, is_backoff: bool) -> bool:
        """The retries of `try_step` go first, because the handler's wait may last for days."""
        self.check_alive()
        if name in self.waits.aside and any(scope.has_returned for scope in self.scope().chain()):
            raise asyncio.CancelledError
        is_next = not self._has_earlier_backoff(name) if is_backoff else not self.tried
        return is_next and self.waits.may_begin(name) and self._try_begin(wait=True)

    def _has_earlier_backoff(self, wait: str) -> bool:
        """A suspension for this backoff would also delay the steps whose next try is due sooner."""
        with self._lock:
            names = [key.name for key in self._used if key.space == "steps"]
        dues = {it.wait: it.due for it in map(self.table.failure, names) if it is not None and it.due is not None}
        return wait in dues and dues[wait] > max(min(dues.values()), time.time() * 1000)

    async def wait(
        self, name: str, timeout_ms: int | None, signals: Sequence[str] = (), *, is_backoff: bool = False
    ) -> dict[str, Any]:
        self.waits.note_timeout(name, timeout_ms)
        await self.aload()
        while (answer := self._answer(name)) is None:
            await pause(0)  # The steps that were gathered with this wait begin first.
            await until(lambda: self._try_begin_wait(name, is_backoff))
            # The request ends the turn, so it must be sent even if this task is cancelled.
            await offload(self._send_wait, name, timeout_ms, signals, shielded=True)
            self.check_alive()
        return answer

    def _send_wait(self, name: str, timeout_ms: int | None, signals: Sequence[str]) -> None:
        try:
            wait = {"state": "suspended"}
            # An earlier try of this request may have suspended the job, which ends its lease.
            with ignoring("stale_lease"):
                wait = persist(self.job, lambda: self.flows.wait(self.job, name, timeout_ms, signals))
            if wait["state"] == "saved":
                raise Dead(f"a step and a wait are both named {name!r}, which needs a server of version 0.1.2 or later")
            if wait["state"] in ("signalled", "timed_out"):
                self.table.put(Key("waits", name), {"state": wait["state"], "value": wait["value"]})
            else:
                delayed = self.waits.delayed_by(name)  # They unwind as soon as the run has an ending.
                self.ending = Ending("suspended", name)
                if not self._has_ended:
                    self._warn_at_suspension(name, delayed)
        finally:
            self._is_waiting = False

    def _warn_at_suspension(self, name: str, delayed: set[str]) -> None:
        if self.raised:
            advice = "the step runs again after the wait; to save the error instead, use try_step"
            warn_once(self.job.kind, "%s has caught an error of the step %r, so %s", min(self.raised), advice)
        if self.cancelled:
            advice = "put a timeout inside the function of try_step, and use gather instead of a task group"
            warn_once(
                self.job.kind, "%s has cancelled the step %r, which later runs repeat; %s", min(self.cancelled), advice
            )
        if delayed:
            advice = "a job has one wait at a time, so use wait_for_first with a timeout"
            warn_once(self.job.kind, "%s: the time of the wait %r begins only after %r; %s", min(delayed), name, advice)
