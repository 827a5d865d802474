"""Signals have types, reach a job by its keys, and say why they are refused."""

import asyncio
import dataclasses
import uuid
from datetime import datetime, timedelta, timezone
from decimal import Decimal

import pytest
from support import DEADLINE, running_worker

from windlass_queue import Signal, SignalWait, SleepWait, Unique, Windlass, WindlassError, current_job


@dataclasses.dataclass
class Payment:
    amount: Decimal


Paid, Vetoed, PAYMENT = Signal("paid", Payment), Signal("vetoed", datetime), Payment(Decimal("1.50"))
ID = uuid.UUID(int=17)


def define_order(app, **options):
    @app.job(queue="orders", **options)
    def order(id: uuid.UUID, note: str) -> Payment:
        return current_job().wait_for(Paid)

    return order


def refusal(function, *arguments, **options):
    with pytest.raises(WindlassError) as raised:
        function(*arguments, **options)
    return raised.value.code, raised.value.reason


def test_every_wait_returns_the_declared_type(runner):
    app, now = Windlass(), datetime.now(timezone.utc)
    seen, payments = [], Signal("payments", Payment)

    @app.job
    async def waiting():
        job = current_job()
        first = await job.await_for_first("first", ["plain", Vetoed], int)
        seen[:] = await job.await_for(Paid, timeout="1h"), first, await job.areceive(payments)
        await job.aclose_series(payments)

    flow = app.workflow()
    node = flow.add(waiting)
    run = flow.start()
    run.signal(node, Paid, PAYMENT)
    run.job(node).signal(Vetoed, now)
    run.job(node).send(payments, PAYMENT)
    runner.run_all(app)
    assert seen == [PAYMENT, Signal("vetoed", now), PAYMENT]


@pytest.mark.parametrize(("key", "header"), [("e" * 255, "e" * 255), ("évt", "2d194a2d-23d7-8b8b-862f-2503219233e0")])
def test_idempotency_key_is_that_of_the_other_clients(jobs, key, header):
    handle = define_order(jobs).enqueue(ID, "")
    assert handle.signal("note", 1, idempotency_key=key)
    path = f"/jobs/{handle.id}/signals/note"
    assert jobs.server.request("POST", path, b"1", headers={"Idempotency-Key": header})["duplicate"]


def test_wrong_value_is_not_sent_and_does_not_block_the_right_one(runner):
    order = define_order(Windlass())
    handle = order.using(unique=Unique(key="k")).enqueue(ID, "")
    for send in (handle.signal, handle.send, order.by_key("k").signal):
        for wrong in (None, Payment("much"), {"amont": 1}):
            with pytest.raises(TypeError, match="invalid value of the signal 'paid'"):
                send(Paid, wrong)
    assert handle.signal(Paid, PAYMENT)
    runner.run_all(order.app)
    assert handle.result() == PAYMENT


def test_repetition_does_not_reach_a_newer_job_with_the_unique_key(runner):
    order = define_order(Windlass(), unique=Unique(per="queue"))
    keyed, holder = order.using(unique=Unique(key="order-17")), order.by_key("order-17")
    assert refusal(holder.signal, Paid, PAYMENT, idempotency_key="evt1")[0] == "not_found"
    first = keyed.enqueue(ID, "")
    assert asyncio.run(holder.asignal(Paid, PAYMENT, idempotency_key="evt1"))
    runner.run_all(order.app)
    second = keyed.enqueue(ID, "")
    assert not holder.signal(Paid, PAYMENT, idempotency_key="evt1")
    runner.run_all(order.app)
    assert (first.result(), second.status().waiting_for) == (PAYMENT, [SignalWait("paid")])


def test_by_key_takes_the_parameters_that_form_the_unique_key(runner):
    order = define_order(Windlass(), unique=Unique(by=["id"]))
    handle = order.enqueue(ID, "a note that the sender does not know")
    with pytest.raises(TypeError, match="invalid arguments of order: id"):
        order.by_key("order-17")
    with pytest.raises(TypeError, match="takes id, but got 2"):
        order.by_key(ID, "")
    assert order.by_key(ID).signal(Paid, PAYMENT)
    runner.run_all(order.app)
    assert handle.result() == PAYMENT


@pytest.mark.parametrize("unique", [Unique(), Unique(by=["id.hex"])])
def test_by_key_refuses_other_keys_that_are_computed_from_the_payload(unique):
    with pytest.raises(TypeError, match="computed from the payload"):
        define_order(Windlass(), unique=unique).by_key("17")


def test_idempotency_key_finds_the_job_also_after_its_end(runner):
    order = define_order(Windlass())
    id = order.using(idempotency_key="order-17").enqueue(ID, "").id
    handle = order.by_idempotency_key("order-17")
    assert (handle.id, handle.signal(Paid, PAYMENT, idempotency_key="evt1")) == (id, True)
    runner.run_all(order.app)
    assert not handle.signal(Paid, PAYMENT, idempotency_key="evt1")
    assert refusal(handle.signal, "shipped") == refusal(handle.send, "notes") == ("conflict", "ended")


def test_keys_are_found_in_any_namespace(server):
    for name in "abc":
        server.request("PUT", f"/namespaces/{name}")
    app = Windlass(server.url, spread=["a", "b", "c"], timeout=DEADLINE)
    order = define_order(app)
    by_key = [order.using(group=f"g{n}", unique=Unique(key=f"k{n}")).enqueue(ID, "") for n in range(6)]
    by_id = [order.using(group=f"g{n}", idempotency_key=f"i{n}").enqueue(ID, "") for n in range(6)]
    for n in range(6):
        assert order.by_key(f"k{n}").signal(Paid, PAYMENT)
        assert order.by_idempotency_key(f"i{n}").signal(Paid, PAYMENT)
    with running_worker(app):
        assert [it.result(DEADLINE) for it in by_key + by_id] == [PAYMENT] * 12
    assert not order.by_idempotency_key("i0").signal(Paid, PAYMENT)
    assert app.delete_jobs(kind=order) == 12


def test_status_has_the_types_and_times_of_the_waits(runner):
    app = Windlass()

    @app.job
    async def waiting():
        job = current_job()
        await asyncio.gather(job.asleep("retry-later", "1h"), job.await_for_first("first", [Paid, "b"], timeout="2h"))

    handle = waiting.enqueue()
    runner.run_all(app)
    first, sleep = sorted(handle.status().waiting_for, key=lambda it: it.name)
    assert (first, sleep) == (SignalWait("first", ["paid", "b"], first.until), SleepWait("retry-later", sleep.until))
    for wait, hours in (sleep, 1), (first, 2):
        assert abs(wait.until - datetime.now(timezone.utc) - timedelta(hours=hours)) < timedelta(minutes=5)
