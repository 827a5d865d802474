"""What handlers get, and what becomes of the things that they return and raise."""

import asyncio
import contextlib
import functools
import logging
import math
import sys
import threading
import time
import uuid
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import datetime, timezone
from decimal import Decimal

import pydantic
import pytest
from support import DEADLINE, running_worker, until

from windlass_queue import Dead, JobFailed, ResultGone, Retry, Snooze, Throttle, current_job


class Line(pydantic.BaseModel, strict=True):
    product: uuid.UUID
    unit_price: Decimal = pydantic.Field(alias="unitPrice")


@dataclass
class Order:
    at: datetime
    lines: list[Line]
    scan: bytes


def test_annotated_types_are_restored_in_the_worker_and_in_the_caller(jobs):
    order = Order(datetime.now(timezone.utc), [Line(product=uuid.uuid4(), unitPrice=Decimal("0.10"))], b"\xff\x00")

    @jobs.job
    def check(given: "Order") -> Order:
        assert given == order
        return given

    @jobs.job
    async def acheck(*, given: Order) -> tuple[Order, int]:
        return given, 1

    with running_worker(jobs):
        assert check.enqueue(order).result(DEADLINE) == order
        assert asyncio.run(acheck.enqueue(given=order).aresult(DEADLINE)) == (order, 1)


def test_jobs_of_other_producers_run_by_alias_and_a_wrong_payload_fails_the_attempt(jobs, server):
    @jobs.job(aliases=["old_name"])
    def greet(name: str = "you") -> str:
        return f"hello {name}"

    def post(payload):
        body = b'{"kind":"old_name","max_attempts":1,"payload":%b}' % payload
        return greet.handle(server.request("POST", "/jobs", body)["id"])

    wrong, deep = post(b'{"name":7}'), post(b"[" * 200_000 + b"]" * 200_000)
    extra, named, empty = post(b'{"name":"Ada","newer":1}'), post(b'{"name":"Ada"}'), post(b"null")
    with running_worker(jobs):
        assert (named.result(DEADLINE), empty.result(DEADLINE)) == ("hello Ada", "hello you")
        with pytest.raises(JobFailed, match="the key 'newer', which no parameter"):
            extra.result(DEADLINE)
        with pytest.raises(JobFailed, match="name: Input should be a valid string"):
            wrong.result(DEADLINE)
        until(
            lambda: b"the payload cannot be read" in server._client.server.send_raw("GET", f"/jobs/{deep.id}", None, 60)
        )


def test_current_job_describes_the_attempt_and_sends_progress(jobs):
    gate = threading.Event()

    @jobs.job(max_attempts=3, tags=["t"], headers={"h": "v"}, group="acme")
    def describe() -> list:
        job = current_job()
        for percent in (math.nan, "half", -1, 250):
            job.progress(percent, "字" * 400)
        gate.wait(DEADLINE)
        assert job.token > (0, 0) and abs((datetime.now(timezone.utc) - job.enqueued_at).total_seconds()) < 600
        return [job.id, job.kind, job.attempt, job.max_attempts, job.tags, job.headers["h"], job.group]

    with running_worker(jobs):
        handle = describe.enqueue()
        until(lambda: handle.status().progress == (100, "字" * 170))
        gate.set()
        assert handle.result(DEADLINE) == [handle.id, "describe", 1, 3, ["t"], "v", "acme"]


@pytest.mark.parametrize(
    ("error", "attempt"),
    [(Retry(after=0), 2), (Snooze(0.01), 1), (Throttle("10ms"), 1)],
    ids=lambda it: type(it).__name__,
)
def test_retry_uses_an_attempt_but_snooze_and_throttle_do_not(jobs, error, attempt):
    errors = [error]

    @jobs.job(backoff="fixed:1h", group="acme")
    def flaky() -> int:
        if errors:
            raise errors.pop()
        return current_job().attempt

    with running_worker(jobs):
        assert flaky.enqueue().result(DEADLINE) == attempt


def test_throttle_pauses_the_group_only(jobs):
    @jobs.job
    def call(limited: bool) -> None:
        if limited:
            raise Throttle("1h")

    with running_worker(jobs, concurrency=1):
        first = call.using(group="a").enqueue(True)
        until(lambda: jobs.server.request("GET", f"/jobs/{first.id}")["attempts"] and first.status().state == "ready")
        waiting = call.using(group="a").enqueue(False)
        call.using(group="b").enqueue(False).result(DEADLINE)
        assert waiting.status().state == "ready"


class Unprintable(Exception):
    def __str__(self):
        raise RuntimeError


