"""Runs jobs in a minimal Django project. `check-versions` calls it with versions for which it installs no database."""

import django
from django.conf import settings
from django.db import transaction

from windlass_queue import Windlass
from windlass_queue.testing import windlass_server

settings.configure(
    INSTALLED_APPS=["windlass_queue.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    TASKS={"default": {"BACKEND": "windlass_queue.django.Backend"}},
)
django.setup()
jobs = Windlass()


@jobs.job
def double(n: int) -> int:
    return 2 * n


def triple(n: int) -> int:
    return 3 * n


with windlass_server() as server:
    with transaction.atomic():
        handle = double.enqueue(2)
        assert jobs.count_jobs() == 0
    server.run_all()
    assert handle.result() == 4
    if django.VERSION >= (6, 0):
        from django.tasks import task

        triple = task(triple)
        result = triple.enqueue(2)
        server.run_all()
        result.refresh()
        assert result.return_value == 6
print(f"Django {django.__version__} passed")
