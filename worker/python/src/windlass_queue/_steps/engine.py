"""Reserves the names of one run's steps and waits, and loads and saves their records.

The public methods are those of `Job`.
"""

import asyncio
import contextlib
import itertools
import math
import shlex
import threading
from collections.abc import Callable, Collection, Coroutine, Iterator
from typing import Any, TypeVar

from .._client import Client
from .._core import (
    CANCELLED_AT_HEADER,
    ON_CANCEL_HEADER,
    RunningJob,
    UnstartedCalls,
    WatchedCall,
    encode_json,
    offload,
    running,
    warn_once,
    without_none,
)
from .._errors import Dead, StepFailed, Suspended, ValueNotSaved, WindlassError, ignoring
from .._transport import persist
from .._values import check_name, check_series_name, codec_of, fitting_name
from .._workflows import Addition, ContentKeys, WorkflowHandle
from .abandoned import AbandonedChildren
from .branches import (
    Branch,
    current_branch,
    is_working,
    joins_queue,
    pass_on_suspension,
    retrieve_suspension,
)
from .caught import CaughtFailures
from .checks import Checks
from .order import Order
from .races import LOCK_ADVICE, Races
from .run import Calls, Run
from .scopes import Scope
from .step_types import StepType, decode_saved, encode_saved
from .table import FAILED, PATCH, Failure, Key, StepTable
from .tasks import tasks_of
from .waits import Waits

T = TypeVar("T")

#: The limits of one job. Every run loads all of its steps.
STEPS_MAX = 10_000
STEP_BYTES_MAX = 64 * 1024 * 1024
#: How long a branch delays `Suspended` so that running steps can finish, in seconds. The delay is limited
#: because a step may need a lock that this branch holds.
_BRANCH_WAIT = 60.0


class WaitInStep(Dead, RuntimeError):
    """A step has tried to wait.

    That is refused, because a suspension inside a step would repeat its effect.
    """


class TooLarge(Dead):
    """A value exceeds the job's limit for steps, or the request size that the server or a proxy accepts."""