@pytest.mark.parametrize("is_async", [False, True])
def test_any_exception_is_reported_and_logged(jobs, monkeypatch, is_async):
    # The records must not reach pytest, which cannot send a lone surrogate between its processes.
    records = []
    monkeypatch.setattr(logging.getLogger("windlass"), "filters", [records.append])
    errors = {
        "ValueError: half \\\\ud800": ValueError("half \ud800"),
        "SystemExit: 3": SystemExit(3),
        "KeyboardInterrupt": KeyboardInterrupt(),
        "CancelledError": asyncio.CancelledError(),
        "Unprintable that cannot be shown": Unprintable(),
        "KeyError: 'xxx": KeyError("x" * 2_000_000),
    }

    def fail(key: str):
        raise errors.get(key) or Dead("no such shop \ud800")

    async def afail(key: str):
        fail(key)

    job_type = jobs.job(max_attempts=1)(afail if is_async else fail)
    with running_worker(jobs):
        for key in errors:
            with pytest.raises(JobFailed, match=key):
                job_type.enqueue(key).result(DEADLINE)
        with pytest.raises(JobFailed, match="is dead: no such shop"):
            job_type.using(max_attempts=5).enqueue("dead").result(DEADLINE)
    assert sum(bool(record.exc_info) for record in records) == len(errors)


def test_job_succeeds_once_even_if_its_result_cannot_be_stored(jobs):
    results = {"bytes, and the limit": "x" * 2_000_000, "cannot represent": math.nan, "unknown type": object()}

    @jobs.job
    def produce(key: str):
        return results[key]

    with running_worker(jobs):
        for key in results:
            handle = produce.enqueue(key)
            with pytest.raises(ResultGone, match=f"succeeded, but the result was not kept: .*{key}"):
                handle.result(DEADLINE)
            assert handle.status().attempt == 1


def plain_decorator(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


@pytest.mark.parametrize("cause", ["cancel", "timeout"])
@pytest.mark.parametrize("style", ["thread", "coroutine", "decorated"])
def test_cancel_and_timeout_reach_a_handler_within_two_seconds(jobs, cause, style):
    times = []

    def in_thread():
        times.append(time.monotonic())
        current_job().stop.wait(DEADLINE)
        times.append(time.monotonic())
        raise InterruptedError

    async def coroutine():
        times.append(time.monotonic())
        try:
            await asyncio.sleep(DEADLINE)
        finally:
            times.append(time.monotonic())

    function = {"thread": in_thread, "coroutine": coroutine, "decorated": plain_decorator(coroutine)}[style]
    job_type = jobs.job(max_attempts=1, timeout=2 if cause == "timeout" else None)(function)
    with running_worker(jobs):
        handle = job_type.enqueue()
        until(lambda: times)
        if cause == "cancel":
            handle.cancel()
        requested = time.monotonic() if cause == "cancel" else times[0] + 2
        with pytest.raises(JobFailed, match="is cancelled" if cause == "cancel" else "is dead: .*time"):
            handle.result(DEADLINE)
        until(lambda: len(times) == 2)
    assert times[1] - requested < 2


def test_async_handlers_share_the_pool_of_the_lifespan(jobs):
    events, pool = [], ContextVar("pool")

    @contextlib.asynccontextmanager
    async def lifespan(app):
        events.append(app)
        pool.set(asyncio.Semaphore(2))
        yield
        events.append("closed")

    @jobs.job
    async def query() -> int:
        async with pool.get():
            await asyncio.sleep(0.01)
        return id(asyncio.get_running_loop())

    async def main():
        async with jobs.worker():
            handles = await jobs.aenqueue_many([query.job()] * 20)
            assert {await handle.aresult(DEADLINE) for handle in handles} == {id(asyncio.get_running_loop())}
            assert events == [jobs]

    jobs.lifespan = lifespan
    asyncio.run(main())
    assert events == [jobs, "closed"]


def test_around_reads_headers_sees_errors_and_leaks_no_context(jobs):
    tenant, errors = ContextVar("tenant", default="none"), []

    @contextlib.contextmanager
    def restore():
        if "tenant" in current_job().headers:
            tenant.set(current_job().headers["tenant"])
        try:
            yield
        finally:
            errors.append(sys.exc_info()[0])

    @jobs.job(max_attempts=1)
    def whose(divisor: int = 1) -> str:
        return tenant.get() * (1 // divisor)

    @jobs.job
    async def awhose() -> str:
        return tenant.get()

    jobs.around.append(restore)
    with running_worker(jobs, concurrency=1):
        for job_type in (whose, awhose):
            assert job_type.using(headers={"tenant": "acme"}).enqueue().result(DEADLINE) == "acme"
            assert job_type.enqueue().result(DEADLINE) == "none"
        with pytest.raises(JobFailed):
            whose.enqueue(0).result(DEADLINE)
    assert errors == [None] * 4 + [ZeroDivisionError]


def test_async_around_works_only_for_async_handlers(jobs):
    entered = []

    @contextlib.asynccontextmanager
    async def session():
        entered.append(current_job().kind)
        yield

    @jobs.job
    async def coroutine() -> None: ...

    @jobs.job(max_attempts=1)
    def function() -> None: ...

    jobs.around.append(session)
    with running_worker(jobs):
        coroutine.enqueue().result(DEADLINE)
        with pytest.raises(JobFailed, match="must return a plain context manager"):
            function.enqueue().result(DEADLINE)
    assert entered == ["coroutine"]
