"""Converts a job, as the HTTP API returns it, to Django's `TaskResult`."""

from __future__ import annotations

import builtins
import contextlib
import copy
import re
import uuid
from collections.abc import Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Any

from django.conf import settings
from django.tasks import Task, TaskResult, TaskResultStatus
from django.tasks.base import TaskError
from django.utils import timezone

from .._client import RESULT_NOT_KEPT, describe_state
from .._core import MARK
from .._errors import ResultGone
from ._jobs import RUN_AFTER, AnyTask, decode_arguments

if TYPE_CHECKING:
    AnyResult = TaskResult[..., Any]
else:
    AnyResult = TaskResult  # Only the type stubs make the class generic.

#: If a job reaches the server later than this after its id was made, the server's time is the better one.
_ENQUEUE_MS_MAX = 10_000

_STATUSES = {
    "running": TaskResultStatus.RUNNING,
    "succeeded": TaskResultStatus.SUCCESSFUL,
    "dead": TaskResultStatus.FAILED,
    "cancelled": TaskResultStatus.FAILED,
    "expired": TaskResultStatus.FAILED,
}


class Result(AnyResult):
    """A `TaskResult` that does not mistake a return value that was too large to store for `None`."""

    __slots__ = ()

    @property
    def return_value(self) -> Any:
        value = super().return_value
        if isinstance(value, ResultGone):
            raise value
        return value


def update(frozen: object, **values: Any) -> None:
    """Changes a frozen dataclass, as Django's own backends do."""
    for name, value in values.items():
        object.__setattr__(frozen, name, value)


def local_time(moment: datetime) -> datetime:
    """Converts an aware time to the form that `timezone.now()` returns."""
    return moment if settings.USE_TZ else timezone.make_naive(moment, timezone.get_default_timezone())


def time_of(ms: int | None) -> datetime | None:
    return None if ms is None else local_time(datetime.fromtimestamp(ms / 1000, timezone.get_fixed_timezone(0)))


def enqueue_time(id: str, received_ms: int) -> datetime | None:
    """Prefers the time in the job's id, which `enqueue` knows as well, so that its result equals that of `get_result`."""
    parsed = uuid.UUID(id)
    created_ms = parsed.int >> 80
    is_plausible = parsed.version == 7 and 0 <= received_ms - created_ms < _ENQUEUE_MS_MAX
    return time_of(created_ms if is_plausible else received_ms)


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


def errors_of(attempts: list[Any]) -> list[TaskError]:
    failed = [attempt for attempt in attempts if attempt["outcome"] in ("failed", "lost")]
    return [task_error(attempt["error"].partition(MARK)[0] or "the worker was lost") for attempt in failed]


def result_of(task: Task[..., Any], job: Mapping[str, Any]) -> Result:
    status = _STATUSES.get(job["state"], TaskResultStatus.READY)
    attempts = [attempt for attempt in job["attempts"] if attempt["outcome"] not in ("snoozed", "released")]
    errors = errors_of(attempts)
    if status == TaskResultStatus.FAILED and (job["state"] != "dead" or not errors):
        errors.append(task_error(f"the job is {describe_state(job)}"))
    args, kwargs = decode_arguments(job["payload"])
    result = Result(
        task=task,
        id=job["id"],
        status=status,
        enqueued_at=enqueue_time(job["id"], job["enqueued_at"]),
        started_at=time_of(attempts[0]["started_at"]) if attempts else None,
        last_attempted_at=time_of(attempts[-1]["started_at"]) if attempts else None,
        finished_at=time_of(job["ended_at"]),
        args=list(args),
        kwargs=dict(kwargs),
        backend=task.backend,
        errors=errors,
        worker_ids=[attempt["worker"] for attempt in attempts],
    )
    is_gone = job["result"] is None and job["reason"].startswith(RESULT_NOT_KEPT)
    update(result, _return_value=ResultGone(job["reason"], "result_gone") if is_gone else job["result"])
    return result


def task_error(text: str) -> TaskError:
    """The worker reports an exception as its bare class name and message, followed by the traceback."""
    name, _, rest = text.partition(": ")
    # Only the traceback has the module of the class. It omits `builtins`.
    pattern = rf"^[ |]*((?:[\w<>]+\.)*{re.escape(name)})(?::|$)"
    paths = re.findall(pattern, rest.partition("\n\n")[2], re.MULTILINE) if name.isidentifier() else []
    if not paths and "\n\n" in rest and isinstance(getattr(builtins, name, None), type):
        paths = [name]  # A long message has pushed the class out of the traceback.
    if not paths:
        return TaskError(exception_class_path="windlass_queue.JobFailed", traceback=text)
    return TaskError(exception_class_path=paths[-1] if "." in paths[-1] else f"builtins.{name}", traceback=text)
