"""Backoffs, snoozes and timeouts of steps and waits."""

import asyncio
import contextlib
from functools import partial

import pytest

from windlass_queue import Dead, Snooze, Windlass, current_job


@pytest.fixture
def app():
    return Windlass()


def busy_once(effects):
    def hotel():
        effects.append("hotel" if "busy" in effects else "busy")
        if "hotel" not in effects:
            raise Snooze(0)

    return hotel


def test_backoff_of_days_is_not_shortened(runner, app):
    tries = []

    def charge():
        tries.append(1)
        raise OSError("declined")

    @app.job
    def bill():
        current_job().try_step("charge", charge, attempts=9, backoff="3d")

    bill.enqueue()
    for expected in 1, 1, 2, 2, 3:
        runner.run_all(app)
        assert len(tries) == expected
        runner.advance("2d")


@pytest.mark.parametrize("reaction", ["return", "raise", "undo", "wait"])
def test_caught_snooze_still_snoozes_the_job(runner, app, reaction):
    effects = []

    @app.job(max_attempts=1)
    def trip():
        job = current_job()
        try:
            job.try_step("hotel", busy_once(effects))
        except Snooze:
            if reaction == "raise":
                raise Dead("no hotel") from None
            if reaction == "undo":
                job.step("undo", effects.append, "undo")
            if reaction == "wait":
                job.wait_for("help")

    handle = trip.enqueue()
    for _ in range(2):
        runner.run_all(app)
    assert (handle.status().state, effects) == ("succeeded", ["busy", "hotel"])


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


@pytest.mark.parametrize("timeout", [None, "1d"])
def test_wait_that_delays_a_timeout_is_reported(windlass_fake, app, caplog, timeout):
    @app.job
    async def two_approvals():
        job = current_job()
        await asyncio.gather(job.await_for("ada", timeout="3d"), job.await_for("grace", timeout=timeout))

    two_approvals.enqueue()
    windlass_fake.run_all(app)
    assert ("'grace' begins only after 'ada'" in caplog.text) == (timeout is not None)


@pytest.mark.parametrize("backoffs", [("1d", "1h"), ("1h", "1d")])
def test_short_backoff_does_not_wait_for_a_long_one(runner, app, backoffs):
    tries = []

    async def call(backoff):
        tries.append(backoff)
        raise OSError("busy")

    @app.job
    async def book():
        job = current_job()
        await asyncio.gather(*(job.atry_step(it, partial(call, it), attempts=9, backoff=it) for it in backoffs))

    book.enqueue()
    for _ in range(3):
        runner.run_all(app)
        runner.advance("1h")
    assert sorted(tries) == ["1d", "1h", "1h", "1h"]
