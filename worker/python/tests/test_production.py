"""The behaviour of a worker without the development checks."""

import contextlib
import email.utils
import time

import pytest
import sqlalchemy.orm
from support import DEADLINE, running_worker, until

from windlass_queue import Throttle, current_job


@pytest.mark.parametrize(
    ("has_block", "statement", "error"),
    [
        (True, "SELECT 7", "is inside a database transaction"),
        (False, "INSERT INTO t VALUES (1)", "has not committed its writes"),
        (False, "SELECT 7", ""),
    ],
)
def test_step_that_a_rollback_could_undo_is_not_saved(jobs, has_block, statement, error):
    @jobs.job(max_attempts=1)
    def charge() -> None:
        engine = sqlalchemy.create_engine("sqlite://", poolclass=sqlalchemy.NullPool)
        with sqlalchemy.orm.Session(engine) as session, session.begin() if has_block else contextlib.nullcontext():
            session.execute(sqlalchemy.text("CREATE TABLE t (a)"))
            current_job().step("a", lambda: session.execute(sqlalchemy.text(statement)).close())

    handle = charge.enqueue()
    with running_worker(jobs):
        until(lambda: handle.status().state in ("succeeded", "dead"))
    status = handle.status()
    assert (status.state, error in (status.reason or "")) == ("dead" if error else "succeeded", True)


def test_exception_inside_a_result_fails_the_attempt(jobs, server):
    handle = jobs.job(kind="mail", max_attempts=1)(lambda: [1, OSError()]).enqueue()
    with running_worker(jobs):
        until(lambda: server.job(handle)["ended_at"])
    assert handle.status().state == "dead"


def test_history_has_the_cause_of_a_throttle_in_the_last_attempt(jobs, server):
    @jobs.job(max_attempts=1, group="acme")
    def call() -> None:
        assert current_job().is_last_attempt()
        current_job().step("note", int)
        raise Throttle("1h") from OSError("status 429")

    handle = call.enqueue()
    with running_worker(jobs):
        until(lambda: "snoozed" in dict(server.history(handle)))
    assert "OSError: status 429" in str(server.history(handle))


def test_throttle_takes_the_text_of_retry_after():
    date = email.utils.formatdate(time.time() + 3600, usegmt=True)
    assert Throttle(date).delay_ms == pytest.approx(Throttle("3600").delay_ms, abs=DEADLINE * 1000)


APP = """
import asyncio, os, time
from windlass_queue import Dead, Windlass
jobs = Windlass()

@jobs.job
def fail():
    raise Dead(str(os.getpid()))

@jobs.job
async def export():
    await asyncio.to_thread(lambda: print("exporting", flush=True) or time.sleep(600))
"""


def test_isolated_process_is_replaced_after_a_failure(jobs, server, start_worker, tmp_path):
    def process_of_failure():
        handle = fail.enqueue()
        until(lambda: handle.status().state == "dead")
        return server.history(handle)[0][1]

    (tmp_path / "app.py").write_text(APP)
    fail = jobs.job(kind="fail")(lambda: None)
    worker = start_worker(server, "app:jobs", "--isolate", "--concurrency", "1", cwd=tmp_path)
    first = process_of_failure()
    assert "two releases" not in worker.log()
    (tmp_path / "app.py").touch()
    assert len({first, process_of_failure(), process_of_failure()}) == 3
    assert "app.py has changed since the worker started" in worker.log()


def test_process_does_not_wait_for_the_thread_of_a_released_job(jobs, server, start_worker, tmp_path):
    (tmp_path / "app.py").write_text(APP)
    handle = jobs.job(kind="export")(lambda: None).enqueue()
    worker = start_worker(server, "app:jobs", "--stop-timeout", "0", cwd=tmp_path)
    until(lambda: "exporting" in worker.log())
    worker.process.terminate()
    assert (worker.wait(), handle.status().state, "after its worker stopped" in worker.log()) == (0, "ready", False)
