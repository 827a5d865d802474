"""Handlers that take many jobs at once."""

import asyncio
import threading
import time
from dataclasses import dataclass

import pytest
from support import DEADLINE, running_worker, until

from windlass_queue import Dead, JobFailed, Retry, Snooze, Windlass, current_job, current_jobs
from windlass_queue._worker import fetcher


@dataclass
class Doc:
    n: int


def wait_until_running(*handles):
    until(lambda: all(handle.status().state == "running" for handle in handles))


def test_backlog_fills_calls_beyond_the_concurrency(jobs, server):
    sizes = []

    @jobs.many(max_jobs=250, max_wait=0)
    async def index(docs: list[Doc]) -> list[Doc]:
        sizes.append(len(docs))
        return [Doc(2 * doc.n) for doc in docs]

    handles = jobs.enqueue_many(index.job(Doc(n)) for n in range(600))
    with running_worker(jobs, concurrency=2):
        assert [handles[n].result(DEADLINE) for n in (0, 333, 599)] == [Doc(0), Doc(666), Doc(1198)]
    assert sizes == [250, 250, 100]
    assert server.job(handles[7])["payload"] == {"n": 7}


def test_gathering_does_not_hoard_jobs_of_other_kinds(jobs, server):
    gate, sizes = threading.Event(), []
    slow = jobs.job(kind="slow")(lambda: gate.wait(DEADLINE))

    @jobs.many(max_jobs=50)
    def index(items: list[int]) -> None:
        sizes.append(len(items))
        gate.wait(DEADLINE)

    jobs.enqueue_many(job for n in range(50) for job in (index.job(n), slow.job()))
    with running_worker(jobs, concurrency=2):
        until(lambda: sizes)
        running = [job["kind"] for job in server.jobs() if job["state"] == "running"]
        gate.set()
    assert (sizes, running.count("slow")) == ([50], 1)


@pytest.mark.parametrize("concurrency", [1, 4])
def test_call_starts_max_wait_after_its_first_job_and_keeps_the_leases(jobs, concurrency):
    @jobs.many(max_wait=5)
    def count(items: list[int]) -> list[int]:
        return [len(items)] * len(items)

    with running_worker(jobs, concurrency=concurrency, lease=3):
        started, first = time.monotonic(), count.enqueue(1)
        wait_until_running(first)
        second = count.enqueue(2)
        assert (first.result(DEADLINE), second.result(DEADLINE), first.status().attempt) == (2, 2, 1)
        assert time.monotonic() - started >= 5


def test_each_job_gets_its_own_outcome_and_a_wrong_payload_fails_alone(jobs, server):
    calls = []

    @jobs.many(max_attempts=2, backoff="fixed:1h")
    def decide(items: list[int]) -> list[str | Exception]:
        calls.append((items, [job.payload for job in current_jobs()]))
        return ["ok", Dead("no"), Retry("later"), Snooze("1h"), KeyError("k")]

    wrong = decide.handle(server.request("POST", "/jobs", {"kind": "decide", "payload": "text"})["id"])
    handles = jobs.enqueue_many(decide.job(n) for n in range(5))
    with running_worker(jobs):
        assert handles[0].result(DEADLINE) == "ok"
    assert calls == [([0, 1, 2, 3, 4],) * 2]
    assert [it.status().state for it in handles] == ["succeeded", "dead", "retrying", "scheduled", "retrying"]
    assert "invalid payload of decide" in wrong.status().reason


@pytest.mark.parametrize(
    ("behaviour", "message"),
    [
        (lambda: 1 / 0, "ZeroDivisionError"),
        (lambda: [1], "returned 1 outcomes for 2 jobs"),
        (lambda: "ab", "returned a str for 2 jobs"),
        (current_job, r"use current_jobs\(\)"),
    ],
)
def test_exception_or_wrong_list_fails_all_jobs(jobs, behaviour, message):
    handler = jobs.many(kind="handler", max_attempts=1)(lambda items: behaviour())
    handles = jobs.enqueue_many([handler.job(1), handler.job(2)])
    with running_worker(jobs):
        for handle in handles:
            with pytest.raises(JobFailed, match=message):
                handle.result(DEADLINE)


def test_cancelled_job_is_left_out_and_a_stopping_worker_starts_the_rest(jobs):
    calls = []
    collect = jobs.many(kind="collect", max_wait="1h")(lambda items: calls.append(items))
    with running_worker(jobs):
        cancelled, kept = jobs.enqueue_many([collect.job(1), collect.job(2)])
        wait_until_running(cancelled, kept)
        cancelled.cancel()
        with pytest.raises(JobFailed, match="is cancelled"):
            cancelled.result(DEADLINE)
    assert (calls, kept.status().state) == ([[2]], "succeeded")


