"""Lets schedules and workflows take Django's tasks, without importing Django."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from typing import Any, Protocol, TypeGuard

from ._options import OutgoingJob


class ForeignTask(Protocol):
    """A function with Django's `@task`."""

    @property
    def module_path(self) -> str: ...

    def get_backend(self) -> Any: ...


def is_task(value: object) -> TypeGuard[ForeignTask]:
    return "django.tasks" in sys.modules and isinstance(value, sys.modules["django.tasks"].Task)


def job_of(task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> tuple[OutgoingJob[Any], dict[str, object]]:
    """Returns the task's job, and the arguments that are nodes by the key of the payload that gets their result."""
    from .django._jobs import job_around_nodes

    return job_around_nodes(task, args, kwargs)


def input_of(task: Any) -> tuple[str, bool] | None:
    """Returns the name of the task's first parameter and whether it is keyword-only, or `None` if it has none."""
    from .django._jobs import first_parameter

    return first_parameter(task)


def receiver_of(task: Any, key: str) -> tuple[str, Any] | None:
    """Returns the name and annotation of the parameter that gets a key of `job_of`, if they are known."""
    from .django._jobs import parameter_at

    return parameter_at(task, key)


def failure_job_of(task: Any) -> OutgoingJob[Any] | None:
    """Returns the job of a task that has the parameters for a workflow's failure, and `None` for other tasks."""
    from .django._jobs import failure_job

    return failure_job(task)
