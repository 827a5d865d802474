"""Killed subprocesses, forks and branches of `asyncio.gather` must not change the outcome of a job."""

import asyncio

import pytest
from apps import forking
from support import DEADLINE, running_worker, started, until

from windlass_queue import Snooze

FORKING = "apps.forking:jobs"
uses_sample = pytest.mark.usefixtures("sample_uses_the_server")


@uses_sample
def test_step_whose_subprocess_a_stop_kills_runs_again(server, start_worker, tmp_path):
    worker = start_worker(server, FORKING, "--stop-timeout", "0")
    handles = [forking.in_step.enqueue(how, tmp_path / how) for how in ("run", "system")]
    until(lambda: (tmp_path / "run").exists() and (tmp_path / "system").exists())
    worker.process.terminate()
    assert worker.wait() == 0
    start_worker(server, FORKING)
    assert [handle.result(DEADLINE) for handle in handles] == [2, 2]


@uses_sample
def test_step_whose_subprocess_a_timeout_kills_runs_again(server, start_worker, trace):
    start_worker(server, FORKING)
    assert forking.in_step.using(timeout=2).enqueue("run", trace).result(DEADLINE) >= 2


@uses_sample
def test_cancelled_job_whose_subprocess_is_killed_does_not_succeed(server, start_worker, trace):
    start_worker(server, FORKING)
    handle = forking.without_step.enqueue(trace)
    started(trace)
    handle.cancel()
    until(lambda: server.job(handle)["ended_at"])
    assert handle.status().state == "cancelled"


@uses_sample
@pytest.mark.parametrize("flags", [[], ["--isolate"]], ids=["shared", "isolated"])
def test_fork_that_leaves_its_handler_exits_and_reports_nothing(server, start_worker, flags):
    start_worker(server, FORKING, "--concurrency", "1", *flags)
    for job in (forking.in_handler, forking.in_coroutine, forking.in_saved_step):
        assert [job.enqueue(ending).result(DEADLINE) for ending in ("return", "exit", "raise")] == [0, 7, 1]


@pytest.mark.parametrize("error", [ValueError("failed"), Snooze(0)], ids=["error", "snooze"])
def test_branches_of_gather_end_before_the_retry_and_background_tasks_go_on(jobs, error):
    events, background = [], []

    async def branch():
        try:
            await asyncio.sleep(600)
        finally:
            await asyncio.sleep(0.3)
            events.append("cleaned up")

    async def fail():
        await asyncio.sleep(0)
        raise error

    async def serve():
        await asyncio.gather(stop.wait(), stop.wait())

    @jobs.job(backoff="fixed:1ms")
    async def fan_out() -> tuple[list[str], bool]:
        if not background:
            background.append(asyncio.create_task(serve()))
            await asyncio.gather(branch(), asyncio.gather(branch()), fail())
        seen = list(events), background[0].done()
        stop.set()
        await background[0]
        return seen

    stop = asyncio.Event()
    with running_worker(jobs):
        assert fan_out.enqueue().result(DEADLINE) == (["cleaned up"] * 2, False)
