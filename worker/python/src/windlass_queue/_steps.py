"""Runs the steps and waits of one run of a handler. `Job` has the public methods."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import itertools
import threading
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Sequence
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

from . import _transaction
from ._codec import Codec
from ._errors import Dead, Suspended, WindlassError, WorkflowFailed
from ._flows import Flows
from ._forks import ending_forks
from ._http import in_thread
from ._members import Addition, ContentKeys, Jobs, check_member
from ._options import OutgoingJob, encode_json
from ._outages import persist
from ._step_values import TIMED_OUT, check_name, codec_for, codec_of, encode, result_codec, unwrap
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
#: How long a suspended handler may clean up before it is stopped like any other that has no lease, in seconds.
_UNWIND_TIME = 5.0
#: The name of the batch that `run_all` starts.
_CHILDREN = "jobs"

#: The job and the name of the step whose function is running in this context.
_inside: ContextVar[tuple[Steps, str] | None] = ContextVar("windlass_step", default=None)


class Steps:
    """The steps of one run. Several threads and tasks of the handler may use it."""

    def __init__(self, job: Job, app: Windlass, flows: Flows) -> None:
        self._job, self._app, self._flows = job, app, flows
        self._lock, self._loading = threading.Lock(), threading.Lock()
        #: The steps as the server shows them, or `None` until they are loaded.
        self._stored: dict[str, dict[str, Any]] | None = None if "windlass-steps" in job.headers else {}
        self._sizes: dict[str, int] = {}
        self._bytes = 0
        #: The names that this run has used, and whether `save` used them.
        self._used: dict[str, bool] = {}
        self._running = 0
        self._is_waiting = self._has_failed = False
        self._unstarted: dict[object, tuple[str, Coroutine[Any, Any, Any]]] = {}
        self._keys: dict[str, ContentKeys] = {}
        #: The name that the job waits for and the monotonic time, once the server has suspended it.
        self.suspended: tuple[str, float] | None = None
        #: Whether the run was instead suspended before that step, because the worker is stopping.
        self.is_released = False

    def expects_lost_lease(self) -> bool:
        """A suspension ends the lease, and a heartbeat may learn that before the wait does."""
        return self._is_waiting or (self.suspended is not None and time.monotonic() < self.suspended[1] + _UNWIND_TIME)

    def tracked(self, call: str, start: Callable[[], Coroutine[Any, Any, T]]) -> Coroutine[Any, Any, T]:
        """Returns a coroutine that `check_awaited` reports unless it has started."""

        async def run() -> T:
            self._unstarted.pop(key, None)
            return await start()

        key, coroutine = object(), run()
        self._unstarted[key] = call, coroutine
        return coroutine

    def check_awaited(self) -> None:
        """Called when the handler has returned."""
        unstarted, self._unstarted = self._unstarted.values(), {}
        calls = [call for call, coroutine in unstarted if inspect.getcoroutinestate(coroutine) == inspect.CORO_CREATED]
        if calls:
            raise TypeError(f"the handler never awaited {calls[0]}, so that call did nothing; write await before it")

    def step(self, name: str, function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        _check_function(name, function)
        if inspect.iscoroutinefunction(function):
            raise TypeError(f"the function of the step {name!r} is async; use `await job.astep(...)` in an async def")
        with self._claim(name), self._step_turn(name):
            self._load()
            codec = result_codec(function, self._app.strict_values)
            if self._value_of(name) is None:
                with self._running_step(name):
                    value = function(*args, **kwargs)
                if inspect.iscoroutine(value):
                    value.close()
                    raise TypeError(f"the step {name!r} returned a coroutine; use `await job.astep(...)`")
                self._store(name, *_encode_result(name, codec, value))
            return self._decode(name, codec)

    async def astep(self, name: str, function: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        _check_function(name, function)
        with self._claim(name):
            async with self._astep_turn(name):
                await self._aload()
                codec = result_codec(function, self._app.strict_values)
                if self._value_of(name) is None:
                    with self._running_step(name):
                        is_async = inspect.iscoroutinefunction(unwrap(function))
                        call = partial(function, *args, **kwargs)
                        pending = call() if is_async else await asyncio.to_thread(self._run_plain, name, codec, call)
                        value = await pending if pending is not None else None
                    if pending is not None:
                        await in_thread(self._store, name, *_encode_result(name, codec, value))
                return self._decode(name, codec)

    def _run_plain(self, name: str, codec: Codec, call: Callable[[], Any]) -> Any:
        """Runs and saves a step in a thread, which goes on if its task is cancelled.

        Returns `None`, unless the function has returned an awaitable.
        """
        with self._step_turn():
            with ending_forks():
                value = call()
            if inspect.isawaitable(value):
                return value
            self._store(name, *_encode_result(name, codec, value))
            return None

    def is_finishing(self) -> bool:
        """Starts no further step, and returns whether one is still running. The handler must have failed."""
        self._has_failed = True
        return self._running > 0 and not self._job._stop.is_set()

    def save(self, name: str, value: object) -> None:
        with self._claim(name, by_save=True), self._step_turn():
            self._load()
            self._value_of(name)
            self._check_count(name)
            self._store(name, *encode(codec_for(value, self._app.strict_values), value))

    def saved(self, name: str, of: Any) -> Any:
        check_name(name)
        self._load()
        return None if self._value_of(name) is None else self._decode(name, codec_of(of))

    def wait(self, name: str, of: Any, timeout_ms: int | None) -> Any:
        codec = codec_of(of)
        with self._claim(name, is_wait=True):
            self._wait(name, timeout_ms)
        return TIMED_OUT if self._steps[name]["state"] == "timed_out" else self._decode(name, codec)

    async def await_(self, name: str, of: Any, timeout_ms: int | None) -> Any:
        codec = codec_of(of)
        with self._claim(name, is_wait=True):
            await self._await(name, timeout_ms)
        return TIMED_OUT if self._steps[name]["state"] == "timed_out" else self._decode(name, codec)

    def run_all(self, name: str, jobs: Jobs, on: str) -> list[Any]:
        children = _children(jobs, on)
        with self._claim(name, is_wait=True):
            self._load()
            if self._must_start(name, children):
                addition = self._start_children(name, on)
                with _unless_ended():
                    addition.send(children)
                    self._close_children(addition)
            elif name not in self._steps:
                return []
            self._wait(name, None)
        return self._results(name, children, on)

    async def arun_all(self, name: str, jobs: Jobs, on: str) -> list[Any]:
        children = _children(jobs, on)
        with self._claim(name, is_wait=True):
            # It counts as a running step, so that concurrent calls all start their jobs before one suspends the job.
            async with self._astep_turn():
                await self._aload()
                if self._must_start(name, children):
                    addition = await in_thread(self._start_children, name, on)
                    with _unless_ended():
                        await addition.asend(children)
                        await in_thread(self._close_children, addition)
                elif name not in self._steps:
                    return []
            await self._await(name, None)
        return self._results(name, children, on)

    def own_batch(self) -> Addition:
        """Returns an addition to the batch that this job is part of."""
        self._check_alive()
        if (membership := self._job.headers.get("windlass-workflow")) is None:
            raise RuntimeError(f"job {self._job.id} is not part of a batch; use jobs.enqueue_many or run_all")
        workflow, node, _ = membership.split("/")
        # A finished step is skipped, so its additions must not shift the keys of the others.
        step = self._current_step() or ""
        keys = self._keys.setdefault(step, ContentKeys(f"{self._job.id} {step}"))
        return Addition(self._app, self._flows, workflow, node, keys, WorkflowHandle(self._app, self._flows, workflow))

    def _current_step(self) -> str | None:
        inside = _inside.get()
        return inside[1] if inside is not None and inside[0] is self else None

    def _check_alive(self) -> None:
        if self.suspended is not None:
            raise Suspended(self.suspended[0])
        if self._job._stop.is_set() or self._job._has_returned or (self._has_failed and self._current_step() is None):
            raise asyncio.CancelledError

    @contextlib.contextmanager
    def _claim(self, name: str, *, by_save: bool = False, is_wait: bool = False) -> Iterator[None]:
        """Refuses a name that this run has used. After an error the name is free again, for a retry loop."""
        check_name(name)
        self._check_alive()
        if any(it not in self._job._outer_transactions for it in _transaction.list_open()):
            cause = "a rollback would undo the work, but not the record that it is done"
            advice = "open the transaction inside the function of each step"
            raise RuntimeError(f"the step or wait {name!r} is inside a database transaction, and {cause}; {advice}")
        if is_wait and (step := self._current_step()) is not None:
            raise RuntimeError(f"the step {step!r} cannot wait for {name!r}; wait in the handler, between its steps")
        with self._lock:
            if name in self._used and not (by_save and self._used[name]):
                advice = f'give each step and wait a name of its own, in a loop f"{name}-{{n}}"'
                # A retry could succeed by skipping the work that this name stands for.
                raise Dead(f"the name {name!r} is used twice in this job; {advice}")
            self._used[name] = by_save
        try:
            yield
        except BaseException:
            self._used.pop(name, None)
            raise

    def _try_begin(self, *, wait: bool, step: str | None = None) -> bool:
        """Steps may run side by side. A wait runs alone, because a step cannot be saved after a suspension."""
        with self._lock:
            self._check_alive()
            # A stopping worker might have to interrupt the step, which would then run twice.
            release_at = step if self._job._is_worker_stopping and self._current_step() is None else None
            if self._is_waiting or ((wait or release_at is not None) and self._running):
                return False
            if release_at is not None:
                self.suspended, self.is_released = (release_at, time.monotonic()), True
                raise Suspended(release_at)
            self._is_waiting = wait
            self._running += not wait
            return True

    def _end_step(self) -> None:
        with self._lock:
            self._running -= 1

    @contextlib.contextmanager
    def _step_turn(self, step: str | None = None) -> Iterator[None]:
        while not self._try_begin(wait=False, step=step):
            time.sleep(TURN_POLL)
        try:
            yield
        finally:
            self._end_step()

    @contextlib.asynccontextmanager
    async def _astep_turn(self, step: str | None = None) -> AsyncIterator[None]:
        while not self._try_begin(wait=False, step=step):
            await asyncio.sleep(TURN_POLL)
        try:
            yield
        finally:
            self._end_step()

    @contextlib.contextmanager
    def _running_step(self, name: str) -> Iterator[None]:
        self._check_count(name)
        token = _inside.set((self, name))
        try:
            with ending_forks():
                yield
        finally:
            _inside.reset(token)

    @property
    def _steps(self) -> dict[str, dict[str, Any]]:
        assert self._stored is not None
        return self._stored

    def _load(self) -> None:
        with self._loading:
            if self._stored is None:
                steps = {step["name"]: step for step in self._flows.steps(self._job)}
                self._sizes = {name: len(encode_json(step["value"])) for name, step in steps.items()}
                self._stored, self._bytes = steps, sum(self._sizes.values())

    async def _aload(self) -> None:
        if self._stored is None:
            await in_thread(self._load)

    def _value_of(self, name: str) -> dict[str, Any] | None:
        step = self._steps.get(name)
        if step is not None and step["state"] != "saved":
            raise ValueError(f"the name {name!r} belongs to a wait or signal of this job; give the step another name")
        return step

    def _decode(self, name: str, codec: Codec) -> Any:
        try:
            return codec.decode(self._steps[name]["value"])
        except TypeError as error:
            raise TypeError(f"what the job has stored as {name!r} does not fit the handler's type: {error}") from None

    def _check_count(self, name: str) -> None:
        if name not in self._steps and len(self._steps) >= STEPS_MAX:
            raise Dead(f"a job may have at most {STEPS_MAX} steps; keep a cursor with save, or enqueue another job")

    def _store(self, name: str, plain: Any, data: bytes) -> None:
        if self._job._has_lost_subprocesses:
            raise asyncio.CancelledError
        if self._bytes - self._sizes.get(name, 0) + len(data) > STEP_BYTES_MAX:
            raise Dead(f"the steps of a job may have at most {STEP_BYTES_MAX} bytes; store large data elsewhere")
        try:
            self._flows.save(self._job, name, data)
        except WindlassError as error:
            if error.status == 413 and not self._job._stop.is_set():
                # Every further attempt would repeat the step's effect and then fail in the same way.
                raise Dead(f"the step {name!r} has run, but its {len(data)} bytes cannot be saved: {error}") from error
            self._stop_after(error)
        with self._lock:
            self._bytes += len(data) - self._sizes.get(name, 0)
            self._steps[name], self._sizes[name] = {"state": "saved", "value": plain}, len(data)

    def _stop_after(self, error: WindlassError) -> NoReturn:
        """Stops the handler if the job has lost its lease, so that it runs no further step."""
        if error.code != "stale_lease":
            raise error
        self._job._stop.set()
        raise asyncio.CancelledError from None

    def _has_answer(self, name: str) -> bool:
        self._check_count(name)
        return name in self._steps and self._steps[name]["state"] in ("signalled", "timed_out")

    def _wait(self, name: str, timeout_ms: int | None) -> None:
        self._load()
        if not self._has_answer(name):
            while not self._try_begin(wait=True):
                time.sleep(TURN_POLL)
            self._send_wait(name, timeout_ms)
            self._check_alive()

    async def _await(self, name: str, timeout_ms: int | None) -> None:
        await self._aload()
        if not self._has_answer(name):
            await asyncio.sleep(0)  # The steps that were gathered with this wait begin first.
            while not self._try_begin(wait=True):
                await asyncio.sleep(TURN_POLL)
            # The request ends the turn, so it must be sent even if this task is cancelled.
            await asyncio.shield(in_thread(self._send_wait, name, timeout_ms))
            self._check_alive()

    def _send_wait(self, name: str, timeout_ms: int | None) -> None:
        try:
            try:
                step = self._flows.wait(self._job, name, timeout_ms)
            except WindlassError as error:
                # An earlier try of this request may have suspended the job. In any case there is nothing to report.
                if error.code != "stale_lease":
                    raise
                step = {"state": "suspended"}
            if step["state"] == "suspended":
                self.suspended = name, time.monotonic()
            else:
                self._steps[name] = step
        finally:
            self._is_waiting = False

    def _must_start(self, name: str, children: Sequence[OutgoingJob[Any]]) -> bool:
        """A job waits only after it has closed the batch, so a stored wait shows that nothing is left to add."""
        self._check_count(name)
        return bool(children) and name not in self._steps

    def _start_children(self, name: str, on: str) -> Addition:
        parent = {"job": self._job.id, "lease": self._job._lease, "step": name, "node": _CHILDREN, "on": on}
        body = {"parent": parent, "nodes": {_CHILDREN: {"batch": {"results": True}}}}
        try:
            started = persist(self._job, lambda: self._flows.start(body, {}))
        except WindlassError as error:
            self._stop_after(error)
        # The keys ignore the contents, because results are matched to jobs by position.
        numbers, handle = itertools.count(), WorkflowHandle(self._app, self._flows, started["name"])
        return Addition(
            self._app, self._flows, started["id"], _CHILDREN, lambda _: f"part-{next(numbers)}", handle, self._job
        )

    def _close_children(self, addition: Addition) -> None:
        persist(self._job, lambda: self._flows.close(addition.workflow, _CHILDREN))

    def _results(self, name: str, children: Sequence[OutgoingJob[Any]], on: str) -> list[Any]:
        value = self._steps[name]["value"]
        if isinstance(value, dict) and "error" in value:
            raise WorkflowFailed(f"the jobs of {name!r} have no results: {value['error']}", "cancelled", value["error"])
        results = value.get("result") if isinstance(value, dict) else None
        if not isinstance(results, list) or len(results) != len(children):
            advice = "it must get the same jobs in every run, so compute them in a step"
            raise ValueError(f"the stored results of run_all({name!r}) do not fit its {len(children)} jobs; {advice}")
        return [
            None if result is None and on == "end" else child.decode_result(result)
            for child, result in zip(children, results, strict=True)
        ]


def _check_function(name: str, function: object) -> None:
    if not callable(function):
        if inspect.iscoroutine(function):
            function.close()
        advice = f"pass the function without calling it, as in step({name!r}, charge, order)"
        raise TypeError(f"a step needs a function, not {type(function).__name__}; {advice}")


def _encode_result(name: str, codec: Codec, value: object) -> tuple[Any, bytes]:
    try:
        return encode(codec, value)
    except (TypeError, ValueError) as error:
        # Every further attempt would repeat the step's effect and then fail in the same way.
        raise Dead(f"the step {name!r} has run, but its result cannot be saved: {error}") from error


def _children(jobs: Jobs, on: str) -> list[OutgoingJob[Any]]:
    if on not in ("success", "end"):
        raise ValueError(f'on must be "success" or "end", not {on!r}')
    return [check_member(job) for job in jobs]


@contextlib.contextmanager
def _unless_ended() -> Iterator[None]:
    """Ignores that the batch has ended or was cancelled, which the wait reports."""
    try:
        yield
    except WindlassError as error:
        if error.code != "conflict":
            raise
