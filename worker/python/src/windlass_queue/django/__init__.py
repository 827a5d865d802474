"""The Django application: a backend for `django.tasks`, the command `windlass_worker`, and the outbox table.

```python
INSTALLED_APPS += ["windlass_queue.django"]
TASKS = {"default": {"BACKEND": "windlass_queue.django.Backend"}}
```

While the application is installed, a job that is enqueued inside `atomic()` exists only if the transaction commits.
`Backend`, `handle` and `job` need Django 6.0 or later. The manual's page "Django" has the settings and the worker.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import django

if TYPE_CHECKING:
    from ._backend import Backend, handle
    from ._jobs import job

__all__ = ["Backend", "handle", "job"]


def __getattr__(name: str) -> Any:
    # The rest of the application also works with Django 5.2, which has no `django.tasks`.
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    if django.VERSION < (6, 0):
        raise ImportError("the backend for django.tasks needs Django 6.0 or later; with this version, use @jobs.job")
    from ._backend import Backend, handle
    from ._jobs import job

    return {"Backend": Backend, "handle": handle, "job": job}[name]
