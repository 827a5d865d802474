"""Runs the steps and waits of one run of a handler. `Job` has the public methods, and `_step_*` the compound calls."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import logging
import math
import shlex
import threading
import time
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, NoReturn, TypeVar

from . import _transaction, _unsent, _writes
from ._codec import Codec
from ._errors import Dead, Suspended, WindlassError
from ._flows import Flows
from ._handler_errors import is_snooze
from ._http import in_thread
from ._members import Addition, ContentKeys
from ._running import running
from ._step_calls import StepCall
from ._step_order import Calls, Waits
from ._step_scopes import Scope
from ._step_table import Failure, Key, StepTable
from ._step_values import (
    check_function,
    check_name,
    check_not_async,
    codec_for,
    codec_of,
    decode,
    encode,
    result_codec,
)
from ._step_warnings import is_under_asyncio_timeout, warn_once
from ._unawaited import check_none_dropped, close_unstarted
from ._workflow_handle import WorkflowHandle

if TYPE_CHECKING:
    from ._app import Windlass
    from ._job import Job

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

log = logging.getLogger("windlass")


class Ending(NamedTuple):
    """Why a run ends before its handler returns."""

    #: The server has ended the lease, the worker returns the job, or the function of `on_cancel` has returned.
    cause: Literal["suspended", "released", "compensated"]
    #: The step or wait at which it ends.
    name: str
    #: The monotonic time.
    at: float


def _retrieve_suspension(task: asyncio.Task[Any]) -> None:
    if not task.cancelled() and isinstance(error := task.exception(), Exception):
        log.error("a task of a handler failed after the end of its run", exc_info=error)


class Steps:
    """The steps of one run. Several threads and tasks of the handler may use it."""

    def __init__(self, job: Job, app: Windlass, flows: Flows) -> None:
        self.job, self.app, self.flows = job, app, flows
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
                    await asyncio.sleep(TURN_POLL)
                raise

        key, coroutine = object(), run()
        self._unstarted[key] = call, coroutine
        return coroutine

    def _end_branch(self) -> None:
        """Precedes `Suspended` in a task. It cancels nothing, because other branches may be cleaning up."""
        if (branch := asyncio.current_task()) is None or branch is self.job._task:
            return
        # asyncio would log the exception of a task that the handler no longer awaits.
        branch.add_done_callback(_retrieve_suspension)
        # `gather(..., return_exceptions=True)` would return it as a value. This makes it raise after all branches.
        gathering: Any = getattr(self.job._task, "_fut_waiter", None)
        if branch in getattr(gathering, "_children", ()):
            gathering._cancel_requested = True

    def check_awaited(self) -> None:
        """Called when the handler has returned."""
        self._has_returned = True
        unstarted, self._unstarted = self._unstarted.values(), {}
        calls = [call for call, coroutine in unstarted if inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED]
        if calls:
            close_unstarted(coroutine for _, coroutine in unstarted)
            raise TypeError(f"the handler never awaited {calls[0]}, so that call did nothing; write await before it")

    @contextlib.contextmanager
    def awaiting_all(self) -> Iterator[None]:
        """Like `check_awaited`, for the calls of a block after which the handler does not go on."""
        self._unstarted = {}
        yield
        self.check_awaited()
        check_none_dropped(self.job)

    def step(self, name: str, function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        check_function(function, f"step({name!r}, charge, order)")
        check_not_async(function, f"the step {name!r}", "astep")
        with self.claim(Key("steps", name)), self.undecided.one(), self.turn(name):
            self.load()
            if not self.has_result(name):
                StepCall(self, name, function).run(partial(function, *args, **kwargs))
            return self.result(name, function)

    async def astep(self, name: str, function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        check_function(function, f"step({name!r}, charge, order)")
        with self.claim(Key("steps", name)), self.undecided.one():
            async with self.aturn(name):
                await self.aload()
                if not self.has_result(name):
                    await StepCall(self, name, function).arun(partial(function, *args, **kwargs))
                return self.result(name, function)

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
            return self._running > 0 and not self.job._stop.is_set()

    def save(self, name: str, value: object) -> None:
        with self.claim(Key("steps", name), by_save=True), self.turn():
            if (writes := _writes.current.get()) and writes.are_uncommitted(self.job.kind, f"save({name!r})"):
                cause = "a rollback would undo them, but not the saved value"
                raise RuntimeError(f"save({name!r}) follows writes that are not committed, and {cause}; commit first")
            self.load()
            self.check_count(Key("steps", name))
            self.store(name, *encode(codec_for(value, self.app.strict_values), value))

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
        """Follows an error that `try_step` has not saved."""
        if self._snooze is None and not self._has_ended and self.scope().step is None and is_snooze(self.job, error):
            self._snooze = error

    def check_not_snoozed(self) -> None:
        """The step has no outcome yet, so a handler that catches its error must neither go on nor undo its work."""
        if self._snooze is not None and self.ending is None and self.scope().step is None:
            raise self._snooze

    def _check_all_sent(self) -> None:
        """A later run would not know about an unsent job, so nothing is saved and the job is not suspended."""
        if self.job._unsent:
            raise _unsent.error_for(self.job._unsent)

    def check_alive(self) -> None:
        self._check_not_ended()
        if self.job._stop.is_set() or self.job._has_returned or (self._has_ended and self.scope().step is None):
            raise asyncio.CancelledError

    @contextlib.contextmanager
    def claim(self, key: Key, *, by_save: bool = False, may_wait: bool = False) -> Iterator[None]:
        """Refuses a name that this run has used. After an error the name is free again, for a retry loop."""
        check_name(name := key.name)
        if self._has_returned and self.ending is None and self.scope().step is None:
            warn_once(self.job.kind, "%s has returned, so the step or wait %r does not run; await its task", name)
        self.check_alive()
        if any(it not in self.job._outer_transactions for it in _transaction.list_open()):
            cause = "a rollback would undo the work, but not the record that it is done"
            advice = "open the transaction inside the function of each step, or make it read-only (psycopg, asyncpg)"
            raise RuntimeError(f"the step or wait {name!r} is inside a database transaction, and {cause}; {advice}")
        scope = self.scope()
        if self.loop_turns and not by_save and running.get(None) is None:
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
        """Follows `consume`, and tells the turns that cannot delete the signal."""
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
            release_at = step if self.job._is_worker_stopping and self.scope().step is None else None
            if self._is_waiting or ((wait or release_at is not None) and self._running):
                return False
            if release_at is not None:
                self.ending = Ending("released", release_at, time.monotonic())
                raise Suspended(release_at)
            self._is_waiting = wait
            self._running += not wait
            return True

    def try_begin_compensation(self) -> bool:
        """Takes the turn for `wait_for_children`, unless a step or wait is in progress."""
        return self._try_begin(wait=True)

    def wait_for_children(self) -> None:
        """Ends the run if the server suspends the woken job, because its earlier children have not ended."""
        try:
            self.flows.wake_on_cancel(self.job)
        except WindlassError as error:
            if error.code != "stale_lease":
                raise
            self.ending = Ending("suspended", "on_cancel", time.monotonic())
        finally:
            self._is_waiting = False

    def is_compensating(self) -> bool:
        return self.has_compensation and self.job.headers.get(ON_CANCEL_HEADER) == "woken"

    def try_end_compensation(self) -> bool:
        """Ends the run unless a step or wait is in progress."""
        if not self._try_begin(wait=True):
            return False
        self.ending, self._is_waiting = Ending("compensated", "on_cancel", time.monotonic()), False
        return True

    def _end_step(self) -> bool:
        """Returns whether no step is left. One that still runs may need this one's value, or a lock of its caller."""
        self.waits.note_activity()
        with self._lock:
            self._running -= 1
            return self._running == 0

    @contextlib.contextmanager
    def turn(self, step: str | None = None) -> Iterator[None]:
        """Keeps waits away. Before a `step`, a stopping worker ends the run instead."""
        while not self._try_begin(wait=False, step=step):
            time.sleep(TURN_POLL)
        try:
            yield
        finally:
            is_last = self._end_step()
        if is_last:
            self._check_not_ended()

    @contextlib.asynccontextmanager
    async def aturn(self, step: str | None = None) -> AsyncIterator[None]:
        while not self._try_begin(wait=False, step=step):
            await asyncio.sleep(TURN_POLL)
        try:
            yield
        finally:
            is_last = self._end_step()
        if is_last:
            self._check_not_ended()

    @property
    def table(self) -> StepTable:
        assert self._table is not None
        return self._table

    def load(self) -> None:
        with self._loading:
            if self._table is None:
                self._table = StepTable(self.flows.steps(self.job))

    async def aload(self) -> None:
        if self._table is None:
            await in_thread(self.load)

    def _decode(self, name: str, codec: Codec) -> Any:
        step = self.table.get(Key("steps", name))
        assert step is not None
        return decode(name, codec, step["value"])

    def check_count(self, key: Key) -> None:
        if self.table.get(key) is None and self.table.count >= STEPS_MAX:
            raise Dead(f"a job may have at most {STEPS_MAX} steps; use loop, or enqueue another job")

    def check_not_cancelled(self, name: str) -> None:
        """Precedes new work. A deployment that removes `on_cancel` must not make cancelled jobs go on."""
        if not self.has_compensation and self.job.headers.get(ON_CANCEL_HEADER) == "woken":
            advice = "call on_cancel before it, or delete the job"
            raise Dead(f"the job was cancelled, but has reached the unfinished step or wait {name!r}; {advice}")

    def store(self, name: str, plain: Any, data: bytes, forget: Collection[Key] | None = None) -> None:
        """Saves a value, and deletes other steps, waits and signals in the same commit.

        With `forget`, even an empty one, the server counts the save as progress.
        """
        key, removed = Key("steps", name), forget or ()
        if self.job._has_lost_subprocesses:
            raise asyncio.CancelledError
        self._check_all_sent()
        if self.table.bytes_after(key, len(data), removed) > STEP_BYTES_MAX:
            raise Dead(f"the steps of a job may have at most {STEP_BYTES_MAX} bytes; store large data elsewhere")
        names = {space: sorted(it.name for it in removed if it.space == space) for space in ("steps", "waits")}
        try:
            if self.flows.save(self.job, name, data, None if forget is None else names):
                self.ending = self.ending or Ending("released", name, time.monotonic())
        except WindlassError as error:
            if error.status == 413 and not self.job._stop.is_set():
                # Every further attempt would repeat the step's effect and then fail in the same way.
                raise Dead(f"the step {name!r} has run, but its {len(data)} bytes cannot be saved: {error}") from error
            self.stop_after(error, name)
        if self.table.get(key) is None or forget is not None:
            self.job.attempt = 1  # This is progress, so the server no longer counts the earlier failures.
            self.job._has_enqueued = False
        self.table.put(key, {"state": "saved", "value": plain}, len(data), removed)

    def stop_after(self, error: WindlassError, name: str) -> NoReturn:
        """Stops the handler if the job has lost its lease, so that it runs no further step."""
        if error.code != "stale_lease":
            raise error
        if self.has_compensation or ON_CANCEL_HEADER in self.job.headers:
            # This is how the server wakes a cancelled job, which must not be interrupted.
            self.ending = Ending("suspended", name, time.monotonic())
            raise Suspended(name) from None
        self.job._stop.set()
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

    def wait(
        self, name: str, timeout_ms: int | None, signals: Sequence[str] = (), *, is_backoff: bool = False
    ) -> dict[str, Any]:
        """Returns the outcome of a wait, or ends the run. The caller has the name."""
        self.waits.note_timeout(name, timeout_ms)
        self.load()
        while (answer := self._answer(name)) is None:
            while not self._try_begin_wait(name, is_backoff):
                time.sleep(TURN_POLL)
            self._send_wait(name, timeout_ms, signals)
            self.check_alive()
        return answer

    async def await_(
        self, name: str, timeout_ms: int | None, signals: Sequence[str] = (), *, is_backoff: bool = False
    ) -> dict[str, Any]:
        self.waits.note_timeout(name, timeout_ms)
        await self.aload()
        while (answer := self._answer(name)) is None:
            await asyncio.sleep(0)  # The steps that were gathered with this wait begin first.
            while not self._try_begin_wait(name, is_backoff):
                await asyncio.sleep(TURN_POLL)
            if not is_backoff and timeout_ms != 0 and is_under_asyncio_timeout(self.job._task):
                advice = "a suspension ends the run and its timers, so pass timeout= to the wait"
                self._warn_once("%s: the timeout of asyncio around the wait %r has no effect; %s", name, advice)
            # The request ends the turn, so it must be sent even if this task is cancelled.
            await asyncio.shield(in_thread(self._send_wait, name, timeout_ms, signals))
            self.check_alive()
        return answer

    def _send_wait(self, name: str, timeout_ms: int | None, signals: Sequence[str]) -> None:
        try:
            try:
                wait = self.flows.wait(self.job, name, timeout_ms, signals)
            except WindlassError as error:
                # An earlier try of this request may have suspended the job. In any case there is nothing to report.
                if error.code != "stale_lease":
                    raise
                wait = {"state": "suspended"}
            if wait["state"] == "saved":
                raise Dead(f"a step and a wait are both named {name!r}, which needs a server of version 0.1.2 or later")
            if wait["state"] in ("signalled", "timed_out"):
                self.table.put(Key("waits", name), {"state": wait["state"], "value": wait["value"]})
            else:
                delayed = self.waits.delayed_by(name)  # They unwind as soon as the run has an ending.
                self.ending = Ending("suspended", name, time.monotonic())
                self._warn_at_suspension(name, delayed)
        finally:
            self._is_waiting = False

    def _warn_at_suspension(self, name: str, delayed: set[str]) -> None:
        if self.raised:
            advice = "the step runs again after the wait; to save the error instead, use try_step"
            self._warn_once("%s has caught an error of the step %r, so %s", min(self.raised), advice)
        if self.cancelled:
            advice = "put a timeout inside the function of try_step, and use gather instead of a task group"
            self._warn_once("%s has cancelled the step %r, which later runs repeat; %s", min(self.cancelled), advice)
        if delayed:
            advice = "a job has one wait at a time, so use wait_for_first with a timeout"
            self._warn_once("%s: the time of the wait %r begins only after %r; %s", min(delayed), name, advice)

    def _warn_once(self, message: str, *details: str) -> None:
        if not self._has_ended:
            warn_once(self.job.kind, message, *details)
