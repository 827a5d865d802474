"""The last lines that a handler has logged are stored with the error of a failed attempt."""

import asyncio
import logging
import re
import threading

import pytest
from support import DEADLINE, running_worker, until

from windlass_queue import AttemptLogHandler, Dead, JobFailed, current_job, current_jobs

log = logging.getLogger("shop")


@pytest.fixture
def captured():
    handler = AttemptLogHandler()
    logging.root.addHandler(handler)
    log.setLevel("INFO")
    yield
    log.setLevel("NOTSET")
    logging.root.removeHandler(handler)


def stored_error(server, handle):
    return until(lambda: (job := server.job(handle))["state"] == "dead" and job)["attempts"][0]["error"]


def failure(server, handle):
    """Returns the error of a job, and its log lines without their times."""
    error, _, lines = stored_error(server, handle).partition("\n--- log ---\n")
    return error, [re.sub(r"^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z ", "@", line) for line in lines.splitlines()]


def test_concurrent_handlers_keep_their_own_lines(server, jobs, captured):
    everyone = threading.Barrier(4, timeout=DEADLINE)

    @jobs.job
    def threaded(n: int) -> None:
        current_job().log(f"before {n}")
        everyone.wait()
        log.warning("after %d", n)
        raise Dead("refused")

    @jobs.job
    async def coroutine(n: int) -> None:
        await asyncio.to_thread(log.info, "before %d", n)
        await asyncio.to_thread(everyone.wait)
        log.warning("after %d", n)
        raise Dead("refused")

    handles = jobs.enqueue_many([threaded.job(0), threaded.job(1), coroutine.job(2), coroutine.job(3)])
    with running_worker(jobs):
        log.warning("outside a handler")
        for n, handle in enumerate(handles):
            assert failure(server, handle) == ("refused", [f"@INFO before {n}", f"@WARN after {n}"])


def test_logging_is_not_captured_by_default(server, jobs):
    @jobs.job
    def charge() -> None:
        log.error("the password is hunter2")
        raise Dead("refused")

    with running_worker(jobs):
        assert stored_error(server, charge.enqueue()) == "refused"


def test_long_error_and_long_log_keep_their_ends_within_the_limit(server, jobs):
    @jobs.job(max_attempts=1)
    def noisy() -> None:
        for n in range(1000):
            current_job().log(f"第 {n} 行")
        current_job().log("start" + "é" * 9000 + "\n--- log ---\nend \ud800")
        raise ValueError("错" * 9000 + "\n--- log ---\nquoted")

    with running_worker(jobs):
        handle = noisy.enqueue()
        error, lines = failure(server, handle)
    stored = stored_error(server, handle)
    assert 16_000 < len(stored.encode()) <= 16 * 1024 and len(stored.encode()) - len(error.encode()) <= 4096 + 13
    assert error.startswith("ValueError: 错") and error.endswith("错\n --- log ---\nquoted\n")
    assert lines[0].startswith("@INFO 第") and lines[-6] == "@INFO 第 999 行" and lines[-5].startswith("@INFO starté")
    assert lines[-2:] == ["  --- log ---", "  end \\ud800"]


def test_records_of_a_handler_for_many_jobs_go_to_each_job(server, jobs, captured):
    @jobs.many(max_jobs=2, max_wait=DEADLINE)
    def index(items: list[int]) -> None:
        log.info("%d items", len(items))
        for item, job in zip(items, current_jobs(), strict=True):
            job.log(item)
        raise Dead("refused")

    handles = jobs.enqueue_many([index.job(0), index.job(1)])
    with running_worker(jobs):
        for n, handle in enumerate(handles):
            assert failure(server, handle)[1] == ["@INFO 2 items", f"@INFO {n}"]


def test_worker_process_captures_records_and_still_writes_its_own_log(server, jobs, start_worker):
    @jobs.job(max_attempts=1)
    def charge() -> None: ...

    worker = start_worker(server, "apps.logged:jobs")
    error, lines = failure(server, charge.enqueue())
    assert error.startswith("ConnectionError: refused") and lines == ["@INFO charging"]
    assert "shop: charging" in worker.log()


def test_fake_has_the_error_without_log_lines(jobs, windlass_fake):
    @jobs.job
    def charge() -> None:
        current_job().log("charging")
        raise Dead("refused")

    handle = charge.enqueue()
    windlass_fake.run_all(jobs, raise_errors=False)
    with pytest.raises(JobFailed, match=r"refused\Z"):
        handle.result()
