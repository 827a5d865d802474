"""Keeps the tasks that this process has imported, and runs them as handlers."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import dataclasses
import functools
import inspect
from collections.abc import Mapping
from datetime import datetime
from typing import Any

from django.tasks import TaskContext
from django.utils.json import normalize_json

from .._core import RunningJob, in_thread, log, must_be_awaited, run_blocking, running, timeout_error
from .._errors import Suspended, WindlassError
from .._execution import SUCCEEDED, SUSPENDED, Handler, outcomes_of
from .._quantities import Duration
from .._steps import refuse_unfinished
from .._transport import persist
from ._client import windlass_of
from ._jobs import RUN_AFTER, AnyTask, decode_arguments, with_distinct_keys
from ._results import local_time, time_of, update
from ._settings import entry_for
from ._signals import Attempt, correct_signal


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class WindlassTask(AnyTask):
    """A task with the options that `@task` accepts from Django 6.1. `None` selects the value in `OPTIONS`."""

    max_attempts: int | None = None
    redeliver: bool | None = None
    keep_expiry: bool | None = None
    live_log: bool | None = None
    backoff: str | None = None
    timeout: Duration | None = None
    expires_in: Duration | None = None
    retention: Duration | None = None
    isolate: bool = False

    @must_be_awaited
    async def aenqueue(self, *args: Any, **kwargs: Any) -> Any:
        """Like Django's method. The development checks report a call without `await`."""
        return await AnyTask.aenqueue(self, *args, **kwargs)


#: The tasks by their `module_path`. The kind of a job is only looked up here, and never imported.
imported: dict[str, AnyTask] = {}


def with_options(task: AnyTask, **options: Any) -> AnyTask:
    """Like `using`, but without validation, because an existing job may be in a queue that is no longer allowed."""
    changed = copy.copy(task)
    update(changed, **options)
    return changed


def as_enqueued(task: AnyTask, job: Mapping[str, Any], **options: Any) -> AnyTask:
    """Returns the task with the options that `using` has given to a job of the HTTP API."""
    run_at = job.get("run_at")
    run_after = None if run_at == job["enqueued_at"] else time_of(run_at)
    with contextlib.suppress(KeyError, ValueError):
        run_after = local_time(datetime.fromisoformat(dict(job["headers"])[RUN_AFTER]))
    return with_options(task, queue_name=job["queue"], priority=job["priority"], run_after=run_after, **options)


def _of_running_job(task: AnyTask) -> AnyTask:
    """A delivery lacks the priority and the time, so they are requested for a task that takes its context."""
    job = running.get()[0]
    if task.takes_context:
        try:
            stored = persist(job, lambda: windlass_of(entry_for(task.backend))._backend.get(job.id, job.queue))
        except WindlassError as error:
            log.warning("the context of job %s lacks its priority and run_after: %s", job.id, error)
        else:
            return task if stored is None else as_enqueued(task, stored)
    return with_options(task, queue_name=job.queue)


def handler_for(task: AnyTask) -> Handler:
    async def call(enqueued: AnyTask, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        job = running.get()[0]
        attempt, outcome = Attempt(enqueued, job, args, kwargs), SUCCEEDED
        await attempt.start()
        try:
            value = task.func(
                *([TaskContext(task_result=attempt.result)] if task.takes_context else []), *args, **kwargs
            )
            plain = _checked_result(job, await value if is_async else value)
            update(attempt.result, _return_value=plain)
            return plain
        except BaseException as error:
            if not job.has_compensated:
                outcome = SUSPENDED if isinstance(error, Suspended) else outcomes_of([job], error)[job]
            raise
        finally:
            await attempt.finish(outcome)

    def run(*args: Any, **kwargs: Any) -> Any:
        return run_blocking(call(_of_running_job(task), args, kwargs))

    async def arun(*args: Any, **kwargs: Any) -> Any:
        enqueued = await in_thread(_of_running_job, task) if task.takes_context else _of_running_job(task)
        return await call(enqueued, args, kwargs)

    is_async = inspect.iscoroutinefunction(task.func)
    return Handler(
        kinds=(task.module_path,),
        queue=task.queue_name,
        function=functools.wraps(task.func)(arun if is_async else run),
        decode_arguments=decode_arguments,
        encode_result=lambda result: (with_distinct_keys(result), ()),
        on_report=lambda job, outcome: correct_signal(with_options(task, queue_name=job.queue), job, outcome),
        isolate=isinstance(task, WindlassTask) and task.isolate,
    )


def _checked_result(job: RunningJob, value: Any) -> Any:
    """Raises if the worker will not count the result, so that `task_finished` has an exception that says why."""
    if job.has_timed_out():
        raise TimeoutError(timeout_error(job.timeout_ms))
    if job.stop.is_set() and (job.is_worker_stopping or job.watches_stop):
        raise asyncio.CancelledError
    try:
        return normalize_json(value)
    except TypeError:
        refuse_unfinished(value, f"the result of {job.kind}")
        raise
