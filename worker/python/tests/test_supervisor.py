"""The command `windlass-worker` and its child processes."""

import multiprocessing
import os
import signal
import threading
import time

import pytest
from apps import sample
from support import DEADLINE, is_running, started, until

from windlass_queue import JobFailed

SAMPLE = "apps.sample:jobs"
PATCHED_BY_GEVENT = """
import sys, types
sys.modules["gevent.monkey"] = types.SimpleNamespace(is_module_patched=lambda name: True)
jobs = Windlass()
"""

pytestmark = pytest.mark.usefixtures("sample_uses_the_server")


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


def test_three_stops_use_no_attempt_with_release_on_stop(server, start_worker, trace):
    handle = sample.wait_for_stop.using(max_attempts=1).enqueue(trace)
    for count in (1, 2, 3):
        worker = start_worker(server, SAMPLE, "--stop-timeout", "100ms", "--release-on-stop")
        started(trace, count)
        worker.process.terminate()
        assert worker.wait() == 0
        job = server.job(handle)
        assert (job["state"], job["attempt"], job["crashes"]) == ("ready", 0, 0)


def test_ctrl_c_lets_running_jobs_finish(server, start_worker, trace, gate):
    worker = start_worker(server, SAMPLE, "--stop-timeout", "never")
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
    error = "the job ran longer than its timeout of 2000 ms; its handler had not stopped 1 s later and was abandoned"
    error += "\nIt may still be running; with isolate=True or --isolate, the job has a process to itself."
    [(outcome, text)] = server.history(stuck)
    assert (stuck.status().state, outcome, text.partition("\n--- log ---")[0]) == ("dead", "failed", error)


def test_child_that_holds_the_gil_after_a_timeout_is_killed(server, start_worker, trace, gate):
    start_worker(server, SAMPLE, "--stuck-timeout", "1s")
    neighbour = sample.wait_for.enqueue(gate, trace)
    child = started(trace)[0]
    handle = sample.hold_gil.using(timeout=2, max_attempts=1).enqueue(600, trace)
    with pytest.raises(JobFailed, match="is dead.*timeout of 2000 ms"):
        handle.result(DEADLINE)
    gate.touch()
    assert (neighbour.result(DEADLINE) != child, neighbour.status().attempt) == (True, 1)


def test_job_that_holds_the_gil_is_not_killed_for_a_neighbour_and_uses_up_no_waiting_job(
    server, start_worker, tmp_path, trace, gate
):
    start_worker(server, SAMPLE, "--stuck-timeout", "1s", "--lease", "4s")
    holder = sample.hold_gil_until.enqueue(tmp_path / "hold", gate, trace)
    child = started(trace)[0]
    neighbour = sample.touch_and_wait.using(timeout=2, max_attempts=1).enqueue(tmp_path / "hold")
    started(trace, 2)
    waiting = sample.pid.using(max_attempts=1).enqueue()
    until(lambda: neighbour.status().state == "dead")
    assert "this job or another one held the GIL" in server.history(neighbour)[0][1]
    gate.touch()
    assert (holder.result(DEADLINE), len(started(trace))) == (child, 2)
    assert waiting.result(DEADLINE)


def test_crash_names_the_signal_kills_subprocesses_and_spares_jobs_that_had_not_started(server, start_worker, trace):
    start_worker(server, SAMPLE)
    gathered = sample.gather.enqueue(1)
    until(lambda: gathered.status().state == "running")
    crash = sample.crash.using(max_attempts=1).enqueue(trace)
    with pytest.raises(JobFailed, match="its process was ended by signal 11"):
        crash.result(DEADLINE)
    assert (server.history(gathered)[0][0], server.job(gathered)["crashes"]) == ("snoozed", 0)
    until(lambda: not any(map(is_running, started(trace, 2))))


def test_replacement_starts_at_once_and_shares_the_slots_of_its_predecessor(server, start_worker, trace, gate):
    start_worker(server, SAMPLE, "--max-jobs", "2", "--concurrency", "2")
    long = sample.wait_for.enqueue(gate, trace)
    old = started(trace)[0]
    assert sample.pid.enqueue().result(DEADLINE) == old
    handles = sample.jobs.enqueue_many([sample.wait_for.job(gate, trace)] * 2)
    assert started(trace, 2)[1] != old
    assert sorted(handle.status().state for handle in handles) == ["ready", "running"]
    gate.touch()
    assert long.result(DEADLINE) == old


def test_burst_is_spread_over_the_processes(proxy, start_worker, trace, gate):
    fetches, are_both_waiting = set(), threading.Event()

    def hold_back_first_fetches(path, body):
        if path == "/fetch" and not are_both_waiting.is_set():
            fetches.add(body["worker"])
            are_both_waiting.wait(DEADLINE)
        elif path == "/fetch":
            # Each process must have had its first answer, however slow the machine is.
            started(trace, 2)

    proxy.fault = hold_back_first_fetches
    start_worker(proxy, SAMPLE, "--processes", "2")
    until(lambda: len(fetches) == 2)
    sample.jobs.enqueue_many([sample.wait_for.job(gate, trace)] * 9)
    are_both_waiting.set()
    assert len(set(started(trace, 9))) == 2
    assert {body["count"] for body in proxy.bodies("/fetch") if body["wait_ms"]} == {1}


