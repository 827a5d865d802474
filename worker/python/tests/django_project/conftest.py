import copy
import os
import subprocess
import sys

import pytest
from django.core.management import call_command
from support import DEADLINE, ServerProcess


@pytest.fixture(scope="session")
def django_db_setup(django_db_blocker):
    """The server and the workers use the same database, so no separate test database is created."""
    with django_db_blocker.unblock():
        for database in ("default", "other"):
            call_command("migrate", database=database, verbosity=0)


@pytest.fixture(scope="session", autouse=True)
def server(django_db_setup):
    server = ServerProcess("--outbox", os.environ["DATABASE_URL"])
    os.environ["WINDLASS_URL"] = server.url
    yield server
    server.kill()


@pytest.fixture
def set_options(settings):
    def set_options(**options):
        tasks = copy.deepcopy(settings.TASKS)
        tasks["default"]["OPTIONS"].update(options)
        settings.TASKS = tasks

    return set_options


@pytest.fixture(params=[None, "default"], ids=["on commit", "outbox"])
def outbox(request, set_options):
    set_options(outbox=request.param)
    return request.param


@pytest.fixture
def worker(request):
    """An indirect parameter has further environment variables."""
    command = [sys.executable, "manage.py", "windlass_worker", "--concurrency", "1"]
    process = subprocess.Popen(command, env=os.environ | getattr(request, "param", {}))
    yield process
    process.terminate()
    try:
        assert process.wait(DEADLINE) == 0
    finally:
        process.kill()
