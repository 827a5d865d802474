"""The command `windlass-worker` and its child processes."""

import os
import signal
import time
from pathlib import Path

import pytest
from apps import sample
from support import DEADLINE, until

from windlass_queue import JobFailed, Windlass
from windlass_queue._backend import redirect

SAMPLE = "apps.sample:jobs"


@pytest.fixture(autouse=True)
def sample_uses_the_server(server):
    with redirect(Windlass(server.url, timeout=DEADLINE).server):
        yield


@pytest.fixture
def trace(tmp_path):
    (tmp_path / "trace").touch()
    return tmp_path / "trace"


@pytest.fixture
def gate(tmp_path):
    return tmp_path / "gate"


def started(trace, count=1):
    """Waits until `count` handlers have started, and returns their process ids."""
    until(lambda: len(trace.read_text().split()) >= count)
    return [int(pid) for pid in trace.read_text().split()]


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


def test_handler_that_holds_the_gil_for_twenty_seconds_runs_once(server, start_worker, trace):
    start_worker(server, SAMPLE, "--processes", "2")
    handle = sample.hold_gil.enqueue(20, trace)
    assert handle.result(2 * DEADLINE) == 1
    assert (len(started(trace)), server.job(handle)["crashes"]) == (1, 0)


def test_job_of_a_killed_child_runs_elsewhere_and_other_children_go_on(server, start_worker, trace, gate):
    worker = start_worker(server, SAMPLE, "--processes", "2", "--concurrency", "1")
    first = sample.wait_for.enqueue(gate, trace)
    started(trace)
    second = sample.wait_for.enqueue(gate, trace)
    killed, survivor = started(trace, 2)
    os.kill(killed, signal.SIGKILL)
    killed_at = time.monotonic()
    replacement = started(trace, 3)[2]
    assert time.monotonic() - killed_at < 10
    gate.touch()
    assert (first.result(DEADLINE), second.result(DEADLINE)) == (replacement, survivor)
    assert (server.job(first)["crashes"], server.job(second)["crashes"]) == (1, 0)
    assert f"process {killed} was ended by signal 9" in worker.log()


def test_suspended_child_loses_its_job(server, start_worker, trace, gate):
    start_worker(server, SAMPLE, "--processes", "2", "--concurrency", "1", "--lease", "4s")
    sample.wait_for.enqueue(gate, trace)
    os.kill(started(trace)[0], signal.SIGSTOP)
    assert len(set(started(trace, 2))) == 2


def test_three_stops_use_no_attempt(server, start_worker, trace, gate):
    handle = sample.wait_for.using(max_attempts=1).enqueue(gate, trace)
    for count in (1, 2, 3):
        worker = start_worker(server, SAMPLE, "--stop-timeout", "100ms")
        started(trace, count)
        worker.process.terminate()
        assert worker.wait() == 0
        job = server.job(handle)
        assert (job["state"], job["attempt"], job["crashes"]) == ("ready", 0, 0)


def test_ctrl_c_lets_running_jobs_finish(server, start_worker, trace, gate):
    worker = start_worker(server, SAMPLE)
    handle = sample.wait_for.enqueue(gate, trace)
    started(trace)
    # A terminal signals the whole group, and a wrapper may forward the signal as well.
    os.killpg(worker.process.pid, signal.SIGINT)
    worker.process.send_signal(signal.SIGINT)
    until(lambda: "stopping" in worker.log())
    time.sleep(1)
    gate.touch()
    assert (worker.wait(), handle.status().state) == (0, "succeeded")
    assert "Traceback" not in worker.log()


@pytest.mark.parametrize("holds_gil", [False, True])
def test_repeated_signals_release_the_jobs_at_once(server, start_worker, trace, gate, holds_gil):
    worker = start_worker(server, SAMPLE, "--stop-timeout", "1h")
    handle = sample.hold_gil.enqueue(600, trace) if holds_gil else sample.wait_for.enqueue(gate, trace)
    child = started(trace)[0]
    until(lambda: worker.process.terminate() or worker.process.poll() is not None)
    until(lambda: handle.status().state == "ready")
    assert (handle.status().attempt, server.job(handle)["crashes"], is_running(child)) == (0, 0, False)


