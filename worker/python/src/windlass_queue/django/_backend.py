"""The backend for `django.tasks`."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Mapping, Sequence
from typing import Any, ParamSpec, TypeVar, cast

from django.apps import apps
from django.core import checks
from django.tasks import Task, TaskResult, TaskResultStatus
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued

from .._client import Handle, redirected
from .._core import unchanged
from .._errors import ignoring
from .._quantities import now_ms
from .._values import signature_of
from ._atomic import current_transaction
from ._client import windlass_of
from ._jobs import AnyTask, check_task, decode_arguments, outgoing, own_options
from ._outbox import read_job, read_unsent_job
from ._results import AnyResult, Result, as_enqueued, enqueue_time, result_of, update
from ._settings import JOB_OPTIONS, Entry, entry_for, find_problem
from ._tasks import WindlassTask, imported
from ._worker import import_tasks

P = ParamSpec("P")
R = TypeVar("R")
F = TypeVar("F", bound=Callable[..., Any])


class Backend(BaseTaskBackend):
    """The backend for `django.tasks`. It supports priorities, `run_after`, async tasks and results.

    A job's kind is the task's `module_path`, and its payload is `{"args": [...], "kwargs": {...}}`.

    The signals `task_started` and `task_finished` are sent for every attempt. The status in `task_finished` is the one
    that `get_result` has afterwards: `READY` if the task runs again, and `FAILED` if it is dead or cancelled. The
    receivers run inside the `around` hooks. If the task crashes or is abandoned, or a hook changes its status afterwards,
    the worker sends the signal from a thread of its own.

    The worker manages the database connections of tasks:

    - A `def` task and each call of `asyncio.to_thread` follow `CONN_MAX_AGE`. A reused connection is checked first, and
      keeps its session state, such as `SET search_path`.
    - An `async def` task, and async queries under `asyncio.run`, get a connection that is closed afterwards.
    - If a task leaves a transaction open, the connection is closed and the attempt fails.
    - Close the connections of your own threads and executors yourself.
    - Processes of `multiprocessing` open their own connections. With the start method `spawn`, pass
      `initializer=django.setup` to a pool.
    """

    task_class = WindlassTask
    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        self._entry = Entry(alias, params)

    def check(self, **kwargs: Any) -> list[checks.CheckMessage]:
        """Reports a missing application as `windlass.E001`.

        With the application installed, `manage.py check` also reports wrong `QUEUES` (`E002`), an unknown or wrong
        option (`E003`), an unusable `outbox` (`E004`), and a wrong `windlass` or server address (`E005`).

        It warns (`W002`) about a database that lacks the table `windlass_unsent`.

        With `outbox`, it asks the server for up to 1 s, and warns (`W001`) if the server does not read that database.
        With `--database`, it also warns about a row that has waited for a minute. The worker makes both checks once a
        minute.
        """
        # The application has the other checks, because they also apply to Django 5.2.
        if apps.is_installed("windlass_queue.django"):
            return []
        hint = "Add 'windlass_queue.django' to INSTALLED_APPS."
        return [checks.Error(f"TASKS[{self.alias!r}] needs the Windlass application", hint, id="windlass.E001")]

    def validate_task(self, task: AnyTask) -> None:
        """Raises `InvalidTask` for a task with a wrong queue or option.

        Django calls this for every task that is declared, so it also records the tasks that a worker may run.
        """
        self._entry.queues()
        super().validate_task(task)
        if (problem := find_problem(JOB_OPTIONS | own_options(task))) is not None:
            raise InvalidTask(f"{task.module_path}: {problem}")
        imported.setdefault(task.module_path, task)

    def enqueue(self, task: Task[P, R], args: Sequence[Any], kwargs: dict[str, Any]) -> TaskResult[P, R]:
        """Enqueues a task, or inside `atomic()` makes it part of the transaction. The result has its id at once.

        Arguments and results are converted by Django's rules, so a tuple arrives as a list and keys as strings. A dict
        with keys such as `1` and `"1"` raises `TypeError`. Outside a transaction, the errors are those of
        `windlass_queue.Enqueueable.enqueue`.
        """
        self.validate_task(task)
        # Django converts the arguments to JSON values here, or refuses them.
        result = Result(
            task=task,
            id="",
            status=TaskResultStatus.READY,
            enqueued_at=None,
            started_at=None,
            last_attempted_at=None,
            finished_at=None,
            args=list(args),
            kwargs=kwargs,
            backend=self.alias,
            errors=[],
            worker_ids=[],
        )
        job = outgoing(task, self._entry, result.args, result.kwargs)
        job.tx = current_transaction(self._entry)
        id = windlass_of(self._entry).enqueue_many([job])[0].id
        update(result, id=id, enqueued_at=enqueue_time(id, now_ms()))
        task_enqueued.send(type(self), task_result=result)
        return cast("TaskResult[P, R]", result)

    def get_result(self, result_id: str) -> AnyResult:
        """Returns the result of a task, in any process. `TaskResult.refresh` uses it too.

        | status | state of the job |
        |---|---|
        | `READY` | `scheduled`, `ready`, `retrying`, or still a row in the database |
        | `RUNNING` | `running` |
        | `SUCCESSFUL` | `succeeded` |
        | `FAILED` | `dead`, `cancelled`, `expired`, or a row that the server has refused |

        - `return_value` raises `windlass_queue.ResultGone` if the value was larger than 1 MiB. A task with a
          return annotation fails instead.
        - `errors` has an entry for each failed attempt. If there is no traceback, as after a lost worker, a
          cancellation, `Retry` or `Dead`, its class is `windlass_queue.JobFailed`.
        - The result's `task` has the job's priority and `run_after`. A `run_after` that was less than ten
          minutes ahead is kept in the header `windlass-run-after`; otherwise it is the time at which the job
          was last due. `context.task_result.task` has both too, at the cost of one request for each attempt.
          In the signals of a task without `takes_context`, both are the declared values in the first attempt.

        Raises `TaskResultDoesNotExist` after the retention, and before the commit that sends the task. If the database
        role may not `SELECT` from `windlass_outbox`, it is also raised while the task is still in that table.
        """
        try:
            id = str(uuid.UUID(str(result_id).strip()))
        except ValueError:
            raise TaskResultDoesNotExist(f"{result_id!r} is not the id of a task") from None
        # The server enqueues a row before it deletes it, so in this order a job on its way is not missed.
        outbox = self._entry.outbox() if redirected() is None else None
        job = (outbox and read_job(outbox, id)) or self._read_server(id)
        # A task that is in neither place may have been sent in between.
        if not (job := job or read_unsent_job(id) or self._read_server(id)):
            raise TaskResultDoesNotExist(f"there is no task {id}, or its transaction has not committed")
        if not job["kind"]:
            raise TaskResultDoesNotExist(f"the task {id} has ended, and its retention is over")
        if job["kind"] not in imported:
            import_tasks()
        try:
            task = imported[job["kind"]]
            decode_arguments(job["payload"])
        except (KeyError, TypeError):
            raise TaskResultDoesNotExist(f"the job {id} ({job['kind']}) is not a task of this project") from None
        return result_of(as_enqueued(task, job, backend=self.alias), job)

    def _read_server(self, id: str) -> Mapping[str, Any] | None:
        with ignoring("not_found"):
            return windlass_of(self._entry)._backend.get(id, None)
        return None


def handle(task: Task[..., Any], id: str | uuid.UUID) -> Handle[Any]:
    """Returns the handle of an enqueued task, to follow, cancel or signal it. `id` is that of its `TaskResult`.

    It sends no request. The handle's first call waits about a second for a task that is still in the outbox. After
    that, `result`, `follow` and `sse` wait while the row is in the table, if the database role may `SELECT` from it.
    Other methods raise `WindlassError` with the code `not_found` and `retry="soon"`.

    A view can pass `asse(request.headers.get("Last-Event-ID"))` to a `StreamingHttpResponse` with the content type
    `text/event-stream`. Under WSGI, use `sse`, which occupies a thread for each reader.
    """
    check_task(task)
    app, kinds = windlass_of(entry_for(task.backend)), (task.module_path,)
    return Handle(
        str(id).strip(), task.queue_name, False, app._backend, unchanged, kinds, _strict=app.strict_values
    )._anywhere()


def on_failure(task: Task[..., Any]) -> Callable[[F], F]:
    """Like `windlass_queue.Enqueueable.on_failure`, for a task. Write `@on_failure(task)` above a plain function.

    The function gets all arguments of the task without its context, or none if it has no parameters. It is no task
    itself, so it has the server's default attempts, and Django sends no signals for it.
    """
    check_task(task)

    def declare(function: F) -> F:
        decode = decode_arguments if signature_of(function).parameters else lambda _: ((), {})
        windlass_of(entry_for(task.backend))._declare_hook([task.module_path], task.queue_name, function, decode)
        return function

    return declare
