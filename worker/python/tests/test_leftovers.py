"""Killed subprocesses and forks must not change the outcome of a job."""

import pytest
from apps import forking
from support import DEADLINE, started, until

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
