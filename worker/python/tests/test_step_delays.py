"""Backoffs, snoozes and timeouts of steps and waits."""

import asyncio
import contextlib
import threading

import anyio
import pytest
from support import DEADLINE, until

from windlass_queue import Snooze, StepFailed, Windlass, current_job, with_timeout
from windlass_queue._steps.branches import is_working
from windlass_queue._steps.tasks import track_tasks


@pytest.fixture
def app():
    return Windlass()


def busy_once(effects):
    def hotel():
        effects.append("hotel" if "busy" in effects else "busy")
        if "hotel" not in effects:
            raise Snooze(0)

    return hotel


@pytest.mark.parametrize("place", ["turn", "compensation"])
def test_gather_does_not_lose_a_snooze(runner, app, place):
    effects = []

    async def hotel():
        busy_once(effects)()

    async def book(_state=None):
        job = current_job()
        calls = job.atry_step("hotel", hotel), job.astep("flight", effects.append, "flight")
        await asyncio.gather(*calls, return_exceptions=True)

    @app.job
    async def trip():
        job = current_job()
        await (job.aloop("legs", book, 0) if place == "turn" else job.aon_cancel(book))
        await job.await_for("approved")

    handle = trip.enqueue()
    runner.run_all(app)
    if place == "compensation":
        handle.cancel()
    for _ in range(2):
        runner.run_all(app)
    assert sorted(effects) == ["busy", "flight", "hotel"]


def test_cancelled_step_is_reported_at_the_suspension(windlass_fake, app, caplog):
    @app.job
    async def impatient():
        job = current_job()
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(job.atry_step("pay", asyncio.Event().wait), 0.05)
        await job.asleep("pause", "1h")

    impatient.enqueue()
    windlass_fake.run_all(app)
    assert "has cancelled the step 'pay'" in caplog.text


@pytest.mark.parametrize("items", [2, 3])
def test_pool_around_a_queue_is_suspended_without_an_error(windlass_fake, app, caplog, items):
    @app.job
    async def pool():
        queue = asyncio.Queue()

        async def consume():
            while True:
                name = await queue.get()
                try:
                    await current_job().asleep(name, "1h")
                finally:
                    queue.task_done()

        for number in range(items):
            queue.put_nowait(f"item-{number}")
        consumers = [asyncio.create_task(consume()) for _ in range(2)]
        await queue.join()
        for consumer in consumers:
            consumer.cancel()

    handle = pool.enqueue()
    for _ in range(3):
        windlass_fake.run_all(app)
        windlass_fake.advance("1h")
    assert (handle.status().state, caplog.messages) == ("succeeded", [])


def test_reader_of_an_anyio_memory_stream_does_not_delay_a_wait():
    async def main():
        sender, receiver = anyio.create_memory_object_stream()
        with sender, receiver:
            reader = asyncio.create_task(receiver.receive())
            while not receiver.statistics().tasks_waiting_receive:
                await asyncio.sleep(0)
            assert not is_working(reader)

    asyncio.run(main())


def test_exit_of_an_anyio_task_group_does_not_delay_a_wait(windlass_fake, app, caplog):
    effects = []

    @app.job(timeout="4s")
    async def both():
        async with anyio.create_task_group() as group:
            group.start_soon(current_job().await_for, "approved")
            group.start_soon(current_job().astep, "draft", effects.append, "draft")

    handle = both.enqueue()
    windlass_fake.run_all(app)
    handle.signal("approved")
    windlass_fake.run_all(app)
    # The worker warns when it gives up waiting for other work.
    assert (handle.status().state, effects, caplog.messages) == ("succeeded", ["draft"], [])


def test_task_factory_of_the_application_still_creates_the_tasks():
    class OwnTask(asyncio.Task):
        pass

    async def main():
        asyncio.get_running_loop().set_task_factory(lambda loop, work, **options: OwnTask(work, loop=loop, **options))
        track_tasks()
        task = asyncio.create_task(asyncio.sleep(0))
        await task
        assert type(task) is OwnTask

    asyncio.run(main())


def test_try_that_succeeds_after_the_stuck_timeout_is_logged(windlass_fake, app, caplog, monkeypatch):
    monkeypatch.setattr("windlass_queue._core.RunningJob.stuck_timeout", 0.01)
    refunded = threading.Event()

    @app.job
    def pay():
        try:
            current_job().try_step("charge", with_timeout(lambda: refunded.wait(DEADLINE), 0.01))
        except StepFailed:
            current_job().step("refund", refunded.set)

    pay.enqueue()
    windlass_fake.run_all(app)
    until(lambda: "the step 'charge' has succeeded after its timeout" in caplog.text)
