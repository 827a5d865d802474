"""Django's `task_finished`, its log and its mails follow from the outcome that is reported."""

import pytest
from support import until

pytest.importorskip("django.tasks")

SETTINGS = """
import os
DEBUG = "DEBUG" in os.environ
INSTALLED_APPS = ["windlass_queue.django", "reports"]
TASKS = {"default": {"BACKEND": "windlass_queue.django.Backend", "OPTIONS": {"windlass": "reports.jobs"}}}
"""
PACKAGE = """
import contextlib
from windlass_queue import Windlass, current_job

@contextlib.contextmanager
def commit():
    yield
    if current_job().payload["args"] == ["commit"]:
        raise ConnectionError

jobs = Windlass(around=commit)
"""
TASKS = """
import asyncio, os
from django.dispatch import receiver
from django.tasks import task
from django.tasks.signals import task_finished
from django.utils.log import AdminEmailHandler
from windlass_queue import current_job

def note(text):
    with open("trace", "a") as file:
        file.write(text + "\\n")

AdminEmailHandler.emit = lambda _, record: note(f"mail:{record.exc_info[0].__name__}")

@receiver(task_finished)
def record(task_result, **_):
    note(task_result.status)

@task
async def export(how):
    if how == "crash":
        os._exit(70)
    if how == "fail":
        raise ValueError("broken")
    if how == "compensate":
        await (job := current_job()).aon_cancel(lambda: note("undone"))
        await job.asleep("rest", "1h")
    if how == "wait":
        note("begun")
        await asyncio.sleep(600)
"""


@pytest.fixture
def start(server, start_worker, tmp_path, trace):
    """Starts a worker and a task."""
    (tmp_path / "reports").mkdir()
    for name, text in {"settings": SETTINGS, "reports/__init__": PACKAGE, "reports/tasks": TASKS}.items():
        (tmp_path / f"{name}.py").write_text(text)

    def start(how, *flags, max_attempts=1, **env):
        job = {"kind": "reports.tasks.export", "payload": {"args": [how], "kwargs": {}}, "max_attempts": max_attempts}
        target, env = "windlass_queue.django._worker:load", env | {"DJANGO_SETTINGS_MODULE": "settings"}
        worker = start_worker(server, target, "--stop-timeout", "0", *flags, cwd=tmp_path, **env)
        return worker, f"/jobs/{server.request('POST', '/jobs', job)['id']}"

    return start


@pytest.mark.parametrize("flags", [(), ("--isolate",)])
@pytest.mark.parametrize(("incident", "status"), [("deployment", "READY"), ("cancel", "FAILED")])
def test_stopped_task_sends_no_mail(server, start, trace, flags, incident, status):
    worker, job = start("wait", *flags, max_attempts=1 + (incident == "deployment"))
    until(trace.read_text)
    if incident == "cancel":
        server.request("POST", f"{job}/cancel")
        until(lambda: server.request("GET", job)["state"] == "cancelled")
    worker.process.terminate()
    assert (worker.wait(), trace.read_text().split(), "ERROR" in worker.log()) == (0, ["begun", status], False)


@pytest.mark.parametrize(
    ("how", "expected"),
    [
        ("fail", ["mail:ValueError", "FAILED"]),
        ("crash", ["mail:ProcessEnded", "FAILED"]),
        ("commit", ["SUCCESSFUL", "mail:AttemptFailed", "FAILED"]),
    ],
)
def test_dead_task_is_announced(server, start, trace, how, expected):
    worker, job = start(how, "--isolate")
    until(lambda: server.request("GET", job)["state"] == "dead")
    worker.process.terminate()
    assert (worker.wait(), trace.read_text().split()) == (0, expected)


def test_exception_has_one_traceback_with_debug(server, start):
    worker, job = start("fail", DEBUG="1")
    until(lambda: server.request("GET", job)["state"] == "dead")
    assert [worker.log().count(text) for text in ("Traceback", "state=FAILED")] == [1, 1]
    assert "tasks.py" in worker.log().partition("Traceback")[2].splitlines()[1].partition("reports")[2]


def test_compensation_sends_one_signal(server, start, trace):
    worker, job = start("compensate")
    until(trace.read_text)
    server.request("POST", f"{job}/cancel")
    until(lambda: server.request("GET", job)["state"] == "cancelled")
    worker.process.terminate()
    assert (worker.wait(), trace.read_text().split()) == (0, ["READY", "undone", "FAILED"])
