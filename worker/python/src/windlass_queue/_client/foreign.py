"""Lets schedules and workflows take Django's tasks, without importing Django."""

import sys
from typing import Any, Protocol, TypeGuard


class ForeignTask(Protocol):
    """A function with Django's `@task`."""

    @property
    def module_path(self) -> str: ...

    def get_backend(self) -> Any: ...


def is_task(value: object) -> TypeGuard[ForeignTask]:
    return "django.tasks" in sys.modules and isinstance(value, sys.modules["django.tasks"].Task)


def task_adapter() -> Any:
    """Returns the module that converts tasks to jobs. It imports Django, so call it only after `is_task`."""
    from ..django import _jobs

    return _jobs
