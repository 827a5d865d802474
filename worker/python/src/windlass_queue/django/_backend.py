"""The backend for `django.tasks`."""

from __future__ import annotations

import json
import uuid
from collections.abc import Mapping, Sequence
from typing import Any, ParamSpec, TypeVar, cast

from django.apps import apps
from django.core import checks
from django.db import connections
from django.tasks import Task, TaskResult, TaskResultStatus
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued
from django.utils import timezone

from .._backend import redirected
from .._errors import WindlassError
from .._options import OutgoingJob
from ._atomic import current_transaction
from ._results import AnyResult, Result, result_of, update
from ._settings import JOB_OPTIONS, Entry, find_problem
from ._tasks import AnyTask, WindlassTask, decode_arguments, imported, with_options
from ._worker import import_tasks

P = ParamSpec("P")
R = TypeVar("R")


class Backend(BaseTaskBackend):
    """Enqueues Django's tasks as jobs. The kind is the task's `module_path`, and the payload `{"args", "kwargs"}`."""

    task_class = WindlassTask
    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        self._entry = Entry(alias, params)

    def check(self, **kwargs: Any) -> list[checks.CheckMessage]:
        # The application has the other checks, because they also apply to Django 5.2.
        if apps.is_installed("windlass_queue.django"):
            return []
        hint = "Add 'windlass_queue.django' to INSTALLED_APPS."
        return [checks.Error(f"TASKS[{self.alias!r}] needs the Windlass application", hint, id="windlass.E001")]

    def validate_task(self, task: AnyTask) -> None:
        """Django calls this for every task that is declared, so it also records the tasks that a worker may run."""
        self._entry.queues()
        super().validate_task(task)
        if (problem := find_problem(JOB_OPTIONS | _own_options(task))) is not None:
            raise InvalidTask(f"{task.module_path}: {problem}")
        imported.setdefault(task.module_path, task)

    def enqueue(self, task: Task[P, R], args: Sequence[Any], kwargs: dict[str, Any]) -> TaskResult[P, R]:
        self.validate_task(task)
        # Django converts the arguments to JSON values here, or refuses them.
        result = Result(
            task=task,
            id="",
            status=TaskResultStatus.READY,
            enqueued_at=timezone.now(),
            started_at=None,
            last_attempted_at=None,
            finished_at=None,
            args=list(args),
            kwargs=kwargs,
            backend=self.alias,
            errors=[],
            worker_ids=[],
        )
        run_at = task.run_after
        if run_at is not None and timezone.is_naive(run_at):
            run_at = timezone.make_aware(run_at, timezone.get_default_timezone())
        job: OutgoingJob[Any] = OutgoingJob(
            task.module_path,
            {"args": result.args, "kwargs": result.kwargs},
            queue=task.queue_name,
            priority=int(task.priority),
            run_at=run_at,
            tx=current_transaction(self._entry.outbox()),
            **self._entry.job_options() | _own_options(task),
        )
        update(result, id=self._entry.windlass().enqueue_many([job])[0].id)
        task_enqueued.send(type(self), task_result=result)
        return cast("TaskResult[P, R]", result)

    def get_result(self, result_id: str) -> AnyResult:
        try:
            id = str(uuid.UUID(str(result_id).strip()))
        except ValueError:
            raise TaskResultDoesNotExist(f"{result_id!r} is not the id of a task") from None
        # The server enqueues a row before it deletes it, so in this order a job on its way is not missed.
        job = self._read_outbox(id) or self._read_server(id)
        if not job["kind"]:
            raise TaskResultDoesNotExist(f"the task {id} has ended, and its retention is over")
        if job["kind"] not in imported:
            import_tasks()
        try:
            task = imported[job["kind"]]
            decode_arguments(job["payload"])
        except (KeyError, TypeError):
            raise TaskResultDoesNotExist(f"the job {id} ({job['kind']}) is not a task of this project") from None
        return result_of(with_options(task, backend=self.alias, queue_name=job["queue"], priority=job["priority"]), job)

    def _read_server(self, id: str) -> Mapping[str, Any]:
        try:
            job = self._entry.windlass().backend.get(id, None)
        except WindlassError as error:
            if error.code == "not_found":
                raise TaskResultDoesNotExist(f"there is no task {id}, or its transaction has not committed") from None
            raise
        assert job is not None
        return job

    def _read_outbox(self, id: str) -> Mapping[str, Any] | None:
        """Returns a row that the server has not taken yet, in the form of a job."""
        alias = self._entry.outbox()
        if alias is None or redirected() is not None:
            return None
        with connections[alias].cursor() as cursor:
            cursor.execute("SELECT CAST(job AS text), at, refused FROM windlass_outbox WHERE id = %s", [id])
            row = cursor.fetchone()
        if row is None:
            return None
        body, at, refused = row
        defaults = {"kind": "", "payload": None, "queue": "default", "priority": 0}
        job: dict[str, Any] = defaults | json.loads(body)
        return job | {
            "id": id,
            "state": "ready" if refused is None else "dead",
            "reason": refused or "",
            "enqueued_at": at.timestamp() * 1000,
            "ended_at": None,
            "attempts": [],
            "result": None,
        }


def _own_options(task: AnyTask) -> dict[str, Any]:
    """A task that was declared for another backend has none of these attributes."""
    return {name: value for name in JOB_OPTIONS if (value := getattr(task, name, None)) is not None}
