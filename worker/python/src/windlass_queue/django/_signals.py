"""Sends `task_started` and `task_finished` for one attempt of a task."""

from __future__ import annotations

import contextlib
import logging
import os
import socket
import traceback
from collections.abc import Iterator, Mapping, Sequence
from contextvars import ContextVar
from typing import Any

from django.db import connections
from django.tasks import TaskResult, TaskResultStatus
from django.tasks.base import TaskError
from django.tasks.signals import task_finished, task_started
from django.utils import timezone

from .._core import Fate, RunningJob, has_event_loop, log
from .._errors import WindlassError
from .._execution import FAILURES, OF_ATTEMPT, AttemptFailed, Outcome, decide, until_stop_is_noticed
from .._transport import persist
from ._client import windlass_of
from ._jobs import AnyTask, decode_arguments
from ._results import as_enqueued, enqueue_time, errors_of, task_error, time_of, update, with_options
from ._settings import entry_for

#: The statuses that `get_result` has after a report. With any other fate the task runs again.
_STATUSES: dict[Fate | None, TaskResultStatus] = {
    "succeeded": TaskResultStatus.SUCCESSFUL,
    "dead": TaskResultStatus.FAILED,
    "cancelled": TaskResultStatus.FAILED,
    "lost for good": TaskResultStatus.FAILED,
}

_django_log = logging.getLogger("django.tasks")
#: The outcome for which `task_finished` is being sent.
_finishing: ContextVar[Outcome] = ContextVar("windlass_finishing")


class Attempt:
    """The `TaskResult` of a running task, for its context and for signals."""

    def __init__(
        self,
        task: AnyTask,
        job: RunningJob,
        stored: Mapping[str, Any] | None,
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
    ) -> None:
        """`stored` is the job as the server had it during this attempt."""
        self._job, self._sender = job, type(task.get_backend())
        now = timezone.now()
        earlier = [it for it in (stored["attempts"] if stored else ()) if it["outcome"] in ("failed", "lost")]
        # Django counts the attempts by the list of workers.
        workers = [""] * job.attempt + [it["worker"] for it in earlier] + [f"{socket.gethostname()}:{os.getpid()}"]
        self.result: TaskResult[..., Any] = TaskResult(
            task=as_enqueued(task, stored) if stored else with_options(task, queue_name=job.queue),
            id=job.id,
            status=TaskResultStatus.RUNNING,
            enqueued_at=enqueue_time(job.id, job.delivery["enqueued_at"]),
            started_at=time_of(earlier[0]["started_at"]) if earlier else now,
            last_attempted_at=now,
            finished_at=None,
            args=list(args),
            kwargs=dict(kwargs),
            backend=task.backend,
            errors=errors_of(earlier),
            worker_ids=workers[-job.attempt :],
        )

    async def start(self) -> None:
        if has_event_loop():
            await task_started.asend(self._sender, task_result=self.result)
        else:
            task_started.send(self._sender, task_result=self.result)

    async def finish(self, own: Outcome) -> None:
        """Sends the signal from inside the handler, so that its receivers run inside the `around` hooks."""
        await until_stop_is_noticed([self._job], [own])
        if self._job.is_announced:
            return  # The worker has abandoned the handler, and has sent the signal.
        with self._finished(decide(self._job, own)):
            if has_event_loop():
                await task_finished.asend_robust(self._sender, task_result=self.result)
            else:
                task_finished.send_robust(self._sender, task_result=self.result)

    @contextlib.contextmanager
    def _finished(self, outcome: Outcome) -> Iterator[None]:
        self._job.signalled_fate = outcome.fate
        status = _status_of(outcome.fate)
        update(self.result, status=status, finished_at=None if status == TaskResultStatus.READY else timezone.now())
        if outcome.fate in FAILURES:
            self.result.errors.append(_error_of(outcome))
        elif status == TaskResultStatus.FAILED:
            self.result.errors.append(
                task_error(f"the job is {'cancelled' if outcome.fate == 'cancelled' else 'dead'}")
            )
        token = _finishing.set(outcome)
        try:
            yield
        finally:
            _finishing.reset(token)


def read_stored(task: AnyTask, job: RunningJob) -> Mapping[str, Any] | None:
    try:
        return persist(job, lambda: windlass_of(entry_for(task.backend))._backend.get(job.id, job.queue))
    except WindlassError as error:
        log.warning("the TaskResult of job %s lacks its priority, run_after and earlier errors: %s", job.id, error)
        return None


def correct_signal(task: AnyTask, job: RunningJob, reported: Outcome) -> None:
    """Sends `task_finished` if the handler has not, as after a crash, or if a hook has changed the status since."""
    if job.signalled_fate is not None and _status_of(job.signalled_fate) == _status_of(reported.fate):
        return
    try:
        arguments = decode_arguments(job.payload)
    except (TypeError, ValueError):
        arguments = (), {}
    attempt = Attempt(task, job, read_stored(task, job) if job.attempt > 1 else None, *arguments)
    del attempt.result.errors[job.attempt - 1 :]  # The server may already have the error of this attempt.
    try:
        with attempt._finished(reported):
            task_finished.send_robust(attempt._sender, task_result=attempt.result)
    finally:
        connections.close_all()


def _status_of(fate: Fate | None) -> TaskResultStatus:
    return _STATUSES.get(fate, TaskResultStatus.READY)


def _error_of(outcome: Outcome) -> TaskError:
    if (error := outcome.error) is None:
        return task_error(outcome.body["error"])
    path = f"{type(error).__module__}.{type(error).__qualname__}"
    return TaskError(exception_class_path=path, traceback="".join(traceback.format_exception(error)))


def _follow_outcome(record: logging.LogRecord) -> bool:
    """Corrects the record of Django's own receiver, which takes every `FAILED` for an error and mails it."""
    if (outcome := _finishing.get(None)) is None:
        return True
    vars(record).update(OF_ATTEMPT)
    record.exc_info = None
    if outcome.fate == "dead":
        error = outcome.error or AttemptFailed(outcome.body["error"])
        # The mail has the traceback. A log shows only this text, because the worker's own line has the traceback too.
        record.exc_info = type(error), error, error.__traceback__
        record.exc_text = outcome.body["error"].partition("\n")[0] or type(error).__name__
    elif outcome.fate == "cancelled":
        record.levelno, record.levelname = logging.INFO, "INFO"
    return _django_log.isEnabledFor(record.levelno)


_django_log.addFilter(_follow_outcome)
