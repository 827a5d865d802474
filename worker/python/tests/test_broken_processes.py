"""A worker that can no longer do its work neither charges jobs for that nor repeats them."""

import os
import shutil
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from apps import fragile, sample
from support import DEADLINE, is_running, running_worker, started, until

from windlass_queue import JobFailed, Windlass

APP = "apps.fragile:jobs"

uses_the_server = pytest.mark.usefixtures("sample_uses_the_server")


@uses_the_server
def test_isolated_process_finishes_its_job_and_is_replaced_when_its_lifespan_fails(server, start_worker):
    start_worker(server, APP, "--isolate", "--concurrency", "1")
    first, was_open = fragile.cancel_lifespan.enqueue(1).result(DEADLINE)
    assert was_open
    second, _ = fragile.cancel_lifespan.enqueue(2).result(DEADLINE)
    third, is_open = fragile.process.enqueue().result(DEADLINE)
    assert is_open and len({first, second, third}) == 3
    until(lambda: not is_running(first) and not is_running(second))


@uses_the_server
def test_job_uses_no_attempt_if_its_isolated_process_dies_before_the_handler_starts(server, start_worker):
    start_worker(server, APP, "--isolate", "--concurrency", "1")
    idle, _ = fragile.process.enqueue().result(DEADLINE)
    os.kill(idle, signal.SIGSTOP)
    handle = fragile.process.enqueue()
    until(lambda: handle.status().state == "running")
    os.kill(idle, signal.SIGKILL)
    assert handle.result(DEADLINE)[0] != idle


@uses_the_server
def test_worker_refuses_a_memory_limit_that_no_isolated_job_could_meet(server, start_worker):
    handle = fragile.process.enqueue()
    worker = start_worker(server, APP, "--isolate", "--max-memory", "16MiB")
    assert worker.wait() == 1 and "raise --max-memory above 16 MiB" in worker.log()
    assert (handle.status().state, handle.status().attempt) == ("ready", 0)


@uses_the_server
def test_worker_takes_no_jobs_while_no_isolated_process_can_start(server, start_worker, gate):
    worker = start_worker(server, APP, "--isolate", OUTAGE_FILE=str(gate))
    until(lambda: "started" in worker.log())
    gate.touch()
    handle = fragile.process.enqueue()
    until(lambda: "no worker takes jobs" in server.job(handle)["reason"])
    gate.unlink()
    assert handle.result(DEADLINE)[1]


@uses_the_server
def test_process_without_file_descriptors_is_replaced(server, start_worker):
    start_worker(server, APP, "--concurrency", "1")
    leaking = fragile.leak_files.enqueue().result(DEADLINE)
    until(lambda: not is_running(leaking))
    assert fragile.process.enqueue().result(DEADLINE)[0] != leaking


def test_job_is_not_repeated_while_only_fetches_reach_the_server(server, proxy):
    proxy.fault = lambda path, _: (502, b"Bad Gateway") if path in ("/heartbeat", "/reports") else None
    jobs, runs, resumed = Windlass(proxy.url), [], threading.Event()
    handle = jobs.job(kind="invoice", max_attempts=1)(lambda: runs.append(1)).enqueue()
    resume = jobs.job(kind="resume")(lambda: resumed.set())
    with running_worker(jobs):
        until(lambda: len(runs) > 1 or handle.status().state == "dead")
        proxy.fault = lambda *_: None
        resume.enqueue()
        assert resumed.wait(DEADLINE)
    assert runs == [1]


@uses_the_server
@pytest.mark.parametrize("flags", [[], ["--isolate"]])
def test_timeout_records_where_the_handler_was(server, start_worker, flags):
    start_worker(server, APP, *flags)
    for job_type, function in [(fragile.hang, "wait_for_analyser"), (fragile.hang_in_coroutine, "ask_clinic")]:
        with pytest.raises(JobFailed, match="timeout"):
            (handle := job_type.enqueue()).result(DEADLINE)
        assert f"in {function}" in server.history(handle)[0][1].partition("--- log ---")[2]


@uses_the_server
def test_crash_logs_where_the_handler_was(server, start_worker, trace):
    worker = start_worker(server, "apps.sample:jobs", "--isolate")
    with pytest.raises(JobFailed, match="signal 11"):
        sample.crash.using(max_attempts=1).enqueue(trace).result(DEADLINE)
    assert " in crash\n" in worker.log()


@uses_the_server
@pytest.mark.parametrize("flags", [[], ["--isolate"]])
def test_hangup_of_all_processes_lets_jobs_finish(server, start_worker, trace, gate, flags):
    previous = signal.signal(signal.SIGHUP, signal.SIG_DFL)  # The tests may run under `nohup`.
    worker = start_worker(server, "apps.sample:jobs", *flags)
    signal.signal(signal.SIGHUP, previous)
    handle = sample.wait_for.using(max_attempts=1).enqueue(gate, trace)
    for pid in (*started(trace), worker.process.pid):
        os.kill(pid, signal.SIGHUP)
    until(lambda: "stopping; running jobs have" in worker.log())
    gate.touch()
    assert (worker.wait(), handle.status().state) == (0, "succeeded")


@uses_the_server
def test_supervisor_reaps_orphans_as_process_1(server, request):
    unshare = ["unshare", "--map-root-user", "--pid", "--fork", "--mount-proc", "--kill-child"]
    if not shutil.which("unshare") or subprocess.run([*unshare, "true"], check=False).returncode:
        pytest.skip("this user cannot create a PID namespace")
    command = [*unshare, Path(sys.executable).with_name("windlass-worker"), APP]
    worker = subprocess.Popen(command, cwd=Path(__file__).parent, env=os.environ | {"WINDLASS_URL": server.url})
    request.addfinalizer(lambda: (worker.kill(), worker.wait()))
    orphan = fragile.leave_orphan.enqueue().result(DEADLINE)
    until(lambda: not fragile.exists.enqueue(orphan).result(DEADLINE))
