"""The log, the hooks and the next attempt follow from the outcome that is reported."""

import asyncio
import contextlib
import re

import pytest
from apps import ending
from support import DEADLINE, running_worker, until

from windlass_queue import Windlass, current_job

ENDING = "apps.ending:jobs"
both_ways = pytest.mark.parametrize("flag", ["--concurrency=2", "--isolate"], ids=["shared", "isolated"])

pytestmark = pytest.mark.usefixtures("sample_uses_the_server")


def problems(worker):
    """Returns the warnings and errors, without times and ids."""
    return re.findall(r"(?m) (WARNING|ERROR) \[\d+\] windlass: (?:job \S+ )?(.*)", worker.log())


@both_ways
def test_log_says_whether_a_job_is_retried_and_has_each_line_once(server, start_worker, flag):
    worker = start_worker(server, ENDING, flag)
    for job in ending.fail, ending.ask_for_retry:
        handle = job.enqueue()
        until(lambda handle=handle: handle.status().state == "dead")
    assert problems(worker) == [
        ("ERROR", "(fail) failed in attempt 1 of 2 and will be retried"),
        ("ERROR", "(fail) failed in attempt 2 of 2 and is dead"),
        ("ERROR", "(ask_for_retry) failed in attempt 1 of 1 and is dead: the handler asked for a retry"),
    ]
    assert re.findall(r'Traceback .*\n +File ".*/(.*)"', worker.log()) == ["ending.py"] * 2
    assert worker.log().count("a line of the application") == 2


@both_ways
def test_cancellation_and_deployment_are_no_failures(server, start_worker, trace, flag):
    worker = start_worker(server, ENDING, flag, "--stop-timeout", "0")
    cancelled = ending.export.enqueue(trace)
    until(lambda: "begun" in trace.read_text())
    cancelled.cancel()
    until(lambda: cancelled.status().state == "cancelled")
    interrupted = ending.export.enqueue(trace)
    until(lambda: trace.read_text().count("begun") == 2)
    worker.process.terminate()
    assert (worker.wait(), interrupted.status().state) == (0, "ready")
    assert trace.read_text().split() == ["begun", "cancelled", "begun", "worker_stopping"]
    [(level, text)] = problems(worker)
    assert level == "WARNING" and re.fullmatch(r"\(export\) was interrupted.* returns to its queue .*", text)
    assert "(export) was cancelled" in worker.log() and "Traceback" not in worker.log()


@both_ways
def test_cancellation_stops_a_handler_outside_steps_and_then_compensates(server, start_worker, trace, flag):
    worker = start_worker(server, ENDING, flag)
    handle = ending.export.enqueue(trace, compensates=True)
    until(lambda: "begun" in trace.read_text())
    handle.cancel()
    until(lambda: handle.status().state == "cancelled")
    assert (trace.read_text().split(), problems(worker)) == (["begun", "cancelled", "compensated"], [])


@pytest.mark.parametrize("in_step", [False, True])
def test_cancellation_interrupts_no_step(server, in_step):
    app, events = Windlass(server.url, timeout=DEADLINE), []

    async def work():
        await export.handle(current_job().id).acancel()
        await asyncio.sleep(2.5 if in_step else 600)
        events.append("worked")

    @app.job
    async def export():
        job = current_job()
        await job.aon_cancel(lambda: events.append("compensated"))
        await (job.astep("work", work) if in_step else work())
        await job.asleep("rest", "1h")

    handle = export.enqueue()
    with running_worker(app):
        until(lambda: handle.status().state == "cancelled")
    assert events == ["worked"] * in_step + ["compensated"]


def test_around_sees_the_end_that_counts(server):
    seen = []

    @contextlib.contextmanager
    def around():
        with contextlib.ExitStack() as stack:
            stack.push(lambda kind, *_: seen.append(kind))
            yield

    app = Windlass(server.url, timeout=DEADLINE, around=around)

    @app.job(max_attempts=1)
    def export(cancels: bool):
        if cancels:
            export.handle(current_job().id).cancel()
        current_job().stop.wait(DEADLINE)
        if cancels:
            raise InterruptedError

    with running_worker(app, concurrency=1):
        export.enqueue(True)
        export.using(timeout="100ms").enqueue(False)
        until(lambda: len(seen) == 2)
    assert seen == [asyncio.CancelledError, TimeoutError]


def test_retry_of_an_isolated_job_sees_no_state_of_the_failed_attempt(server, start_worker):
    start_worker(server, ENDING, "--isolate", "--concurrency=1")
    assert ending.book.enqueue().result(DEADLINE) == 1


@both_ways
@pytest.mark.parametrize("snoozes", [False, True], ids=["error", "snooze"])
def test_branches_of_gather_end_before_the_next_run(server, start_worker, trace, flag, snoozes):
    start_worker(server, ENDING, flag)
    ending.fan_out.enqueue(trace, snoozes).result(DEADLINE)
    assert trace.read_text().split() == ["failed", "sent", "again", "sent"]


def test_background_tasks_go_on_after_a_failure(server):
    app, background, stop = Windlass(server.url, timeout=DEADLINE), [], asyncio.Event()

    async def serve():
        await asyncio.gather(stop.wait(), stop.wait())

    @app.job(backoff="fixed:1ms")
    async def start():
        if not background:
            background.append(asyncio.create_task(serve()))
            await asyncio.sleep(0)
            raise ConnectionError
        stop.set()
        await background[0]

    with running_worker(app):
        start.enqueue().result(DEADLINE)


@both_ways
@pytest.mark.parametrize("timeout", ["2s", "1h"], ids=["timeout", "cancellation"])
def test_stop_cancels_the_branches_of_a_failed_run(server, start_worker, trace, flag, timeout):
    start_worker(server, ENDING, flag, "--stuck-timeout=1h")
    handle = ending.leave_branch.using(timeout=timeout).enqueue(trace)
    until(trace.read_text)
    if timeout == "1h":
        handle.cancel()
    until(lambda: handle.status().state in ("dead", "cancelled"))
    is_killed = timeout == "1h" and flag == "--isolate"
    assert trace.read_text().split() == ["failed"] + ["ended"] * (not is_killed)


@both_ways
def test_failure_of_a_cancelled_job_is_not_logged_as_its_death(server, start_worker, flag):
    worker = start_worker(server, ENDING, flag)
    handle = ending.fail_after_cancellation.enqueue()
    until(lambda: handle.status().state == "cancelled")
    assert ("compensates next" in worker.log(), problems(worker)) == (True, [])