def test_coroutine_is_cancelled_only_when_all_its_jobs_are(jobs):
    events = []

    @jobs.many()
    async def work(items: list[int]) -> None:
        events.append("started")
        while not current_jobs()[0].stop.is_set():
            await asyncio.sleep(0.01)
        await asyncio.sleep(0.1)
        events.append("survived")
        await asyncio.sleep(10 * DEADLINE)

    first, second = jobs.enqueue_many([work.job(1), work.job(2)])
    with running_worker(jobs):
        until(lambda: events)
        first.cancel()
        until(lambda: "survived" in events)
        second.cancel()
        until(lambda: first.status().state == second.status().state == "cancelled")


def test_jobs_that_a_handler_has_skipped_after_a_cancellation_run_again(jobs, server):
    done = []

    @jobs.many(max_jobs=3, max_wait=0)
    def export(items: list[int]) -> None:
        if items[0] == 1:
            export.handle(current_jobs()[0].id).cancel()
            current_jobs()[0].stop.wait(DEADLINE)
        else:
            done.extend(items)

    handles = jobs.enqueue_many(export.job(it) for it in (1, 2, 3))
    with running_worker(jobs):
        until(lambda: [it.status().state for it in handles] == ["cancelled", "succeeded", "succeeded"])
    assert (sorted(done), [it.status().attempt for it in handles[1:]]) == ([2, 3], [1, 1])
    assert [outcome for outcome, _ in server.history(handles[1])] == ["released", "succeeded"]


def test_job_with_one_attempt_does_not_wait_for_others(jobs):
    count = jobs.many(kind="count", max_wait="1h")(lambda items: [len(items)] * len(items))
    with running_worker(jobs):
        wait_until_running(count.enqueue(1))
        assert count.using(max_attempts=1).enqueue(2).result(DEADLINE) == 2


def test_call_starts_when_its_payloads_reach_the_size_limit(jobs, monkeypatch):
    monkeypatch.setattr(fetcher, "GATHERED_BYTES_MAX", 1_000)
    count = jobs.many(kind="count", max_wait="1h")(lambda items: [len(items)] * len(items))
    with running_worker(jobs):
        assert [count.enqueue("x" * 600), count.enqueue("y" * 600)][0].result(DEADLINE) == 2


def test_call_starts_when_a_job_has_waited_for_half_of_its_timeout(jobs):
    count = jobs.many(kind="count", max_wait="1h")(lambda items: [len(items)] * len(items))
    with running_worker(jobs):
        first = count.enqueue(1)
        wait_until_running(first)
        assert (count.using(timeout=6).enqueue(2).result(DEADLINE), first.result(DEADLINE)) == (2, 2)


@pytest.mark.parametrize("concurrency", [1, 3])
def test_last_retry_runs_alone_within_the_concurrency(jobs, concurrency):
    slots = threading.Semaphore(concurrency)

    @jobs.many(max_attempts=2, backoff="fixed:1h")
    def index(items: list[int]) -> None:
        assert slots.acquire(blocking=False)
        time.sleep(0.05)
        slots.release()
        assert 0 not in items

    handles = jobs.enqueue_many(index.job(n) for n in range(6))
    with running_worker(jobs):
        until(lambda: all(it.status().state == "retrying" for it in handles))
    # The retries arrive while the worker gathers jobs for this one.
    fresh = index.enqueue(6)
    for handle in handles:
        handle.retry()
    with running_worker(jobs, concurrency=concurrency):
        until(lambda: all(it.status().state not in ("ready", "running") for it in [*handles, fresh]))
    assert [it.status().state for it in [*handles, fresh]] == ["dead"] + ["succeeded"] * 6


def test_last_retry_runs_alone_in_the_fixtures(runner):
    app = Windlass()

    @app.many(backoff="fixed:1m")
    def index(items: list[int]) -> None:
        assert 1 not in items

    handles = [index.using(max_attempts=attempts).enqueue(n) for n, attempts in enumerate([3, 2, 2])]
    runner.run_all(app, raise_errors=False)
    for handle in handles:
        handle.retry()
    runner.run_all(app, raise_errors=False)
    assert [it.status().state for it in handles] == ["succeeded", "dead", "succeeded"]


def test_gathered_job_does_not_start_after_its_lease_has_run_out(server, proxy):
    app, seen = Windlass(proxy.url), []

    @app.many(max_wait="1h")
    def index(items: list[int]) -> None:
        seen.extend(items)

    handle = index.enqueue(1)
    proxy.fault = lambda path, _: (502, b"") if path == "/heartbeat" else None
    with running_worker(app, lease="1s"):
        wait_until_running(handle)
        app.pause("default")
        until(lambda: handle.status().state != "running")
        time.sleep(1)
    assert seen == []


def test_gathered_job_is_cancelled_without_waiting_for_its_call(jobs):
    @jobs.many(max_wait="1h")
    def index(items: list[int]) -> None:
        pass

    with running_worker(jobs, lease="3s"):
        wait_until_running(handle := index.enqueue(1))
        handle.cancel()
        until(lambda: handle.status().state == "cancelled")
