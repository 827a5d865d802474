"""The producer side against a real server."""

import asyncio
import multiprocessing
import pickle
import threading
from contextvars import ContextVar
from datetime import datetime, timedelta, timezone

import pytest
from proxy import CUT
from support import DEADLINE, running_worker

from windlass_queue import (
    Handle,
    JobFailed,
    Published,
    ResultGone,
    StoreFull,
    Unique,
    Unreachable,
    Windlass,
    WindlassError,
)


def double(n: int) -> int:
    return 2 * n


def test_options_reach_the_server(jobs, server):
    job_type = jobs.job(queue="mail", kind="twice", max_attempts=8, delay=5, headers={"a": "1"}, tags="one")(double)
    run_at = datetime.now(timezone.utc).replace(microsecond=0) + timedelta(hours=1)
    options = {"timeout": "2m", "retention": timedelta(days=1), "backoff": "fixed:5s", "expires_in": "2h"}
    handle = job_type.using(
        run_at=run_at, priority=3, group="客户", needs=["gpu"], headers={"b": "2"}, **options
    ).enqueue(4)
    job = server.job(handle)
    assert (job["queue"], job["kind"], job["payload"], job["tags"]) == ("mail", "twice", {"n": 4}, ["one"])
    assert (job["max_attempts"], job["timeout_ms"], job["retention_ms"]) == (8, 120_000, 86_400_000)
    assert (job["priority"], job["group"], job["needs"], job["backoff"]["delay_ms"]) == (3, "客户", ["gpu"], 5_000)
    assert job["run_at"] == run_at.timestamp() * 1000 < job["expires_at"]
    assert dict(job["headers"]).items() >= {("a", "1"), ("b", "2")}
    assert handle.id[14] == "7"
    assert server.job(job_type.enqueue(4))["headers"] == [["a", "1"]]


def test_idempotency_key_gives_the_id_that_other_clients_derive(jobs):
    job_type = jobs.job(double)
    first, second = (job_type.using(queue="mail", idempotency_key="order-42").enqueue(1) for _ in range(2))
    assert (first.id, first.duplicate) == ("a878cecb-7fdf-8497-a684-6a958265f504", False)
    assert (second.id, second.duplicate) == (first.id, True)
    assert job_type.using(idempotency_key="订单-7").enqueue(1).id == "27201159-39f0-8da8-ba9a-8539e7e929aa"
    assert jobs.publish("orders.eu.created", idempotency_key="order-42").id == "8d35cdaa-61db-8f4c-8424-4aa6ccf674f9"


def test_unique_key_returns_the_existing_job(jobs):
    job_type = jobs.job(unique=Unique(by=["n"], until="time", for_="1h"))(double)
    first, same, other = (job_type.enqueue(n) for n in (1, 1, 2))
    assert (same.id, same.duplicate, other.duplicate) == (first.id, True, False)


def test_enqueue_many_sends_bounded_batches_by_queue_while_it_reads(proxy, server, monkeypatch):
    # A slow server would get copies of the counted requests.
    monkeypatch.setattr("windlass_queue._transport.connection.SILENCE", DEADLINE)
    jobs = Windlass(proxy.url, timeout=DEADLINE)
    job_type = jobs.job(double)
    queues = [job_type.using(queue="even"), job_type.using(queue="odd")]

    def generate():
        for n in range(2_100):
            assert len(proxy.requests) == n // 1_000 * 2
            yield queues[n % 2].job(n)

    handles = jobs.enqueue_many(generate())
    assert [len(body["jobs"]) for body in proxy.bodies("/jobs/batch")] == [500, 500, 500, 500, 50, 50]
    assert [server.job(handles[n])["payload"]["n"] for n in (0, 1, 1_001, 2_099)] == [0, 1, 1_001, 2_099]
    assert jobs.enqueue_many([]) == []


def test_enqueue_many_splits_large_payloads_below_the_request_limit(jobs):
    @jobs.job
    def store(text: str): ...

    assert len({handle.id for handle in jobs.enqueue_many([store.job("x" * 3_000_000)] * 6)}) == 6


def test_cut_connection_makes_no_second_job(proxy, server):
    proxy.fail_once("/jobs", CUT)
    handle = Windlass(proxy.url, timeout=DEADLINE).job(double).enqueue(1)
    assert len(proxy.bodies("/jobs")) == 2
    assert [job["id"] for job in server.jobs()] == [handle.id]
    assert not handle.duplicate


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_forked_processes_get_the_ids_of_their_own_jobs(jobs, server):
    job_type = jobs.job(double)
    job_type.enqueue(0)
    asyncio.run(job_type.aenqueue(0))

    def enqueue_and_check(base):
        for n in range(base, base + 30):
            handle = job_type.enqueue(n) if n % 2 else asyncio.run(job_type.aenqueue(n))
            assert server.job(handle)["payload"] == {"n": n}

    fork = multiprocessing.get_context("fork")
    children = [fork.Process(target=enqueue_and_check, args=(base,), daemon=True) for base in (100, 200)]
    for child in children:
        child.start()
    enqueue_and_check(300)
    for child in children:
        child.join(DEADLINE)
    assert [child.exitcode for child in children] == [0, 0]
    assert len(server.jobs()) == 92