def test_stop_timeout_tells_handlers_ends_subprocesses_and_repeats_no_job_with_one_attempt(
    server, start_worker, tmp_path, trace
):
    worker = start_worker(server, SAMPLE, "--stop-timeout", "100ms")
    once = sample.run_subprocess.using(max_attempts=1).enqueue(trace)
    told = sample.wait_for_stop.enqueue(trace, tmp_path / "told")
    pids = started(trace, 2)
    worker.process.terminate()
    assert worker.wait() == 0
    reason = "the worker stopped before the job finished, and the job has only one attempt"
    assert (once.status().state, once.status().reason) == ("dead", reason)
    assert (told.status().state, told.status().attempt, (tmp_path / "told").exists()) == ("ready", 0, True)
    until(lambda: not any(map(is_running, pids)))


def test_child_survives_a_task_that_exits_and_its_forks_can_be_terminated(server, start_worker):
    start_worker(server, "./apps/sample.py")
    child = sample.pid.enqueue().result(DEADLINE)
    with pytest.raises(JobFailed, match="SystemExit"):
        sample.exit_in_task.enqueue().result(DEADLINE)
    assert sample.start_method.enqueue().result(DEADLINE) == multiprocessing.get_all_start_methods()[0]
    assert sample.terminate_fork.enqueue().result(DEADLINE) == -signal.SIGTERM
    assert sample.pid.enqueue().result(DEADLINE) == child


@pytest.mark.parametrize(
    ("source", "arguments", "status", "message"),
    [
        ("import not_installed", ["app:jobs", "--processes", "3"], 1, "Traceback"),
        ("", ["ap:jobs"], 1, "there is no module ap in"),
        ("jobs = Windlass()", ["app:queue"], 1, "write app:jobs"),
        ("jobs = Windlass()", ["app:jobs"], 1, "the application has no jobs"),
        (PATCHED_BY_GEVENT, ["app:jobs"], 1, "gevent has patched this process"),
        ("", ["app:jobs", "--max-memory", "512"], 2, "write it with a unit"),
        ("", ["app:jobs", "--queues", "mail=x"], 2, "write it as urgent=10"),
    ],
)
def test_mistake_ends_the_command_with_one_message(server, start_worker, tmp_path, source, arguments, status, message):
    (tmp_path / "app.py").write_text(f"from windlass_queue import Windlass\n{source}\n")
    worker = start_worker(server, *arguments, cwd=tmp_path)
    assert (worker.wait(), worker.log().count(message)) == (status, 1)
    assert message == "Traceback" or "Traceback" not in worker.log()


@pytest.mark.parametrize(
    ("job", "flags"),
    [(sample.check_subprocess, []), (sample.check_subprocess_in_thread, []), (sample.check_subprocess, ["--isolate"])],
)
def test_stop_signal_to_every_process_uses_no_attempt(server, start_worker, trace, job, flags):
    worker = start_worker(server, SAMPLE, *flags)
    handle = job.enqueue(trace)
    # systemd signals every process of a service, whatever its process group.
    for pid in (worker.process.pid, *started(trace, 2)):
        os.kill(pid, signal.SIGTERM)
    assert (worker.wait(), handle.status().state, handle.status().attempt) == (0, "ready", 0)


def test_isolated_process_waits_for_a_worker_that_notices_the_stop_signal_late(server, start_worker, trace):
    worker = start_worker(server, SAMPLE, "--isolate")
    handle = sample.check_subprocess.enqueue(trace)
    for pid in started(trace, 2):
        os.kill(pid, signal.SIGTERM)
    time.sleep(0.3)
    worker.process.terminate()
    assert (worker.wait(), handle.status().state, handle.status().attempt) == (0, "ready", 0)


def test_killed_subprocess_fails_the_attempt_during_a_stop(server, start_worker, trace):
    worker, handle = start_worker(server, SAMPLE), sample.check_subprocess.using(backoff="fixed:1h").enqueue(trace)
    subprocess = started(trace, 2)[1]
    worker.process.terminate()
    until(lambda: "stopping" in worker.log())
    os.kill(subprocess, signal.SIGKILL)
    assert (worker.wait(), handle.status().state) == (0, "retrying")


def test_subprocess_that_ends_without_a_stop_fails_the_attempt(server, start_worker, trace):
    start_worker(server, SAMPLE)
    handle = sample.check_subprocess.using(backoff="fixed:1h").enqueue(trace)
    os.kill(started(trace, 2)[1], signal.SIGTERM)
    until(lambda: handle.status().state == "retrying")
    assert handle.status().attempt == 1


def test_ctrl_c_spares_a_subprocess_and_sigkill_ends_it(server, start_worker, trace):
    worker = start_worker(server, SAMPLE, "--stop-timeout", "never")
    sample.check_subprocess.enqueue(trace)
    subprocess = started(trace, 2)[1]
    os.killpg(worker.process.pid, signal.SIGINT)
    until(lambda: "stopping" in worker.log())
    assert is_running(subprocess)
    worker.kill()
    until(lambda: not is_running(subprocess))
