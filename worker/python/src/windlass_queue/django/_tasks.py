"""Keeps the tasks that this process has imported, and runs them as handlers."""

from __future__ import annotations

import asyncio
import dataclasses
import functools
import inspect
from collections.abc import Mapping
from typing import Any

from django.tasks import TaskContext
from django.utils.json import normalize_json

from .._core import RunningJob, in_thread, must_be_awaited, run_blocking, running, timeout_error
from .._errors import Suspended
from .._execution import SUCCEEDED, SUSPENDED, Handler, outcomes_of
from .._quantities import Duration
from .._steps import refuse_unfinished
from .._values import signature_of
from ._jobs import AnyTask, decode_arguments, with_distinct_keys
from ._results import update
from ._signals import Attempt, correct_signal, read_stored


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


_NO_RESULT = (inspect.Signature.empty, None, "None")

#: The tasks by their `module_path`. The kind of a job is only looked up here, and never imported.
imported: dict[str, AnyTask] = {}


def _needs_request(task: AnyTask) -> bool:
    """A delivery lacks the priority, the time and the earlier attempts."""
    return task.takes_context or running.get()[0].attempt > 1


def handler_for(task: AnyTask) -> Handler:
    async def call(stored: Mapping[str, Any] | None, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        job = running.get()[0]
        attempt, outcome = Attempt(task, job, stored, args, kwargs), SUCCEEDED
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
        return run_blocking(call(read_stored(task, running.get()[0]) if _needs_request(task) else None, args, kwargs))

    async def arun(*args: Any, **kwargs: Any) -> Any:
        stored = await in_thread(read_stored, task, running.get()[0]) if _needs_request(task) else None
        return await call(stored, args, kwargs)

    is_async = inspect.iscoroutinefunction(task.func)
    return Handler(
        kinds=(task.module_path,),
        queue=task.queue_name,
        function=functools.wraps(task.func)(arun if is_async else run),
        decode_arguments=decode_arguments,
        encode_result=lambda result: (with_distinct_keys(result), ()),
        declares_result=lambda: signature_of(task.func).return_annotation not in _NO_RESULT,
        on_report=functools.partial(correct_signal, task),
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
