"""Listing and counting jobs, pausing queues, deleting schedules, and idempotency keys of another kind."""

import asyncio
from datetime import datetime, timedelta, timezone

import pytest
from proxy import Proxy
from support import DEADLINE

from windlass_queue import Dead, Handle, Unique, Windlass, WindlassError


def work(n: int) -> int:
    if n < 0:
        raise Dead("negative")
    return n


def numbers(listed):
    return sorted(job.payload["n"] for job in listed)


def test_jobs_are_listed_and_counted(runner):
    jobs = Windlass()
    first, odd = jobs.job(queue="a/b")(work), jobs.job(kind='odd "kind", or\\', queue="other")(work)
    first.enqueue(-1)
    runner.run_all(jobs, raise_errors=False)
    jobs.enqueue_many([*map(first.job, range(150)), first.using(delay="1h").job(150), odd.job(151)])

    async def search(**options):
        return [job async for job in jobs.alist_jobs(**options)], await jobs.acount_jobs(**options)

    for options, expected in [
        ({}, range(-1, 152)),
        ({"queue": "a/b", "state": "ready"}, range(150)),
        ({"queue": "a/b", "state": "scheduled"}, [150]),
        ({"kind": odd}, [151]),
        ({"kind": "work", "state": "dead"}, [-1]),
        ({"queue": "other", "state": "dead"}, []),
        ({"queue": "unknown", "state": "ready"}, []),
        ({"queue": "unknown"}, []),
    ]:
        assert (numbers(jobs.list_jobs(**options)), jobs.count_jobs(**options)) == (list(expected), len(expected))
        listed, count = asyncio.run(search(**options))
        assert (numbers(listed), count) == (list(expected), len(expected))
    [dead] = jobs.list_jobs(state="dead")
    assert (dead.queue, dead.kind, dead.attempt, dead.reason[-8:]) == ("a/b", "work", 1, "negative")
    assert abs(dead.enqueued_at - datetime.now(timezone.utc)) < timedelta(hours=1)
    first.handle(dead.id).retry()
    assert jobs.count_jobs(state="dead") == 0


def test_filter_selects_jobs_and_a_count_waits_for_the_whole_scan(proxy):
    jobs = Windlass(proxy.url, timeout=DEADLINE)
    jobs.enqueue_many(map(jobs.job(work).job, range(5)))
    assert numbers(jobs.list_jobs(kind="work", filter="args.n>2")) == [3, 4]
    partial = [(200, {"counts": {"ready": 1}, "scan": {"complete": False}})]
    proxy.fault = lambda path, body: partial.pop() if partial else None
    assert jobs.count_jobs(filter="args.n>2") == 2


def test_wrong_search_is_refused(jobs):
    mistakes = {
        "state must be one of scheduled": lambda: jobs.list_jobs(state="failed"),
        "'tag' is not an option here": lambda: jobs.count_jobs(tag="a"),
        "kind must be a job type": lambda: jobs.count_jobs(kind=work),
        "filter must be a string": lambda: jobs.count_jobs(filter={"a": 1}),
        "no queue typo": lambda: jobs.pause("typo"),
        "schedule is empty": lambda: jobs.delete_schedule(" "),
    }
    for message, mistake in mistakes.items():
        with pytest.raises((TypeError, ValueError, WindlassError), match=message):
            mistake()


def test_tx_is_refused_where_it_has_no_effect(windlass_fake):
    job_type = Windlass().job(unique=Unique())(work)
    in_tx, handle = job_type.using(tx=object()), job_type.enqueue(1)
    for mistake in (lambda: in_tx.find(1), lambda: in_tx.find_by_key("k"), lambda: handle.update(payload=in_tx.job(2))):
        with pytest.raises(ValueError, match="cannot be part of a transaction"):
            mistake()
    assert job_type.using(tx=False).find(1).id == handle.id


def test_paused_queue_starts_no_jobs(runner):
    jobs = Windlass()
    job_type = jobs.job(queue="a/b")(work)
    for pause, resume in [
        (jobs.pause, jobs.resume),
        (lambda queue: asyncio.run(jobs.apause(queue)), lambda queue: asyncio.run(jobs.aresume(queue))),
    ]:
        job_type.enqueue(1), job_type.using(queue="other").enqueue(2)
        pause("a/b")
        assert runner.run_all(jobs) == 1
        resume("a/b")
        assert runner.run_all(jobs) == 1


def test_schedule_is_deleted(jobs, server):
    job_type = jobs.job(work)
    for name in ("a/b", "kept"):
        jobs.schedule(name, job_type.job(1), every="1h")
    jobs.apply()
    assert (jobs.delete_schedule("a/b"), asyncio.run(jobs.adelete_schedule("a/b"))) == (True, False)
    assert "a/b" not in str(stored := server.request("GET", "/schedules")) and "kept" in str(stored)


def test_all_namespaces_are_searched_and_paused(start_server, request):
    servers = {name: start_server() for name in "ab"}
    proxy = Proxy(servers["a"], servers)
    request.addfinalizer(proxy.close)
    jobs = Windlass(proxy.url, spread=list(servers), timeout=DEADLINE)
    job_type = jobs.job(queue="mail")(work)
    job_type.enqueue(0)
    assert (numbers(jobs.list_jobs(queue="mail")), jobs.count_jobs(queue="mail")) == ([0], 1)
    jobs.pause("mail")
    jobs.enqueue_many(map(job_type.job, range(1, 60)))
    assert (numbers(jobs.list_jobs()), jobs.count_jobs(queue="mail", state="ready")) == (list(range(60)), 60)
    assert [server.request("GET", "/queues/mail")["queue"]["paused"] for server in servers.values()] == [True, True]


def test_idempotency_key_of_another_kind_is_refused(runner):
    outcomes = []
    jobs = Windlass(after_enqueue=lambda job, outcome: outcomes.append(type(outcome)))
    receipt, ship = jobs.job(kind="receipt")(work), jobs.job(kind="ship")(work)
    receipt.using(idempotency_key="order-7").enqueue(7)
    reused = ship.using(idempotency_key="order-7")
    for enqueue in [
        lambda: reused.enqueue(7),
        lambda: asyncio.run(reused.aenqueue(7)),
        lambda: jobs.enqueue_many([reused.job(7), ship.job(8)]),
    ]:
        with pytest.raises(WindlassError, match="idempotency key belongs to .* receipt, so ship was not") as refusal:
            enqueue()
        assert refusal.value.code == "idempotency_key_reused"
    assert outcomes == [Handle, WindlassError, WindlassError, WindlassError, Handle]
    assert numbers(jobs.list_jobs(kind=ship)) == [8]
    renamed = Windlass().job(kind="invoice", aliases=["receipt"])(work)
    assert renamed.using(idempotency_key="order-7").enqueue(7).duplicate
