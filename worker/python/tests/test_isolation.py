"""Jobs that have a process to themselves."""

import os
import signal

import pytest
from apps import closing, isolated, sample
from support import DEADLINE, is_running, started, until

from windlass_queue import JobFailed

SAMPLE = "apps.sample:jobs"

pytestmark = pytest.mark.usefixtures("sample_uses_the_server")


def test_crash_timeout_and_memory_limit_end_only_their_own_job(server, start_worker, tmp_path, trace, gate):
    start_worker(server, SAMPLE, "--isolate", "--max-memory", "200MiB", "--stuck-timeout", "500ms")
    healthy = sample.wait_for.using(max_attempts=1).enqueue(gate, trace)
    [survivor] = started(trace)
    killed = "was ended by signal 9"
    for job, error in [
        (sample.crash.job(trace), "its process was ended by signal 11"),
        (sample.hold_gil.using(timeout=1).job(600, trace), f"timeout of 1000 ms; its process .*{killed}"),
        (sample.leak.job(250, 600), f"exceeded the memory limit of 200 MiB and {killed}"),
    ]:
        job.max_attempts = 1
        with pytest.raises(JobFailed, match=error):
            sample.jobs.enqueue_many([job])[0].result(DEADLINE)
    until(lambda: not any(map(is_running, started(trace)[1:])))
    gate.touch()
    assert healthy.result(DEADLINE) == survivor == sample.pid.enqueue().result(DEADLINE)


def test_cancel_and_stop_interrupt_a_def_handler_and_end_its_subprocess(server, start_worker, tmp_path, trace):
    worker = start_worker(server, SAMPLE, "--isolate", "--stop-timeout", "0")
    cancelled = sample.run_subprocess.enqueue(trace, tmp_path / "cleaned up")
    started(trace)
    stopped = sample.run_subprocess.using(max_attempts=1).enqueue(trace)
    first, second = started(trace, 2)
    cancelled.cancel()
    until(lambda: cancelled.status().state == "cancelled" and not is_running(first))
    assert (tmp_path / "cleaned up").exists() and is_running(second)
    worker.process.terminate()
    assert (worker.wait(), stopped.status().state) == (0, "dead")
    until(lambda: not is_running(second))


def test_failure_ends_the_process_and_a_subprocess_that_has_left_its_group(server, start_worker, trace):
    start_worker(server, SAMPLE, "--isolate")
    with pytest.raises(JobFailed, match="ValueError: failed"):
        sample.fail_beside_subprocess.enqueue(trace).result(DEADLINE)
    until(lambda: not any(map(is_running, started(trace, 2))))


@pytest.mark.parametrize("env", [{}, {"SLOW_SENTRY": "1"}])
def test_timeout_does_not_replace_an_outcome_while_its_process_ends(server, start_worker, gate, env):
    if env:
        pytest.importorskip("sentry_sdk")
    start_worker(server, "apps.closing:jobs", **env)
    dead, retried = closing.give_up.enqueue(gate), closing.come_back.enqueue(gate)
    until(lambda: {dead.status().state, retried.status().state} <= {"dead", "retrying"})
    assert "no such patient" in server.history(dead)[0][1] and "the clinic is closed" in server.history(retried)[0][1]
    assert (dead.status().state, retried.status().state) == ("dead", "retrying")


def test_slow_sentry_does_not_use_the_timeout_of_the_next_job_in_a_process(server, start_worker):
    pytest.importorskip("sentry_sdk")
    start_worker(server, "apps.closing:jobs", "--concurrency", "1", SLOW_SENTRY="1")
    for handle in [closing.keep_process.enqueue(), closing.keep_process.enqueue()]:
        until(lambda handle=handle: handle.status().state in {"dead", "retrying"})
        assert "no such patient" in server.history(handle)[0][1]


def test_stop_does_not_replace_an_outcome_while_its_process_ends(server, start_worker, gate):
    worker = start_worker(server, "apps.closing:jobs", "--stop-timeout", "0")
    handle = closing.give_up.using(timeout="1h").enqueue(gate)
    until(gate.exists)
    worker.process.terminate()
    assert (worker.wait(), handle.status().state) == (0, "dead")


def test_isolated_kinds_have_steps_output_progress_and_the_lifespan(server, start_worker, tmp_path):
    start_worker(server, "apps.isolated:jobs", "--concurrency", "1")
    parent, own, opened_in = (nap := isolated.nap.enqueue()).result(DEADLINE)
    assert nap.output() == ["tired", "awake"]
    assert isolated.shared.enqueue().result(DEADLINE) != parent != own == opened_in
    even, odd = isolated.jobs.enqueue_many([isolated.halve.job(4), isolated.halve.job(3)])
    assert even.result(DEADLINE) == 2
    with pytest.raises(JobFailed, match="it is odd"):
        odd.result(DEADLINE)
    handle = isolated.report.enqueue(tmp_path / "cleaned up")
    until(lambda: handle.status().progress)
    handle.cancel()
    until(lambda: handle.status().state == "cancelled")
    assert (tmp_path / "cleaned up").exists()


def test_isolated_kind_survives_the_death_of_the_process_of_shared_kinds(server, start_worker, trace, gate):
    worker = start_worker(server, "apps.isolated:jobs")
    handle = isolated.wait_for.enqueue(gate, trace)
    started(trace)
    killed = isolated.shared.enqueue().result(DEADLINE)
    os.kill(killed, signal.SIGKILL)
    until(lambda: "starting another" in worker.log())
    assert isolated.shared.enqueue().result(DEADLINE) != killed
    gate.touch()
    handle.result(DEADLINE)
    worker.process.terminate()
    assert (worker.wait(), len(started(trace))) == (0, 1)


def test_isolated_job_ends_when_its_worker_is_killed(server, start_worker, trace):
    worker = start_worker(server, SAMPLE, "--isolate")
    sample.run_subprocess.enqueue(trace)
    [subprocess] = started(trace)
    worker.kill()
    until(lambda: not is_running(subprocess))


def test_worker_inside_the_application_refuses_isolated_kinds():
    with pytest.raises(ValueError, match="nap has isolate=True.*use windlass-worker"):
        isolated.jobs.worker()


@pytest.mark.parametrize("job", [isolated.call_of, isolated.isolated_call_of], ids=["shared", "isolated"])
def test_max_jobs_counts_a_call_with_many_jobs_as_one(server, start_worker, job):
    handles = isolated.jobs.enqueue_many(job.job(n) for n in range(20))
    start_worker(server, "apps.isolated:jobs", "--max-jobs", "2", "--concurrency", "1")
    pids, sizes = zip(*(handle.result(DEADLINE) for handle in handles), strict=True)
    assert (len(set(pids)), set(sizes)) == (2, {5})


def test_job_takes_the_first_free_process_and_a_later_job_the_new_one(server, start_worker, tmp_path, trace, gate):
    hold = tmp_path / "hold"
    start_worker(server, SAMPLE, "--isolate", "--concurrency", "2", SAMPLE_HOLD_IMPORT=str(hold))
    sample.wait_for.enqueue(gate, trace)
    [loaded] = started(trace)
    hold.touch()
    sample.wait_for.enqueue(tmp_path / "never", trace)
    [loading] = started(hold)
    gate.touch()
    assert started(trace, 2) == [loaded, loaded]
    hold.unlink()
    assert sample.pid.enqueue().result(DEADLINE) == loading
