"""The Django application: a backend for `django.tasks`, the command `windlass_worker`, and two tables for jobs.

```python
INSTALLED_APPS += ["windlass_queue.django"]
TASKS = {"default": {"BACKEND": "windlass_queue.django.Backend"}}
```

While the application is installed, a job that is enqueued inside `atomic()` exists only if the transaction commits.
`Backend`, `handle`, `job` and `on_failure` need Django 6.0 or later. The manual's page "Django" has the settings and the worker.

**Without the outbox,** a job is a row of `windlass_unsent` until the server has confirmed it. It is sent when the open
transactions of all databases have committed, even if an earlier `on_commit` callback raises. A commit waits for an
unreachable server only once, for the timeout of the `Windlass`.

**The outbox** of a `Windlass` is that of the `default` entry in `TASKS`, or else of the first entry with this backend.
Pass `tx=False` for a `Windlass` of another server. If the outbox's database is in a transaction, only that transaction
counts. The migration creates `windlass_outbox` in every PostgreSQL database, with or without the option.

**In async code** Django has no transactions, so `aenqueue` of a `@jobs.job` function sends at once unless
`always_outbox` is set. Under `async_to_sync`, it follows the caller's `atomic()`.

**Each worker process** runs `manage.py` again up to the command. With `--reload`, restart the command itself after you
add a queue. The worker never imports a path that a job names.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import django

if TYPE_CHECKING:
    from ._backend import Backend, handle, on_failure
    from ._jobs import job

__all__ = ["Backend", "handle", "job", "on_failure"]


def __getattr__(name: str) -> Any:
    # The rest of the application also works with Django 5.2, which has no `django.tasks`.
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    if django.VERSION < (6, 0):
        raise ImportError("the backend for django.tasks needs Django 6.0 or later; with this version, use @jobs.job")
    from ._backend import Backend, handle, on_failure
    from ._jobs import job

    return {"Backend": Backend, "handle": handle, "job": job, "on_failure": on_failure}[name]
