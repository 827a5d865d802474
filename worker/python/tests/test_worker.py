"""How the worker fetches, reports and stops."""

import asyncio
import threading
import time

import pytest
from proxy import CUT
from support import DEADLINE, running_worker, until

from windlass_queue import JobFailed, ResultGone, Windlass, current_job, current_jobs
from windlass_queue._worker import fetcher, reporter
from windlass_queue._worker.options import WorkerOptions

#: The response of a server that lacks a route.


@pytest.fixture
def jobs(proxy):
    return Windlass(proxy.url, timeout=DEADLINE)


@pytest.fixture
def runs():
    return []


@pytest.fixture
def echo(jobs, runs):
    @jobs.job
    def echo(value):
        runs.append(value)
        return value

    return echo


def states(server):
    return sorted(job["state"] for job in server.jobs())


def test_backlog_is_fetched_and_reported_in_batches_by_reused_threads(jobs, proxy, server):
    threads = set()

    @jobs.job
    def nothing():
        threads.add(threading.current_thread())

    jobs.enqueue_many([nothing.job()] * 800)
    with running_worker(jobs):
        until(lambda: len({it["id"] for body in proxy.bodies("/reports") for it in body["reports"]}) == 800)
    assert states(server) == ["succeeded"] * 800
    assert len(proxy.bodies("/fetch")) < 200 and len(proxy.bodies("/reports")) < 200
    assert len(threads) <= 16


def test_busy_worker_holds_no_more_jobs_than_it_has_slots(jobs, proxy, server, echo):
    gate = threading.Event()
    slow = jobs.job(kind="slow")(lambda: gate.wait(DEADLINE))
    jobs.enqueue_many([echo.job(0)] * 50 + [slow.job()] * 10)
    with running_worker(jobs, concurrency=3):
        until(lambda: len(proxy.bodies("/heartbeat")) >= 2 and states(server).count("succeeded") == 50)
        until(lambda: states(server).count("running") == 3)
        assert states(server).count("ready") == 7
        gate.set()


def test_worker_stops_fetching_while_too_many_outcomes_are_unreported(jobs, proxy, server, echo, runs, monkeypatch):
    monkeypatch.setattr(reporter, "REPORTS_MAX", 10)
    proxy.fault = lambda path, body: (503, {}) if path == "/reports" else None
    handles = jobs.enqueue_many(echo.job(n) for n in range(50))
    with running_worker(jobs, concurrency=2, lease=3):
        # Longer than the lease, which the heartbeats must keep for the unreported jobs.
        until(lambda: len(proxy.bodies("/heartbeat")) >= 5)
        assert 10 <= len(runs) <= 13
        proxy.fault = lambda path, body: None
        assert [handle.result(DEADLINE) for handle in handles] == list(range(50))
    assert sorted(runs) == list(range(50))


@pytest.mark.parametrize(
    "fault",
    [
        CUT,
        (500, {}),
        (429, {}),
        (200, {"reports": [{"code": "store_full", "detail": ""}]}),
        (404, {}),
        (413, {}),
    ],
    ids=["cut", "500", "429", "entry", "404 of a proxy", "size limit"],
)
def test_outcome_arrives_although_the_first_report_fails(jobs, proxy, echo, runs, fault):
    proxy.fail_once("/reports", fault)
    with running_worker(jobs):
        assert [echo.enqueue(n).result(DEADLINE) for n in (1, 2)] == [1, 2]
    assert runs == [1, 2]


def test_single_report_is_repeated_until_the_server_confirms_it(jobs, proxy, echo, runs):
    responses = [(200, {}), (204, b""), (200, []), (200, b"null")]

    def respond(path, _):
        if path == "/reports":
            return 413, b"too large"
        return responses.pop() if path.endswith("/ack") and responses else None

    proxy.fault = respond
    with running_worker(jobs):
        assert echo.enqueue(1).result(DEADLINE) == 1
    assert (runs, responses) == ([1], [])


