"""Converts a call of a Django task to a job, and a job's payload back to arguments."""

from __future__ import annotations

import inspect
import json
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar, get_type_hints

from django.tasks import Task
from django.utils import timezone
from django.utils.json import normalize_json

from .._core import OutgoingJob
from .._values import Arguments, Placeholder, signature_of
from ._settings import JOB_OPTIONS, Entry, entry_for

if TYPE_CHECKING:
    AnyTask = Task[..., Any]
else:
    AnyTask = Task  # Only the type stubs make the class generic.

P = ParamSpec("P")
R = TypeVar("R")
T = TypeVar("T")

#: The server puts the result of an earlier node at the top of the payload, under such a prefix and its index or name.
_ARG, _KWARG = "arg:", "kwarg:"
#: The keys of the payload that the server gives to the failure node of a workflow.
_FAILURE = ("cause", "node", "error")
#: The server replaces a time in the past with its own, so this header keeps the task's `run_after`.
RUN_AFTER = "windlass-run-after"
#: A `run_after` that is this close may have passed when the job reaches the server.
_ARRIVAL_TIME = timedelta(minutes=10)


def check_task(task: object) -> None:
    if not isinstance(task, Task):
        raise TypeError(f"expected a function with Django's @task, not {type(task).__name__}")


def own_options(task: AnyTask) -> dict[str, Any]:
    """A task that was declared for another backend has none of these attributes."""
    return {name: value for name in JOB_OPTIONS if (value := getattr(task, name, None)) is not None}


def with_distinct_keys(value: T) -> T:
    """Returns the value that Django has normalised. Raises `TypeError` if JSON would merge keys such as 1 and "1"."""
    pending: list[Any] = [value]
    while pending:
        item = pending.pop()
        if isinstance(item, dict):
            for key in item:
                if not isinstance(key, str) and json.dumps(key) in item:
                    raise TypeError(f"the key {key!r} would be lost, because two keys have the same form in JSON")
            pending += item.values()
        elif isinstance(item, list):
            pending += item
    return value


def outgoing(task: AnyTask, entry: Entry, args: list[Any], kwargs: dict[str, Any]) -> OutgoingJob[Any]:
    """The arguments must be JSON values."""
    run_at = task.run_after
    if run_at is not None and timezone.is_naive(run_at):
        run_at = timezone.make_aware(run_at, timezone.get_default_timezone())
    headers = {}
    if run_at is not None and run_at < datetime.now(run_at.tzinfo) + _ARRIVAL_TIME:
        headers[RUN_AFTER] = run_at.isoformat()
    return OutgoingJob(
        task.module_path,
        with_distinct_keys({"args": args, "kwargs": kwargs}),
        queue=task.queue_name,
        priority=int(task.priority),
        run_at=run_at,
        _run_at_name="run_after",
        headers=headers,
        **entry.job_options() | own_options(task),
    )


def job(task: Task[P, R], /, *args: P.args, **kwargs: P.kwargs) -> OutgoingJob[R]:
    """Returns a call of a task as a job for `schedule`, `chain`, a batch, `run_all` or `enqueue_many`.

    The job has the options of the task and of `OPTIONS`, so by default one attempt. `get_result` finds it by the job's
    id. Django's signal `task_enqueued` is not sent for it. The same holds for a task in a workflow or schedule.

    Raises `TypeError` if the arguments do not fit the function or are not JSON values.
    """
    made, nodes = job_around_nodes(task, args, kwargs)
    if nodes:
        raise TypeError(f"a node must be an argument of flow.add({task.name}, ...), and not of job({task.name}, ...)")
    return made


def job_around_nodes(
    task: AnyTask, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> tuple[OutgoingJob[Any], dict[str, object]]:
    """Returns the job, and the arguments that are nodes by the key of the payload that gets their result."""
    check_task(task)
    try:
        signature_of(task.func).bind(*[None] * task.takes_context, *args, **kwargs)
    except TypeError as error:
        raise TypeError(f"invalid arguments of {task.name}: {error}") from None
    nodes: dict[str, object] = {f"{_ARG}{n}": it for n, it in enumerate(args) if isinstance(it, Placeholder)}
    nodes |= {f"{_KWARG}{name}": it for name, it in kwargs.items() if isinstance(it, Placeholder)}
    plain_args: Any = normalize_json([None if isinstance(it, Placeholder) else it for it in args])
    plain_kwargs: Any = normalize_json({name: it for name, it in kwargs.items() if not isinstance(it, Placeholder)})
    return outgoing(task, entry_for(task.backend), plain_args, plain_kwargs), nodes


def first_parameter(task: AnyTask) -> tuple[str, bool] | None:
    for parameter in list(signature_of(task.func).parameters.values())[task.takes_context :]:
        if parameter.kind is not inspect.Parameter.VAR_KEYWORD:
            return parameter.name, parameter.kind is inspect.Parameter.KEYWORD_ONLY
    return None


def parameter_at(task: AnyTask, key: str) -> tuple[str, Any] | None:
    """Returns the name and annotation of the parameter that gets the result under this key of the payload."""
    signature, marker = signature_of(task.func), object()
    try:
        if key.startswith(_KWARG):
            bound = signature.bind_partial(**{key.removeprefix(_KWARG): marker})
        else:
            bound = signature.bind_partial(*[None] * (task.takes_context + int(key.removeprefix(_ARG))), marker)
        name = list(bound.arguments)[-1]
        return name, get_type_hints(task.func, include_extras=True).get(name, Any)
    except Exception:  # noqa: BLE001  Django never evaluates the annotations, so they can raise anything.
        return None


def failure_job(task: AnyTask) -> OutgoingJob[Any] | None:
    parameters = list(signature_of(task.func).parameters.values())[task.takes_context :]
    named = {it.name for it in parameters if it.kind in (it.POSITIONAL_OR_KEYWORD, it.KEYWORD_ONLY)}
    return job_around_nodes(task, (), dict.fromkeys(_FAILURE))[0] if named.issuperset(_FAILURE) else None


def decode_arguments(payload: Any) -> Arguments:
    match payload:
        case {"args": list(args), "kwargs": dict(kwargs)}:
            results = {key.removeprefix(_KWARG): it for key, it in payload.items() if key.startswith(_KWARG)}
            return [payload.get(f"{_ARG}{n}", it) for n, it in enumerate(args)], kwargs | results
        case {"cause": _, "node": _, "error": _}:
            return [], {name: payload[name] for name in _FAILURE}
    raise TypeError('the payload of a Django task must be {"args": [...], "kwargs": {...}}')
