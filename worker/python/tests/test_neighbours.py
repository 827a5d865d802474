"""A job must not suffer from other jobs, from its own earlier attempt, or from an outage."""

import asyncio
import os
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from apps import neighbours, sample
from support import DEADLINE, is_running, running_worker, started, until

import windlass_queue._transport.outages as _outages
from windlass_queue import JobFailed, StoreFull, Unreachable, Windlass, current_job
from windlass_queue._transport.connection import Connection

SAMPLE, NEIGHBOURS = "apps.sample:jobs", "apps.neighbours:jobs"
uses_sample = pytest.mark.usefixtures("sample_uses_the_server")


@pytest.mark.parametrize("own_executor", [False, True])
@pytest.mark.parametrize("ending", ["timeout", "error"])
def test_retry_waits_for_the_thread_of_a_coroutine(jobs, own_executor, ending):
    events, executor = [], ThreadPoolExecutor() if own_executor else None

    def work():
        events.append("start")
        if len(events) == 1:
            time.sleep(2)
        events.append("end")

    @jobs.job(timeout=1 if ending == "timeout" else None, max_attempts=5, backoff="fixed:1ms")
    async def offload() -> None:
        pending = asyncio.get_running_loop().run_in_executor(executor, work) if executor else asyncio.to_thread(work)
        await asyncio.wait_for(pending, 1 if ending == "error" else None)

    with running_worker(jobs):
        offload.enqueue().result(DEADLINE)
    assert events[:4] == ["start", "end", "start", "end"]


@uses_sample
@pytest.mark.parametrize("job", [neighbours.await_subprocess, neighbours.block_on_subprocess], ids=["async", "def"])
def test_timeout_ends_the_subprocesses_of_a_shared_handler_before_its_retry(server, start_worker, trace, gate, job):
    start_worker(server, NEIGHBOURS)
    other_trace = trace.with_name("other")
    other = neighbours.need_subprocess.enqueue(gate, other_trace)
    until(other_trace.exists)
    assert (job.enqueue(trace).result(DEADLINE), len(started(trace))) == ([], 1)
    gate.touch()
    other.result(DEADLINE)


@uses_sample
def test_error_names_a_subprocess_that_outlives_a_failed_handler(server, start_worker, trace):
    worker = start_worker(server, SAMPLE, "--stuck-timeout", "200ms")
    handle = sample.fail_beside_subprocess.enqueue(trace)
    until(lambda: handle.status().state == "dead")
    [(_, error)] = server.history(handle)
    assert f"its subprocess {started(trace)[1]} was still running 0.2 s later; with isolate=True" in error
    worker.process.terminate()
    until(lambda: not any(map(is_running, started(trace))))


@uses_sample
def test_thread_of_an_isolated_job_does_not_crash_the_next_job(server, start_worker, tmp_path):
    start_worker(server, NEIGHBOURS, "--concurrency", "1")
    first = neighbours.use_executor.enqueue().result(DEADLINE)
    assert neighbours.leave_thread.enqueue(tmp_path / "a", None).result(DEADLINE) == first
    assert neighbours.open_gate.enqueue(tmp_path / "a").result(DEADLINE) != first
    # Libraries keep daemon threads, so such a process is reused.
    neighbours.leave_thread.enqueue(tmp_path / "b", True).result(DEADLINE)
    with pytest.raises(JobFailed, match="signal 11.*an earlier job had left the thread 'left'"):
        neighbours.open_gate.enqueue(tmp_path / "b").result(DEADLINE)


@uses_sample
def test_ctrl_c_does_not_reach_the_subprocess_of_a_handler(server, start_worker, trace, gate):
    worker = start_worker(server, NEIGHBOURS, "--stop-timeout", "never")
    handle = neighbours.need_subprocess.enqueue(gate, trace)
    started(trace)
    os.killpg(worker.process.pid, signal.SIGINT)
    until(lambda: "stopping" in worker.log())
    gate.touch()
    assert (worker.wait(), handle.status().state) == (0, "succeeded")


@uses_sample
@pytest.mark.parametrize("killed", ["supervisor", "group", "group of isolated jobs"])
def test_process_that_holds_the_gil_ends_with_its_killed_worker(server, start_worker, trace, gate, killed):
    isolate = ["--isolate"] if "isolated" in killed else []
    worker = start_worker(server, SAMPLE, "--stop-timeout", "never", *isolate)
    sample.run_subprocess.enqueue(trace)
    started(trace)
    sample.hold_gil_until.enqueue(trace, gate, trace)
    pids = started(trace, 3)
    (os.kill if killed == "supervisor" else os.killpg)(worker.process.pid, signal.SIGKILL)
    until(lambda: not any(map(is_running, pids)))


@uses_sample
def test_wait_for_the_gil_does_not_count_towards_the_timeout(server, start_worker, tmp_path, trace, gate):
    start_worker(server, SAMPLE)
    holder = sample.hold_gil_until.using(timeout=4, max_attempts=1).enqueue(tmp_path / "hold", gate, trace)
    victim = sample.wait_for.using(timeout=4, max_attempts=1).enqueue(gate, trace)
    started(trace, 2)
    (tmp_path / "hold").touch()
    started(trace, 3)
    time.sleep(5)
    gate.touch()
    victim.result(DEADLINE)
    until(lambda: holder.status().state == "dead")
    assert "Its process was blocked for" in server.history(holder)[0][1]