@pytest.mark.parametrize("path", ["/fetch", "/heartbeat", "/reports", "/steps/"])
def test_worker_survives_any_response_of_a_proxy_and_keeps_its_outcomes(jobs, proxy, server, echo, runs, path):
    responses = [(200, b"<html>"), (200, []), (403, b"<html>"), (404, b""), (302, b"")]
    if path == "/steps/":
        responses.remove((200, []))

    def respond(requested, body):
        # A refused batch is followed by a request to the job's own route.
        if (path in requested or (path == "/reports" and requested.endswith("/ack"))) and responses:
            return responses.pop(0)

    @jobs.job(max_attempts=1)
    def work():
        current_job().step("once", runs.append, 2)
        until(lambda: path == "/reports" or not responses)
        return "done"

    with running_worker(jobs, lease=DEADLINE):
        assert echo.enqueue(1).result(DEADLINE) == 1
        proxy.fault = respond
        assert work.enqueue().result(DEADLINE) == "done"
    assert (runs, responses) == ([1, 2], [])


def test_retry_waits_for_a_handler_that_runs_beyond_its_timeout(jobs, server):
    events = []

    @jobs.job(timeout="100ms", max_attempts=2, backoff="fixed:1ms")
    def late() -> None:
        events.append("start")
        if len(events) == 1:
            current_job().log("still working")
            time.sleep(7)  # The server waits five seconds for a worker that does not enforce timeouts.
        events.append("end")

    with running_worker(jobs):
        handle = late.enqueue()
        until(lambda: len(events) == 4)
    assert events == ["start", "end", "start", "end"]
    outcome, error = server.history(handle)[0]
    assert (outcome, error.splitlines()[0]) == ("failed", "the job ran longer than its timeout of 100 ms")


@pytest.mark.parametrize("waits_too_long", [False, True])
def test_wait_for_the_event_loop_uses_neither_the_timeout_nor_an_attempt(jobs, server, monkeypatch, waits_too_long):
    is_blocking, gate = threading.Event(), threading.Event()

    @jobs.job
    async def block() -> None:
        is_blocking.set()
        gate.wait(DEADLINE)

    @jobs.job(max_attempts=1, timeout=2)
    async def quick() -> int:
        return 1

    with running_worker(jobs, concurrency=2):
        block.enqueue()
        assert is_blocking.wait(DEADLINE)
        monkeypatch.setattr(fetcher, "START_WAIT_MAX", 0.1 if waits_too_long else DEADLINE)
        handle = quick.enqueue()
        if waits_too_long:
            until(lambda: [outcome for outcome, _ in server.history(handle)] == ["released"])
            monkeypatch.setattr(fetcher, "START_WAIT_MAX", DEADLINE)
        else:
            until(lambda: handle.status().state == "running")
            time.sleep(2.5)
        gate.set()
        assert handle.result(DEADLINE) == 1


@pytest.mark.parametrize("style", ["thread", "coroutine"])
def test_stopping_worker_finishes_the_running_step_and_begins_no_other(jobs, server, runs, style):
    def turn(n):
        runs.append(n)
        if n == 1:
            until(lambda: current_job()._run.is_worker_stopping)

    def in_thread():
        for n in range(3):
            current_job().step(f"turn-{n}", turn, n)

    async def coroutine():
        for n in range(3):
            await current_job().astep(f"turn-{n}", turn, n)

    handle = jobs.job(max_attempts=1)(in_thread if style == "thread" else coroutine).enqueue()
    with running_worker(jobs, stop_timeout="never"):
        until(lambda: runs == [0, 1])
    assert (runs, handle.status().state, handle.status().attempt) == ([0, 1], "ready", 0)
    with running_worker(jobs):
        handle.result(DEADLINE)
    assert runs == [0, 1, 2]


