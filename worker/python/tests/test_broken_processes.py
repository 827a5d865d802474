"""A worker that can no longer do its work neither charges jobs for that nor repeats them."""

import os
import signal
import threading

import pytest
from apps import fragile
from support import DEADLINE, is_running, running_worker, until

from windlass_queue import Windlass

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
