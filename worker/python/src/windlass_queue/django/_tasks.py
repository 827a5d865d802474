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
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from django.tasks import Task, TaskContext, TaskResult, TaskResultStatus
from django.tasks.base import TaskError
from django.tasks.signals import task_finished, task_started
from django.utils import timezone
from django.utils.json import normalize_json

from .._codec import Arguments
from .._errors import Dead, Snooze, Suspended
from .._handlers import Handler
from .._job import Job, current_job, timeout_error
from .._options import unchanged
from .._quantities import Duration
from ._results import local_time, update

if TYPE_CHECKING:
    AnyTask = Task[..., Any]
else:
    AnyTask = Task  # Only the type stubs make the class generic.


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class WindlassTask(AnyTask):
    """A task with the options that `@task` accepts from Django 6.1. `None` selects the value in `OPTIONS`."""

    max_attempts: int | None = None
    backoff: str | None = None
    timeout: Duration | None = None
    expires_in: Duration | None = None
    retention: Duration | None = None
    isolate: bool = False


#: The tasks by their `module_path`. The kind of a job is only looked up here, and never imported.
imported: dict[str, AnyTask] = {}


def with_options(task: AnyTask, **options: Any) -> AnyTask:
    """Like `using`, but without validation, because an existing job may be in a queue that is no longer allowed."""
    changed = copy.copy(task)
    update(changed, **options)
    return changed


def decode_arguments(payload: Any) -> Arguments:
    match payload:
        case {"args": list(args), "kwargs": dict(kwargs)}:
            return args, kwargs
    raise TypeError('the payload of a Django task must be {"args": [...], "kwargs": {...}}')


def handler_for(task: AnyTask) -> Handler:
    def run(*args: Any, **kwargs: Any) -> Any:
        attempt = _Attempt(task, current_job(), args, kwargs)
        task_started.send(attempt.sender, task_result=attempt.result)
        try:
            with attempt.recording_failure():
                return attempt.succeed(task.func(*attempt.args, **kwargs))
        finally:
            task_finished.send_robust(attempt.sender, task_result=attempt.result)

    async def arun(*args: Any, **kwargs: Any) -> Any:
        attempt = _Attempt(task, current_job(), args, kwargs)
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
        encode_result=unchanged,
        isolate=isinstance(task, WindlassTask) and task.isolate,
    )


class _Attempt:
    """The `TaskResult` of a running task, for its context and for signals."""

    def __init__(self, task: AnyTask, job: Job, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        self._job = job
        self.sender = type(task.get_backend())
        now = timezone.now()
        self.result: TaskResult[..., Any] = TaskResult(
            task=with_options(task, queue_name=job.queue),
            id=job.id,
            status=TaskResultStatus.RUNNING,
            enqueued_at=local_time(job.enqueued_at),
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
        if self._job._has_timed_out():
            raise TimeoutError(timeout_error(self._job._timeout_ms))
        if self._job._is_worker_stopping and self._job._stop.is_set():
            raise asyncio.CancelledError
        plain = normalize_json(value)
        update(self.result, status=TaskResultStatus.SUCCESSFUL, finished_at=timezone.now(), _return_value=plain)
        return plain

    @contextlib.contextmanager
    def recording_failure(self) -> Iterator[None]:
        try:
            yield
        except (Snooze, Suspended):
            update(self.result, status=TaskResultStatus.READY)
            raise
        except BaseException as error:
            path = f"{type(error).__module__}.{type(error).__qualname__}"
            trace = "".join(traceback.format_exception(error))
            self.result.errors.append(TaskError(exception_class_path=path, traceback=trace))
            if isinstance(error, Dead) or self._job.attempt >= self._job.max_attempts:
                update(self.result, status=TaskResultStatus.FAILED, finished_at=timezone.now())
            else:
                update(self.result, status=TaskResultStatus.READY)
            raise
