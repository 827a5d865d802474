"""The order in which the results and errors of concurrent steps reach a handler."""

import asyncio
import contextlib
import contextvars
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import DEADLINE, until

from windlass_queue import Retry, StepFailed, Windlass, current_job


@pytest.fixture
def app():
    return Windlass()


def run_for_hours(runner, app, hours):
    for _ in range(hours):
        runner.run_all(app)
        runner.advance("1h")
    runner.run_all(app)


async def fail():
    raise OSError("sold out")


def test_error_is_raised_at_last_if_another_step_waits_for_it(windlass_fake, app, monkeypatch):
    monkeypatch.setattr("windlass_queue._steps.retries._SIBLINGS_WAIT", 0)

    @app.job
    async def trip():
        job, stop = current_job(), asyncio.Event()
        with contextlib.suppress(StepFailed):
            await asyncio.gather(job.astep("watch", stop.wait), job.atry_step("flight", fail))
        stop.set()

    handle = trip.enqueue()
    windlass_fake.run_all(app)
    assert handle.status().state == "succeeded"


def test_each_delay_counts_from_its_own_failure(runner, app, monkeypatch):
    tries, hour = {1: [], 2: [], 4: []}, 0
    monkeypatch.setattr("windlass_queue._steps.retries.now_ms", lambda: hour * 3_600_000)

    def call(hours):
        tries[hours].append(hour)
        if len(tries[hours]) == 1:
            raise Retry("busy", after=f"{hours}h")

    @app.job
    async def order():
        await asyncio.gather(*(current_job().atry_step(f"s{n}", lambda n=n: call(n), attempts=2) for n in tries))

    handle = order.enqueue()
    while hour <= 4:
        runner.run_all(app)
        runner.advance("1h")
        hour += 1
    assert handle.status().state == "succeeded"
    assert all(second >= hours for hours, (_, second) in tries.items())


@pytest.mark.parametrize(("copies_context", "expected"), [(True, ("succeeded", [0, 1])), (False, ("dead", []))])
def test_thread_in_a_loop_needs_the_context(runner, app, copies_context, expected):
    effects = []

    @app.job
    def pages():
        job = current_job()

        def turn(number):
            context = contextvars.copy_context() if copies_context else contextvars.Context()
            with ThreadPoolExecutor() as pool:
                pool.submit(context.run, job.step, "page", effects.append, number).result()
            return None if number else 1

        job.loop("pages", turn, 0)

    handle = pages.enqueue()
    runner.run_all(app, raise_errors=False)
    assert (handle.status().state, effects) == expected


@pytest.mark.parametrize("in_threads", [False, True])
def test_cancellation_lets_the_running_steps_finish_before_the_compensation(runner, app, in_threads):
    effects, has_begun = [], threading.Event()

    @app.job
    async def trip():
        job = current_job()

        def flight() -> str:
            has_begun.wait(DEADLINE)
            handle.cancel()
            return "booked"

        def hotel() -> str:
            has_begun.set()
            until(lambda: job.saved("flight"))
            return job.step("room", lambda: "booked")

        async def branch(name, function):
            await (asyncio.to_thread(job.step, name, function) if in_threads else job.astep(name, function))
            await job.astep(f"after {name}", effects.append, name)

        await job.aon_cancel(lambda: effects.append(job.saved("hotel")))
        await asyncio.gather(branch("flight", flight), branch("hotel", hotel))

    handle = trip.enqueue()
    runner.run_all(app)
    assert (handle.status().state, effects) == ("cancelled", ["booked"])


@pytest.mark.parametrize("in_loop", [False, True])
def test_wait_beside_a_failed_step_does_not_delay_the_undo(runner, app, in_loop):
    effects = []

    async def book(_):
        job = current_job()
        try:
            await asyncio.gather(job.await_for("approved"), job.atry_step("flight", fail))
        except StepFailed:
            await asyncio.sleep(0.05)
            await job.asleep("pause", "1m")
            await job.astep("undo", effects.append, "undo")

    @app.job
    async def trip():
        await (current_job().aloop("trips", book, 0) if in_loop else book(0))

    handle = trip.enqueue()
    run_for_hours(runner, app, 1)
    assert (handle.status().state, effects) == ("succeeded", ["undo"])


@pytest.mark.parametrize("return_exceptions", [False, True])
def test_suspension_lets_a_branch_clean_up_and_ends_the_handler(runner, app, return_exceptions):
    effects = []

    async def branch():
        try:
            await current_job().asleep("pause", "1d")
        finally:
            await asyncio.sleep(0.01)
            effects.append("released")

    @app.job
    async def trip():
        await asyncio.gather(branch(), return_exceptions=return_exceptions)
        effects.append("went on")

    trip.enqueue()
    runner.run_all(app)
    assert effects == ["released"]


@pytest.mark.parametrize("state", ["succeeded", "cancelled"])
def test_step_that_needs_the_value_of_another_gets_it_despite_a_retry_or_cancellation(runner, app, state):
    effects = []

    async def charge():
        effects.append("charge")
        if len(effects) == 1:
            await fail()
        if state == "cancelled":
            await handle.acancel()

    @app.job
    async def order():
        job = current_job()
        await job.aon_cancel(int)
        charged = asyncio.create_task(job.atry_step("charge", charge, attempts=2, backoff=0.02))

        async def ship():
            await asyncio.wait_for(charged, DEADLINE)
            effects.append("ship")

        await job.astep("ship", ship)

    handle = order.enqueue()
    runner.run_all(app)
    assert (handle.status().state, effects) == (state, ["charge", "charge", "ship"])


def test_cancellation_frees_a_lock_that_a_running_step_needs(runner, app, monkeypatch):
    monkeypatch.setattr("windlass_queue._steps.engine._BRANCH_WAIT", 0)
    effects = []

    @app.job
    async def order():
        job, lock = current_job(), asyncio.Lock()

        async def pay():
            async with lock:
                await job.astep("reserve", handle.acancel)
                await job.astep("charge", effects.append, "charge")

        await job.aon_cancel(lambda: effects.append(job.saved("stock")))
        await asyncio.gather(pay(), job.astep("stock", lock.acquire))

    handle = order.enqueue()
    runner.run_all(app)
    assert (handle.status().state, effects) == ("cancelled", [True])


def test_thread_of_a_cancelled_step_ends_within_its_turn(windlass_fake, app):
    effects = []

    @app.job
    async def pages():
        async def turn(number):
            has_begun = threading.Event()

            def copy():
                has_begun.set()
                time.sleep(0.1)
                effects.append("copied")

            effects.append(number)
            task = asyncio.create_task(current_job().astep("copy", copy))
            await asyncio.to_thread(has_begun.wait, DEADLINE)
            task.cancel()
            return None if number else 1

        await current_job().aloop("pages", turn, 0)

    pages.enqueue()
    windlass_fake.run_all(app)
    assert effects == [0, "copied", 1, "copied"]