def test_handler_that_returns_because_the_worker_stops_does_not_succeed(jobs, runs):
    @jobs.many(max_attempts=1)
    def send(items: list[int]) -> None:
        runs.append(items)
        current_jobs()[0].stop.wait(DEADLINE)

    handle = send.enqueue(1)
    with running_worker(jobs, stop_timeout=0):
        until(lambda: runs)
    with pytest.raises(JobFailed, match="the worker stopped before the job finished"):
        handle.result(DEADLINE)


def test_handler_that_cannot_notice_the_stop_succeeds_if_it_returns_in_time(jobs, runs):
    @jobs.job(max_attempts=1)
    def send() -> str:
        runs.append(1)
        current_job()._run.stop.wait(DEADLINE)
        return "sent"

    handle = send.enqueue()
    with running_worker(jobs, stop_timeout=0):
        until(lambda: runs)
    assert handle.result(DEADLINE) == "sent"


def test_step_is_saved_despite_a_proxy_that_confirms_it_and_outlasts_the_timeout(jobs, proxy, runs):
    @jobs.job(max_attempts=1, timeout=4)
    def order() -> None:
        current_job().step("charge", lambda: runs.append(time.monotonic()))
        current_job().sleep("nap", "1ms")

    proxy.fault = lambda path, _: (200, {}) if path.endswith("/charge") and time.monotonic() < runs[0] + 5 else None
    handle = order.enqueue()
    with running_worker(jobs):
        handle.result(DEADLINE)
    assert len(runs) == 1


def test_job_succeeds_without_its_result_if_a_proxy_refuses_the_size(jobs, proxy, echo, runs):
    handle = echo.enqueue("x" * 5_000)
    proxy.fault = lambda path, body: (413, {}) if len(str(body)) > 4_000 else None
    with running_worker(jobs), pytest.raises(ResultGone, match="status 413"):
        handle.result(DEADLINE)
    assert len(runs) == 1


def test_stop_lets_short_jobs_finish_and_releases_the_others(jobs, server):
    started, stopping, cleaned_up = [], threading.Event(), []

    @jobs.job
    def short():
        started.append(1)
        stopping.wait(DEADLINE)

    @jobs.job
    def long():
        started.append(1)
        current_job().stop.wait(DEADLINE)

    @jobs.job
    async def along():
        started.append(1)
        try:
            await asyncio.sleep(DEADLINE)
        finally:
            cleaned_up.append(1)

    handles = [job_type.enqueue() for job_type in (short, long, along)]
    with running_worker(jobs, stop_timeout=2) as worker:
        until(lambda: len(started) == 3)
        worker.stop()
        stopping.set()
    assert [(it.status().state, it.status().attempt) for it in handles] == [
        ("succeeded", 1),
        ("ready", 0),
        ("ready", 0),
    ]
    assert cleaned_up == [1]


def test_job_that_arrives_after_the_stop_is_released_without_starting(jobs, proxy, server, echo, runs):
    gate = threading.Event()
    proxy.fault = lambda path, body: gate.wait(DEADLINE) and None if path == "/fetch" else None
    handle = echo.enqueue(1)
    with running_worker(jobs) as worker:
        until(lambda: proxy.bodies("/fetch"))
        worker.stop()
        until(lambda: proxy.bodies(f"/workers/{worker.id}"))
        gate.set()
    until(lambda: handle.status().state == "ready")
    assert (runs, handle.status().attempt, len(server.job(handle)["attempts"])) == ([], 0, 1)


def test_lost_lease_stops_the_handler_and_its_outcome_does_not_count(jobs, proxy, caplog):
    runs = []

    @jobs.job
    def work() -> int:
        runs.append(1)
        if len(runs) == 1:
            current_job().stop.wait(DEADLINE)
            return 1
        return 2

    proxy.fault = lambda path, body: (502, {}) if path == "/heartbeat" else None
    with running_worker(jobs, lease=1):
        handle = work.enqueue()
        until(lambda: runs and (len(runs) > 1 or handle.status().state == "ready"))
        proxy.fault = lambda *_: None
        assert handle.result(DEADLINE) == 2
        until(lambda: "lost its lease" in caplog.text)