class Steps:
    """The steps of one run. Several threads and tasks of the handler may use it."""

    def __init__(self, job: RunningJob, app: Client, checks: Checks, handler: Branch) -> None:
        self.job, self.app, self.flows, self.checks = job, app, job.flows, checks
        self.run, self.table = Run(job, handler), StepTable(job)
        self.order, self.scope = Order(self.run, self.table), self.run.root.current
        self.waits = Waits(self.run, self.table, self.order, self.request, self.store, self._before_suspension)
        self.caught, self.races = CaughtFailures(self.run, self.table, self.waits.branches), Races(self.run, self.table)
        self.abandoned = AbandonedChildren(self.run, self.table, self.caught)
        #: Held while deferred values are saved, so that no other save passes them.
        self._flushing = threading.Lock()
        job.uses_steps, job.expects_lost_lease, job.on_stop = True, self.run.expects_lost_lease, self.run.notify
        #: The names that this run has used, and whether `save` used them.
        self.claimed: dict[Key, bool] = {}
        #: The calls of `step` and `try_step` that have neither succeeded nor finally failed.
        self.undecided: Calls = {}
        #: The calls of `try_step` that have not returned.
        self.tried: Calls = {}
        #: The running turns of loops. A loop in a thread that lacks the handler's context is not included.
        self.turns: Calls = {}
        #: The names of the loops that are running, oldest first.
        self.loops: dict[str, None] = {}
        #: The calls that have not started, and those that the handler has probably forgotten to await.
        self.unstarted, self._forgotten = UnstartedCalls(), UnstartedCalls()
        #: The names of the steps whose function was cancelled, and has no record.
        self.unsaved: set[str] = set()
        #: For each series, the number of calls of `receive` and the number of the last signal that they have returned.
        self.series: dict[str, tuple[int, int]] = {}
        #: Tells the draws of this run apart, so that the server recognises a repeated request.
        self.draw_numbers = itertools.count(1)
        self.has_compensation = self.has_own_names = False
        #: Whether the handler was in `Queue.join` when one of its tasks got `Suspended`. The join does not
        #: pass on that exception, so the handler continues without seeing it.
        self.misses_suspension = False
        #: Called when the handler has ended.
        self.on_finish: Callable[[], object] = bool

    def tracked(self, call: str, start: Callable[[], Coroutine[Any, Any, T]]) -> Coroutine[Any, Any, T]:
        """Wraps a call in a coroutine, which `check_awaited` reports if the handler never starts it."""

        async def run() -> T:
            try:
                return await start()
            except Suspended:
                # Let the running steps finish first. The end of the run would cancel them, perhaps halfway
                # through an effect.
                await self.run.until(lambda: not self.run.running or self.run.is_in_step(), _BRANCH_WAIT)
                self._spread_suspension()
                raise

        return WatchedCall(call, self.unstarted.track(call, run), self._forgotten)

    def _spread_suspension(self) -> None:
        """Prepares the handler's other tasks for the `Suspended` that the current task is about to raise."""
        task, scope = asyncio.current_task(), self.scope()
        if task is None or task is scope.owner:
            return
        others = set() if scope.is_unwinding else tasks_of(self.job)
        owners = [it.owner for it in (self.run.root, *scope.chain())]
        # A task that awaits this one gets the exception too, such as the task that `wait_for` creates before
        # Python 3.12. asyncio must not log it for any of them.
        for receiver in {task} | {it for it in others if it not in owners and not is_working(it)}:
            receiver.remove_done_callback(retrieve_suspension)
            receiver.add_done_callback(retrieve_suspension)
        for owner in owners:
            self.misses_suspension |= joins_queue(owner)
            pass_on_suspension(owner, {task} | others)
        scope.is_unwinding = True

    def check_awaited(self) -> None:
        """Raises `TypeError` if the handler has returned without awaiting one of its calls."""
        self.run.root.has_returned = True
        self._check_branch()
        unstarted, self.unstarted = self.unstarted, UnstartedCalls()
        unstarted.check(accepts_tasks=False)

    async def finish(self, error: BaseException | None = None) -> None:
        """Refuses new steps after the handler has ended, and waits for the running ones.

        A step that outlived its handler would be repeated by the next attempt, or act after the job's
        success. `error` is the exception that has left the handler.
        """
        run = self.run
        run.close()
        self.on_finish()
        try:
            await self.withdraw(None if run.ending else error, run.root)
        finally:
            await run.until(lambda: not (run.running or run.is_asking) or self.job.stop.is_set())
        if self.unsaved and run.ending and run.ending.cause == "suspended":
            message = "%s has cancelled the step %r for a reason that is not stored, so later runs repeat it"
            warn_once(self.job.kind, message, min(self.unsaved))

    async def withdraw(self, error: BaseException | None, scope: Scope) -> None:
        """Lets the steps run again whose failure has left the handler, or the function of this scope."""
        if error and (unhandled := self.caught.find_unhandled(error, scope)):
            raise self.run.fail(self._not_handled(unhandled.key)) from error
        if keys := [*self.caught.withdraw(error, scope)]:
            await offload(self._withdraw, keys)

    def _withdraw(self, keys: list[Key]) -> None:
        # The server refuses saves after a suspension. The handler's own error matters more.
        with self._flushing, contextlib.suppress(Suspended):
            for key in keys:
                if (failure := self.table.failure(key)) and failure.caught is not None and failure.failures:
                    withdrawn = {"failures": 0, "error": failure.error, "wait": None, "caught": {}}
                    self._put(key, {FAILED: withdrawn}, None, {})

    def _not_handled(self, key: Key) -> Dead:
        problem = "an earlier run has caught that error and gone on, but this run has not handled it in the same way"
        return self._failed(key, f"; {problem}")

    def _failed(self, key: Key, note: str = "") -> StepFailed:
        error, retry = self.table.get(key)["value"][FAILED]["error"], f"windlass job retry {self.job.id}"
        name = key.name.removeprefix(self.scope().prefix)
        advice = f"to try it again, run `{retry} --reset-failure`, or run {self.reset_command(key)} and retry"
        return StepFailed(f"the step '{key.name}' has failed with {error}{note}; {advice}", name, error)

    def _check_branch(self) -> None:
        """Stops a replay that has left the branch of the earlier runs, before it has an effect."""
        if raised := self.caught.find_other_branch():
            raise self.run.fail(self._not_handled(raised.key))
        if self.races.has_skipped_winner():
            problem = "a lock has kept this run from the step that has won a race in an earlier run"
            raise self.run.fail(RuntimeError(f"{problem}; {LOCK_ADVICE}"))

    async def begin(self, key: Key) -> None:
        """Call it before new work: the function of a step, a wait that has not ended, or children."""
        self.check_not_cancelled(key.name)
        self._check_branch()
        try:
            self._forgotten.check()
        except TypeError as error:
            raise self.run.fail(error) from None
        if self.table.deferred.keys() - {key}:
            await self.save_deferred(key)
        await self.abandoned.go_on()

    def _before_suspension(self) -> None:
        self._flush()
        self.abandoned.send_all()

    async def save_deferred(self, skipped: Key | None = None) -> None:
        with await self.run.working():
            await offload(self._flush, skipped)

    def _flush(self, skipped: Key | None = None) -> None:
        """Saves the deferred values. They are no progress, because a failing handler may produce them."""
        with self._flushing:
            for key, value in self.table.deferred.copy().items():
                if key != skipped and key in self.table.deferred:
                    # The records that follow must have later times, to show that the handler has gone on.
                    self.order.is_strict = True
                    self._put(key, value, None, {"keep_attempts": True})
                    with self.run:
                        self.order.saving.pop(key, None)
                        if self.table.deferred.get(key) is value:
                            del self.table.deferred[key]

    def own_name(self, name: str) -> str:
        """Returns the name under which a call is stored."""
        check_name(name)
        return self.name_in_loop(name if self.scope().prefix or not self.has_own_names else f"undo:{name}")

    def name_in_loop(self, name: str) -> str:
        return fitting_name(prefix + name) if (prefix := self.scope().prefix) else name

    def reset_command(self, key: Key) -> str:
        return f"`windlass job reset {self.job.id} --{key.space[:-1]} {shlex.quote(key.name)}`"

    @contextlib.contextmanager
    def claim(self, key: Key, *, by_save: bool = False, may_wait: bool = False) -> Iterator[None]:
        """Reserves a name, and refuses one that this run has already used.

        If the enclosed code raises, the name is freed, so that the handler can try the step again.
        """
        check_name(name := key.name)
        run, scope, branch = self.run, self.scope(), current_branch()
        if run.root.has_returned and not run.ending and not scope.step:
            warn_once(self.job.kind, "%s has returned, so the step or wait %r does not run; await its task", name)
        run.check_alive()
        self.checks.before_step(name)
        if self.turns and not by_save and not running.get():
            # If the call belongs to the loop, its turn would not delete the record, and every later turn
            # would get the same value.
            advice = "start the thread with contextvars.copy_context().run"
            raise Dead(f"the thread of {name!r} cannot tell whether it belongs to the running loop; {advice}")
        if scope.step and (may_wait or key.space == "waits"):
            raise run.fail(WaitInStep(f"the step {scope.step!r} cannot wait for {name!r}; wait between steps"))
        with run.lock:
            if key in self.claimed and not (by_save and self.claimed[key]):
                advice = f'give steps and waits different names, such as f"{name}-{{n}}"'
                # The job becomes dead, because a retry would find the first call's record and could succeed
                # without doing the second call's work.
                raise Dead(f"the name {name!r} is used twice in this job; {advice}")
            if not by_save:
                scope.use(key)
            self.claimed[key] = by_save
            if not scope.step:
                self.waits.branches.add(branch)
            scope.add_active(1)
            self.caught.note_call(key, branch)
        try:
            with contextlib.nullcontext() if scope.step or by_save else self.races.entering(key, scope):
                yield
        except BaseException:
            self.claimed.pop(key, None)
            raise
        finally:
            with run:
                # Later runs skip the calls inside a step, so these calls must not affect the order of
                # outcomes.
                if not (scope.step and self.table.is_ordered):
                    self.waits.last_outcome = run.version, branch
                scope.add_active(-1)

    def free(self, keys: set[Key]) -> None:
        """Allows names to be used again."""
        self.caught.forget(keys)
        with self.run.lock:
            for key in keys:
                self.claimed.pop(key, None)

    async def load(self) -> None:
        if not self.table.is_loaded:
            with self.run.counting(self.waits.loading):
                await offload(self.table.load)

    async def reach(self, key: Key) -> None:
        """Loads the job's steps, and records that the handler has come to this one."""
        await self.load()
        self.table.visit(key)
        if not self.table.get(key) and self.table.count >= STEPS_MAX:
            raise Dead(f"a job may have at most {STEPS_MAX} steps; use loop, or enqueue another job")

    def is_stale(self, key: Key) -> bool:
        """Whether an entry was stored before the caller's turn began.

        Such entries are left after a deployment has changed a loop, and in a compensation.
        """
        return self.table.is_older(key, self.scope().began_at)

    def has(self, key: Key) -> bool:
        if not self.table.get(key) or self.is_stale(key):
            return False
        if (failure := self.table.failure(key)) is None or failure.caught is None:
            return True
        # A compensation tries a step itself that has failed in the handler.
        cancelled_at = float(self.job.headers.get(CANCELLED_AT_HEADER, 0)) if self.is_compensating() else 0
        return bool(failure.failures) and not self.table.is_older(key, math.nextafter(cancelled_at, math.inf))

    def failure(self, key: Key) -> Failure | None:
        return self.table.failure(key) if self.has(key) else None

    def result(self, key: Key, of: StepType) -> Any:
        name = key.name
        if failure := self.failure(key):
            if failure.unsaved:
                detail = f"{failure.error}; to try it again, run {self.reset_command(key)} and retry"
                detail = f"the step '{name}' has run, but its value was not saved: {detail}"
                raise ValueNotSaved(detail, name.removeprefix(self.scope().prefix))
            raise self._failed(key)
        if self.table.is_loop(key) and self.table.is_older(key, math.inf):
            raise Dead(f"the job has saved {name!r} as a loop and not as a step; give the step another name")
        return of.decode(name, self.table.get(key)["value"])

    async def save(self, name: str, value: object, close: str | None = None) -> None:
        with self.claim(key := Key("steps", name), by_save=True):
            self.checks.before_save(name)
            with await self.run.working():
                await self.reach(key)
                if not (close and self.table.get(key)):
                    self._check_branch()
                    plain = encode_saved(codec_of(Any, self.app.strict_values), value, self.app.strict_values)
                    await offload(lambda: self.store(key, plain, close=close))

    async def saved(self, name: str, of: Any) -> Any:
        check_name(name)
        await self.load()
        self.table.is_replay_over = True
        own = [Key("steps", fitting_name(it.prefix + name)) for it in self.scope().chain() if it.prefix]
        key = next(filter(self.table.get, own), Key("steps", name))
        if not (step := self.table.get(key)) or self.table.failure(key):
            return None
        return decode_saved(name, codec_of(of), step["value"]["state"] if self.table.is_loop(key) else step["value"])

    async def close_series(self, name: str) -> None:
        check_series_name(name)
        await self.save(f"windlass:close:{name}", None, name)

    async def patched(self, name: str) -> bool:
        check_name(name)
        await self.reach(key := Key("steps", PATCH + self.name_in_loop(name)))
        await self.run.until(lambda: key not in self.claimed or self.has(key))
        if key not in self.claimed:
            with self.claim(key):
                if not self.has(key):
                    await self.commit(key, not self.table.ahead())
        return bool(self.table.get(key)["value"])

    def own_batch(self) -> Addition:
        """Returns an `Addition`, which adds jobs to the batch that this job is part of."""
        self.run.check_alive()
        if (membership := self.job.headers.get("windlass-workflow")) is None:
            raise RuntimeError(f"job {self.job.id} is not part of a batch; use jobs.enqueue_many or run_all")
        workflow, node, _ = membership.split("/")
        # Each step and turn has its own keys. A later run skips the finished ones, and the keys of the
        # remaining additions must not change because of that.
        scope = self.scope()
        with self.run.lock:
            keys = scope.additions = scope.additions or ContentKeys(f"{self.job.id} {scope.step or ''}{scope.turns}")
        return Addition(self.app, self.flows, workflow, node, keys, WorkflowHandle(self.app, self.flows, workflow))

    def advance_series(self, name: str, calls: int, received: int) -> None:
        """Moves the position of a series forward, but never back.

        If a deployment has added a `receive` before a loop, the position may be ahead of that in the loop's
        record.
        """
        known = self.series.get(name, (0, 0))
        self.series[name] = max(known[0], calls), max(known[1], received)
        for scope in self.scope().chain():
            scope.series.add(name)

    def is_compensating(self) -> bool:
        return self.has_compensation and self.job.is_cancelled

    def check_not_cancelled(self, name: str) -> None:
        """Refuses new work in a cancelled job, which could reach it after a deployment has removed `on_cancel`."""
        if self.job.is_cancelled and not self.has_compensation:
            advice = "call on_cancel before it, or delete the job"
            raise Dead(f"the job was cancelled, but has reached the unfinished step or wait {name!r}; {advice}")

    async def commit(self, key: Key, plain: Any, forget: Collection[Key] | None = None, **members: Any) -> None:
        """Calls `store` for a value that no step function has produced.

        The job is not suspended during the save.
        """
        with await self.run.working():
            # No later run replays a finished turn, so its cancellations must be sent before its end is saved.
            await self.abandoned.go_on(may_end_turn=True)
            await offload(lambda: self.store(key, plain, forget, **members))

    def store(self, key: Key, plain: Any, forget: Collection[Key] | None = None, **members: Any) -> None:
        """Saves a value, and deletes other steps, waits and signals in the same commit.

        With `forget`, even an empty one, the server counts the save as progress. `members` are added to the request.
        """
        if self.table.deferred:
            self._flush(key)
            self.table.deferred.pop(key, None)
        self._put(key, plain, forget, members)

    def _put(self, key: Key, plain: Any, forget: Collection[Key] | None, members: dict[str, Any]) -> None:
        job, data, removed = self.job, encode_json(plain), forget or ()
        self.table.is_replay_over = True
        if job.has_lost_subprocesses:
            raise asyncio.CancelledError
        if self.table.bytes_after(key, len(data), removed) > STEP_BYTES_MAX:
            raise TooLarge(f"the steps of a job may have at most {STEP_BYTES_MAX} bytes; store large data elsewhere")
        if forget is not None:
            members["forget"] = {of: sorted(it.name for it in forget if it.space == of) for of in ("steps", "waits")}
        deletes_waits = members.get("abandon") or any(it.space == "waits" for it in removed)

        def send(order: dict[str, Any]) -> dict[str, Any]:
            return self.flows.save(job, key.name, data, members | order)

        try:
            with self.order.changing_waits if deletes_waits else contextlib.nullcontext():
                answer = self.request(key.name, lambda: self.order.save(key, send))
        except WindlassError as error:
            if error.status == 413 and not job.stop.is_set():
                raise TooLarge(f"{key.name!r} has run, but its {len(data)} bytes cannot be saved: {error}") from error
            raise
        if answer.get("cancelled"):
            self.run.end("released", key.name)
        job.has_expired = bool(answer.get("expired"))
        if (not self.table.get(key) or forget is not None) and "keep_attempts" not in members:
            if not job.keeps_attempts:
                job.attempt = 1  # This is progress, so the server no longer counts the earlier failures.
            job.has_enqueued = False
        self.table.note_time(at := answer.get("at", 0))
        self.table.put(key, {"state": "saved", "value": plain, "ended_at": at}, len(data), removed)

    def request(self, name: str, send: Callable[[], T]) -> T:
        """Sends a request that needs the job's lease.

        If the lease is lost, this ends the run, so that the handler begins no further step.
        """

        def send_after_output() -> T:
            self.flows.flush(self.job, with_progress=False)
            return send()

        with ignoring("stale_lease"):
            return persist(self.job, send_after_output)
        if self.has_compensation or ON_CANCEL_HEADER in self.job.headers:
            # The server ends the lease of a cancelled job in order to run its compensation. Treat that as a
            # suspension, so that the running steps are not interrupted.
            self.run.end("suspended", name)
            raise Suspended(name)
        self.job.ask_to_stop("lease_lost")
        raise asyncio.CancelledError

    async def wait(self, key: Key, **members: Any) -> dict[str, Any]:
        await self.reach(key)
        # A signal may arrive before the turn that waits for it. Any other entry from before the turn belongs
        # to an earlier wait, whose deadline or timeout this one must not inherit.
        if self.is_stale(key) and self.table.get(key)["state"] != "signalled":
            advice = f"reach the wait in every run of a turn, give it another name, or run {self.reset_command(key)}"
            raise Dead(f"the wait {key.name!r} began before this turn of its loop; {advice} and retry")
        if not self.table.end_of(key):
            await self.begin(key)
        # The wait for a backoff is not claimed. It belongs to a `try_step`, so it gets the handler's scope,
        # where the end of a turn does not cancel it.
        scope = self.run.root if (is_backoff := key not in self.claimed) else self.scope()
        return await self.waits.wait(without_none({"name": key.name, **members}), scope, is_backoff)
