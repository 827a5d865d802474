"""Keeps the tasks that this process has imported, and runs them as handlers."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import dataclasses
import functools
import inspect
import os
import socket
import traceback
from collections.abc import Iterator, Mapping
from datetime import datetime
from typing import Any

from django.tasks import TaskContext, TaskResult, TaskResultStatus
from django.tasks.base import TaskError
from django.tasks.signals import task_finished, task_started
from django.utils import timezone
from django.utils.json import normalize_json

from .._core import RunningJob, in_thread, is_snooze, log, must_be_awaited, running, timeout_error, unwrapped
from .._errors import Dead, Suspended, WindlassError
from .._execution import Handler
from .._quantities import Duration
from .._steps import refuse_unfinished
from .._transport import persist
from ._client import windlass_of
from ._jobs import RUN_AFTER, AnyTask, decode_arguments, with_distinct_keys
from ._results import enqueue_time, local_time, time_of, update
from ._settings import entry_for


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
            stored = persist(job, lambda: windlass_of(entry_for(task.backend)).backend.get(job.id, job.queue))
        except WindlassError as error:
            log.warning("the context of job %s lacks its priority and run_after: %s", job.id, error)
        else:
            return task if stored is None else as_enqueued(task, stored)
    return with_options(task, queue_name=job.queue)


def handler_for(task: AnyTask) -> Handler:
    def run(*args: Any, **kwargs: Any) -> Any:
        attempt = _Attempt(_of_running_job(task), running.get()[0], args, kwargs)
        task_started.send(attempt.sender, task_result=attempt.result)
        try:
            with attempt.recording_failure():
                return attempt.succeed(task.func(*attempt.args, **kwargs))
        finally:
            task_finished.send_robust(attempt.sender, task_result=attempt.result)

    async def arun(*args: Any, **kwargs: Any) -> Any:
        enqueued = await in_thread(_of_running_job, task) if task.takes_context else _of_running_job(task)
        attempt = _Attempt(enqueued, running.get()[0], args, kwargs)
        await task_started.asend(attempt.sender, task_result=attempt.result)
        try:
            with attempt.recording_failure():
                return attempt.succeed(await task.func(*attempt.args, **kwargs))
        finally:
            await task_finished.asend_robust(attempt.sender, task_result=attempt.result)

    return Handler(
        kinds=(task.module_path,),
        queue=task.queue_name,
        function=functools.wraps(task.func)(arun if inspect.iscoroutinefunction(task.func) else run),
        decode_arguments=decode_arguments,
        encode_result=with_distinct_keys,
        isolate=isinstance(task, WindlassTask) and task.isolate,
    )


class _Attempt:
    """The `TaskResult` of a running task, for its context and for signals."""

    def __init__(self, task: AnyTask, job: RunningJob, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        self._job = job
        self.sender = type(task.get_backend())
        now = timezone.now()
        self.result: TaskResult[..., Any] = TaskResult(
            task=task,
            id=job.id,
            status=TaskResultStatus.RUNNING,
            enqueued_at=enqueue_time(job.id, job.delivery["enqueued_at"]),
            started_at=now,
            last_attempted_at=now,
            finished_at=None,
            args=list(args),
            kwargs=kwargs,
            backend=task.backend,
            errors=[],
            # Django counts the attempts by this list. A delivery does not name the workers of earlier attempts.
            worker_ids=[""] * (job.attempt - 1) + [f"{socket.gethostname()}:{os.getpid()}"],
        )
        self.args = (TaskContext(task_result=self.result), *args) if task.takes_context else args

    def succeed(self, value: Any) -> Any:
        # The worker does not count the result of a task that was too late, so `task_finished` must not either.
        if self._job.has_timed_out():
            raise TimeoutError(timeout_error(self._job.timeout_ms))
        if self._job.is_worker_stopping and self._job.stop.is_set():
            raise asyncio.CancelledError
        try:
            plain = normalize_json(value)
        except TypeError:
            refuse_unfinished(value, f"the result of {self._job.kind}")
            raise
        update(self.result, status=TaskResultStatus.SUCCESSFUL, finished_at=timezone.now(), _return_value=plain)
        return plain

    @contextlib.contextmanager
    def recording_failure(self) -> Iterator[None]:
        try:
            yield
        except BaseException as raised:
            if isinstance(raised, Suspended) or is_snooze(self._job, raised):
                update(self.result, status=TaskResultStatus.READY)
                raise
            error = unwrapped(raised)
            path = f"{type(error).__module__}.{type(error).__qualname__}"
            trace = "".join(traceback.format_exception(error))
            self.result.errors.append(TaskError(exception_class_path=path, traceback=trace))
            if isinstance(error, Dead) or self._job.attempt >= self._job.max_attempts:
                update(self.result, status=TaskResultStatus.FAILED, finished_at=timezone.now())
            else:
                update(self.result, status=TaskResultStatus.READY)
            raise