def test_worker_serves_only_its_queues_kinds_and_labels(jobs, server, echo, runs):
    unknown = echo.using(queue="a").handle(server.request("POST", "/jobs", {"kind": "unknown", "queue": "a"})["id"])
    left = [unknown, echo.enqueue("other queue"), echo.using(queue="a", needs=["eu"]).enqueue("other label")]
    handles = [echo.using(queue="a").enqueue("a"), echo.using(queue="b", needs=["gpu"]).enqueue("b")]
    with running_worker(jobs, queues="b, a", strict=True, labels=["gpu"], concurrency=1):
        assert [handle.result(DEADLINE) for handle in handles] == ["a", "b"]
    assert runs == ["b", "a"]
    assert [server.job(handle)["attempts"] for handle in left] == [[]] * 3


def test_queue_that_no_handler_declares_gets_a_warning_and_is_served(jobs, caplog):
    one = jobs.job(kind="one")(lambda: 1)
    with running_worker(jobs, queues=["default", "urgent"]):
        assert one.using(queue="urgent").enqueue().result(DEADLINE) == 1
    warnings = [message for message in caplog.messages if "no handler" in message]
    assert warnings == ["no handler declares the queue urgent; the handlers' queues are default"]


def test_worker_warns_when_all_its_slots_wait_for_results(jobs, echo, caplog, monkeypatch):
    monkeypatch.setattr("windlass_queue._worker.worker.DEADLOCK_TIME", 0.1)
    parent = jobs.job(kind="parent")(lambda: echo.enqueue(1).result(DEADLINE))
    with running_worker(jobs, concurrency=1):
        handle = parent.enqueue()
        until(lambda: "all 1 slots wait in result()" in caplog.text)
        with running_worker(jobs):
            assert handle.result(DEADLINE) == 1


@pytest.mark.parametrize("ending", ["recovery", "second stop", "stop timeout", "lease"])
def test_worker_retries_signing_off_after_a_lost_fetch(jobs, proxy, server, echo, ending):
    handle = echo.using(max_attempts=1).enqueue(1)
    proxy.fault = lambda path, _: CUT if path == "/fetch" else (502, b"") if path.startswith("/workers/") else None
    with running_worker(jobs, lease="5s" if ending == "lease" else "5m", stop_timeout="never") as worker:
        until(lambda: states(server) == ["running"])
        worker.stop(6 if ending == "stop timeout" else None)
        until(lambda: len(proxy.bodies(f"/workers/{worker.id}")) > 2 or worker.finished.is_set())
        if ending == "recovery":
            proxy.fault = lambda path, body: None
        elif ending == "second stop":
            worker.stop(0)
    assert len(proxy.bodies(f"/workers/{worker.id}")) > 2
    assert ending != "recovery" or handle.status().state == "ready"


def test_worker_whose_connections_are_refused_stops_at_once(jobs, proxy, echo, caplog):
    proxy.close()
    with running_worker(jobs, lease="5m", stop_timeout="never"):
        until(lambda: "cannot fetch jobs" in caplog.text)
    assert "cannot sign off" not in caplog.text


def test_handler_that_never_returns_keeps_its_slot_only_for_a_limited_time(jobs, echo, monkeypatch):
    parse, gate = WorkerOptions.parse, threading.Event()
    monkeypatch.setattr(WorkerOptions, "parse", lambda *args, **more: parse(*args, **more, stuck_timeout=0.05))
    stuck = jobs.job(kind="hang", timeout="100ms", max_attempts=1)(lambda: gate.wait(DEADLINE)).enqueue()
    with running_worker(jobs, concurrency=1) as worker:
        until(lambda: stuck.status().state == "dead")
        assert echo.enqueue(1).result(DEADLINE / 4) == 1
        gate.set()
        until(lambda: not worker._calls.in_progress())
        assert worker._calls.free_slots(0) == 1