def test_child_finishes_its_job_and_ends_when_the_supervisor_is_killed(server, start_worker, trace, gate):
    worker = start_worker(server, SAMPLE)
    handle = sample.wait_for.enqueue(gate, trace)
    child = started(trace)[0]
    worker.process.kill()
    until(lambda: "the supervisor is gone" in worker.log())
    gate.touch()
    assert handle.result(DEADLINE) == child
    until(lambda: not is_running(child))


def test_child_is_replaced_after_exactly_max_jobs(server, start_worker):
    handles = sample.jobs.enqueue_many([sample.pid.job()] * 7)
    start_worker(server, SAMPLE, "--max-jobs", "3")
    pids = [handle.result(DEADLINE) for handle in handles]
    assert [pids.count(pid) for pid in dict.fromkeys(pids)] == [3, 3, 1]


def test_child_over_max_memory_finishes_its_jobs_and_is_replaced(server, start_worker, trace, gate):
    worker = start_worker(server, SAMPLE, "--max-memory", "150MiB", "--stop-timeout", "0")
    running = sample.wait_for.enqueue(gate, trace)
    child = started(trace)[0]
    assert [sample.leak.enqueue(size).result(DEADLINE) for size in (1, 1, 150)] == [child] * 3
    until(lambda: "MiB of memory" in worker.log())
    later = sample.pid.enqueue()
    gate.touch()
    assert running.result(DEADLINE) == child != later.result(DEADLINE)


def test_child_with_a_stuck_thread_finishes_its_other_jobs_and_is_replaced(server, start_worker, tmp_path, trace, gate):
    worker = start_worker(server, SAMPLE, "--stuck-timeout", "1s")
    other = sample.wait_for.enqueue(gate, trace)
    stuck = sample.wait_for.using(timeout=2, max_attempts=1).enqueue(tmp_path / "never", trace)
    child = started(trace, 2)[0]
    until(lambda: f"job {stuck.id} (wait_for) has not stopped" in worker.log())
    gate.touch()
    assert other.result(DEADLINE) == child
    until(lambda: not is_running(child))
    assert sample.pid.enqueue().result(DEADLINE) != child
    assert stuck.status().state == "dead"


def test_child_that_holds_the_gil_after_a_timeout_is_killed(server, start_worker, trace):
    start_worker(server, SAMPLE, "--stuck-timeout", "1s")
    handle = sample.hold_gil.using(timeout=4, max_attempts=1).enqueue(600, trace)
    with pytest.raises(JobFailed, match="is dead"):
        handle.result(DEADLINE)
    assert [sample.pid.enqueue().result(DEADLINE)] != started(trace)


def test_child_survives_a_task_that_exits_and_its_forks_can_be_terminated(server, start_worker):
    start_worker(server, "./apps/sample.py")
    child = sample.pid.enqueue().result(DEADLINE)
    with pytest.raises(JobFailed, match="SystemExit"):
        sample.exit_in_task.enqueue().result(DEADLINE)
    assert sample.terminate_fork.enqueue().result(DEADLINE) == -signal.SIGTERM
    assert sample.pid.enqueue().result(DEADLINE) == child


@pytest.mark.parametrize(
    ("source", "arguments", "status", "message"),
    [
        ("import not_installed", ["app:jobs", "--processes", "3"], 1, "Traceback"),
        ("", ["ap:jobs"], 1, "there is no module ap in"),
        ("jobs = Windlass()", ["app:queue"], 1, "write app:jobs"),
        ("jobs = Windlass()", ["app:jobs"], 1, "the application has no jobs"),
        ("", ["app:jobs", "--max-memory", "512"], 2, "write it with a unit"),
        ("", ["app:jobs", "--queues", "mail=x"], 2, "write it as urgent=10"),
    ],
)
def test_mistake_ends_the_command_with_one_message(server, start_worker, tmp_path, source, arguments, status, message):
    (tmp_path / "app.py").write_text(f"from windlass_queue import Windlass\n{source}\n")
    worker = start_worker(server, *arguments, cwd=tmp_path)
    assert (worker.wait(), worker.log().count(message)) == (status, 1)
    assert message == "Traceback" or "Traceback" not in worker.log()
