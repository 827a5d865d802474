"""With Django's default settings and SQLite, a committed transaction never loses its job."""

import os
import subprocess
import sys

import pytest
from support import DEADLINE, until

pytest.importorskip("django.tasks")

SETTINGS = """
INSTALLED_APPS = ["windlass_queue.django", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
TASKS = {"default": {"BACKEND": "windlass_queue.django.Backend"}}
"""
TASKS = """
from django.tasks import task

@task
def note(text):
    with open("trace", "a") as file:
        file.write(text + "\\n")
"""
ENQUEUE = """
import os
from django.db import transaction
from shop.tasks import note

with transaction.atomic():
    note.enqueue("rolled back")
    transaction.set_rollback(True)
with transaction.atomic():
    if "CRASH" in os.environ:
        transaction.on_commit(lambda: os._exit(0))
    with transaction.atomic():
        note.enqueue("savepoint")
        transaction.set_rollback(True)
    note.enqueue("committed")
"""
COUNT = "from windlass_queue.django.models import UnsentJob; print(UnsentJob.objects.count())"


@pytest.fixture
def manage(tmp_path):
    (tmp_path / "shop").mkdir()
    for name, text in {"settings": SETTINGS, "shop/__init__": "", "shop/tasks": TASKS}.items():
        (tmp_path / f"{name}.py").write_text(text)

    def manage(*arguments, **env):
        command, env = [sys.executable, "-m", "django", *arguments, "--settings=settings"], os.environ | env
        return subprocess.run(
            command, cwd=tmp_path, env=env, capture_output=True, text=True, timeout=DEADLINE, check=False
        )

    return manage


@pytest.mark.parametrize("env", [{}, {"CRASH": "1"}], ids=["server down", "crash"])
def test_worker_sends_the_job_that_a_commit_has_left(manage, start_server, start_worker, tmp_path, trace, env):
    (stopped := start_server()).kill()
    assert manage("migrate").returncode == 0
    assert manage("shell", "-c", ENQUEUE, WINDLASS_URL=stopped.url, **env).returncode == 0
    assert manage("shell", "-v0", "-c", COUNT).stdout == "1\n"
    server = start_server()
    start_worker(server, "windlass_queue.django._worker:load", cwd=tmp_path, DJANGO_SETTINGS_MODULE="settings")
    until(lambda: trace.read_text() and manage("shell", "-v0", "-c", COUNT).stdout == "0\n")
    assert (trace.read_text(), len(server.jobs("default"))) == ("committed\n", 1)


def test_missing_table_is_a_warning_of_the_check_and_an_error_of_the_enqueue(manage, server):
    check, enqueue = manage("check", "--database=default"), manage("shell", "-c", ENQUEUE, WINDLASS_URL=server.url)
    assert (check.returncode, enqueue.returncode) == (0, 1)
    assert "windlass.W002" in check.stderr
    assert all("the migration windlass.0002_unsent_job" in it.stderr for it in (check, enqueue))
    assert manage("migrate").returncode == 0
    assert manage("check", "--database=default").stderr == ""