def test_a_thousand_concurrent_aenqueue_calls_succeed(server):
    job_type = Windlass(server.url).job(double)

    async def enqueue_all():
        return await asyncio.gather(*(job_type.aenqueue(n) for n in range(1_000)))

    handles = asyncio.run(enqueue_all())
    assert {job["id"]: job["payload"]["n"] for job in server.jobs()} == {it.id: n for n, it in enumerate(handles)}


def test_result_times_out_and_reports_a_cancelled_job(jobs):
    job_type = jobs.job(double)
    handle = job_type.enqueue(1)
    with pytest.raises(TimeoutError, match="has not ended within 0.1 s"):
        handle.result(0.1)
    with pytest.raises(TimeoutError):
        asyncio.run(handle.aresult("50ms"))
    assert asyncio.run(handle.astatus()).state == "ready"
    asyncio.run(job_type.handle(handle.id).acancel())
    with pytest.raises(JobFailed, match="is cancelled") as failure:
        handle.result()
    assert pickle.loads(pickle.dumps(failure.value)).state == "cancelled"


def test_forgotten_result_is_an_error_that_names_retention(start_server, tmp_path):
    server = start_server(store=("--data-dir", tmp_path / "data"))
    jobs = Windlass(server.url, timeout=DEADLINE)
    job_type = jobs.job(double)
    with running_worker(jobs):
        forgotten, kept = job_type.using(retention=0).enqueue(1), job_type.enqueue(2)
        assert (forgotten.result(DEADLINE), kept.result(DEADLINE)) == (2, 4)
    server.kill()
    server.start()
    assert kept.result(DEADLINE) == 4
    for handle in (forgotten, job_type.handle("00000000-0000-4000-8000-000000000000")):
        with pytest.raises(ResultGone, match="retention"):
            handle.result(DEADLINE)


def test_hooks_run_once_per_job_in_the_callers_context_on_every_path(proxy, server):
    tenant, seen = ContextVar("tenant"), []

    def before(job):
        job.headers["tenant"] = job.group = tenant.get()
        job.tags.append("hooked")

    def after(job, outcome):
        seen.append((job.id == outcome.id, type(outcome), tenant.get(), threading.current_thread()))

    jobs = Windlass(proxy.url, timeout=DEADLINE, before_enqueue=before, after_enqueue=[after])
    job_type = jobs.job(tags=["own"])(double)
    server.request("PUT", "/subscriptions/default", {"topics": ["news"]})
    proxy.fail_once("/jobs", CUT)
    tenant.set("acme")
    job_type.enqueue(1)
    asyncio.run(job_type.aenqueue(2))
    jobs.enqueue_many([job_type.job(3)] * 2)
    asyncio.run(jobs.aenqueue_many([job_type.job(4)]))
    jobs.publish("news", tags=["own"])
    asyncio.run(jobs.apublish("news", tags=["own"]))
    assert seen == [(True, kind, "acme", threading.current_thread()) for kind in [Handle] * 5 + [Published] * 2]
    stored = [(job["group"], job["tags"], dict(job["headers"])["tenant"]) for job in server.jobs()]
    assert stored == [("acme", ["own", "hooked"], "acme")] * 7


def test_failing_before_hook_aborts_and_failing_after_hook_is_only_logged(jobs, server, caplog):
    outcomes = []

    def refuse_zero(job):
        if job.payload["n"] == 0:
            raise PermissionError("no tenant")

    jobs.before_enqueue.append(refuse_zero)
    jobs.after_enqueue += [lambda job, outcome: 1 / 0, lambda job, outcome: outcomes.append(type(outcome))]
    job_type = jobs.job(double)
    with pytest.raises(PermissionError):
        jobs.enqueue_many([job_type.job(1), job_type.job(0)])
    with pytest.raises(WindlassError, match="queue name") as refusal:
        job_type.using(queue="a b").enqueue(1)
    handle = job_type.enqueue(2)
    assert (refusal.value.code, refusal.value.status) == ("invalid", 422)
    assert outcomes == [PermissionError, PermissionError, WindlassError, Handle]
    assert [job["id"] for job in server.jobs()] == [handle.id]
    assert "an after_enqueue hook failed" in caplog.text


@pytest.mark.parametrize(("first", "expected"), [("store_full", StoreFull), ("unavailable", Unreachable)])
def test_full_store_says_that_nothing_was_stored_unless_a_try_may_have_arrived(proxy, monkeypatch, first, expected):
    monkeypatch.setattr("windlass_queue._transport.connection._TIMEOUT_MIN", DEADLINE)
    codes = [first]
    proxy.fault = lambda path, body: (503, {"code": codes.pop() if codes else "store_full", "detail": "no room"})
    with pytest.raises(Unreachable, match="no room") as caught:
        Windlass(proxy.url, timeout=1).job(double).enqueue(1)
    assert type(caught.value) is expected