def test_wait_for_a_blocked_event_loop_does_not_count_towards_the_timeout(jobs):
    has_started, has_blocked = threading.Event(), asyncio.Event()

    @jobs.job(timeout=3, max_attempts=1)
    async def victim() -> None:
        has_started.set()
        await has_blocked.wait()

    @jobs.job(timeout=3, max_attempts=1)
    async def blocker() -> None:
        time.sleep(4)  # noqa: ASYNC251
        has_blocked.set()

    with running_worker(jobs):
        handle = victim.enqueue()
        assert has_started.wait(DEADLINE)
        with pytest.raises(JobFailed, match="timeout"):
            blocker.enqueue().result(DEADLINE)
        handle.result(DEADLINE)


@pytest.mark.parametrize("fault", [(413, b"<html>"), (500, {"code": "store_failed", "detail": "another owner"})])
def test_step_is_not_repeated_after_a_passing_refusal(proxy, fault):
    jobs, runs = Windlass(proxy.url), []
    handle = jobs.job(kind="order", max_attempts=1)(lambda: current_job().step("charge", runs.append, 1)).enqueue()
    proxy.fail_once(f"/jobs/{handle.id}/steps/charge", fault)
    with running_worker(jobs):
        handle.result(DEADLINE)
    assert runs == [1]


def test_step_that_is_too_large_for_a_proxy_is_not_repeated(proxy, monkeypatch):
    monkeypatch.setattr(_outages, "PROXY_REFUSAL_TIME", 0.1)
    jobs, runs = Windlass(proxy.url), []
    handle = jobs.job(kind="order")(lambda: current_job().step("charge", runs.append, 1)).enqueue()
    proxy.fault = lambda path, _: (413, b"<html>") if path.endswith("/charge") else None
    with running_worker(jobs), pytest.raises(JobFailed, match="'charge' has run, but its 4 bytes cannot be saved"):
        handle.result(DEADLINE)
    assert runs == [1]


def test_handlers_that_enqueue_outlast_an_outage_of_their_own_server(proxy, server):
    jobs, other, ends = Windlass(proxy.url, timeout="500ms"), Windlass("127.0.0.1:1", timeout="100ms"), []
    child = jobs.job(kind="child", queue="unserved")(lambda: None)

    def in_thread():
        with pytest.raises(Unreachable):
            other.publish("topic")
        child.enqueue()

    async def coroutine():
        await child.aenqueue()

    def workflow():
        jobs.chain(child.job()).start()

    async def aworkflow():
        await jobs.chain(child.job()).astart()

    def fail(path, _):
        if path in ("/jobs", "/jobs/batch", "/workflows"):
            ends.append(time.monotonic() + 5)
            return (502, b"<html>") if time.monotonic() < ends[0] else None

    handles = [jobs.job(max_attempts=1, timeout=4)(it).enqueue() for it in (in_thread, coroutine, workflow, aworkflow)]
    proxy.fault = fail
    with running_worker(jobs, queues="default"):
        until(lambda: all(server.job(handle)["ended_at"] for handle in handles))
    assert [server.history(handle) for handle in handles] == [[("succeeded", "")]] * 4
    assert len(server.jobs("unserved")) == 4


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    ("responses", "expected"),
    [
        (["outage", "outage"], None),
        (["doubt", "outage", "outage"], None),
        (["outage", "quota"], StoreFull),
        (["doubt", "outage", "quota"], Unreachable),
    ],
    ids=["outage", "doubt and outage", "quota", "doubt and quota"],
)
def test_handler_waits_for_the_database_and_is_told_that_nothing_was_stored_only_without_doubt(
    proxy, monkeypatch, is_async, responses, expected
):
    # Each try ends its request, so only the handler's wait can connect them.
    monkeypatch.setattr(Connection, "_repeat", lambda _, send, *args, **kwargs: send(DEADLINE))
    jobs, left = Windlass(proxy.url, timeout=DEADLINE), list(responses)
    child = jobs.job(kind="child", queue="unserved")(lambda: None)

    def respond(path, _):
        if path in ("/jobs", "/jobs/batch") and left:
            cause = left.pop(0)
            code = "unavailable" if cause == "doubt" else "store_full"
            return 503, {"code": code, "detail": cause, "reason": "database_unavailable" if cause == "outage" else code}

    @jobs.job(max_attempts=1)
    async def parent() -> str:
        proxy.fault = respond
        try:
            await (child.aenqueue() if is_async else asyncio.to_thread(child.enqueue))
        except Unreachable as error:
            return type(error).__name__
        return ""

    handle = parent.enqueue()
    with running_worker(jobs, queues="default"):
        assert (handle.result(DEADLINE), left) == (expected.__name__ if expected else "", [])


@uses_sample
@pytest.mark.parametrize("stops", [False, True])
def test_handler_with_an_unconfirmed_lease_is_stopped_only_on_request(proxy, start_worker, tmp_path, trace, stops):
    worker = start_worker(proxy, SAMPLE, "--lease", "2s", *(["--stop-unconfirmed"] if stops else []))
    sample.wait_for_stop.enqueue(trace, tmp_path / "told")
    started(trace)
    proxy.fault = lambda path, body: (502, b"<html>")
    if stops:
        until((tmp_path / "told").exists)
    else:
        until(lambda: "have not been confirmed for 2 s" in worker.log())
        time.sleep(1)
        assert not (tmp_path / "told").exists()
