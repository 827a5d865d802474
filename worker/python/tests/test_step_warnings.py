"""Warnings and advice for uses of steps that work differently than in other workflow engines."""

import asyncio

import pytest

import windlass_queue._core.logs as _step_warnings
from windlass_queue import Windlass, current_job


@pytest.fixture
def app(monkeypatch):
    monkeypatch.setattr(_step_warnings, "_warned", set())
    return Windlass()


def test_step_of_a_task_that_outlives_the_handler(windlass_fake, app, caplog):
    tasks = []

    @app.job
    async def claim():
        began, returned = asyncio.Event(), asyncio.Event()

        async def first():
            began.set()
            await returned.wait()

        async def mails():
            await current_job().astep("first", first)
            await current_job().astep("second", int)

        tasks.append(asyncio.create_task(mails()))
        await began.wait()
        returned.set()

    claim.enqueue()
    windlass_fake.run_all(app)
    assert "the step or wait 'second' does not run" in caplog.text


def test_errors_name_their_repair(runner, app):
    child = app.job(kind="child")(lambda: current_job().wait_for("never"))
    children = []

    @app.job(max_attempts=1)
    def claim(of: str):
        job = current_job()
        if of == "signal":
            job.receive("amount", int)
        job.loop("pages", lambda _: job.run_all("rows", [child.job()]) and None, 0)

    app.after_enqueue.append(lambda _, outcome: children.append(outcome))
    typed, parent = claim.enqueue("signal"), claim.enqueue("children")
    typed.send("amount", "seven")
    runner.run_all(app, raise_errors=False)
    children[-1].cancel()
    runner.run_all(app, raise_errors=False)
    assert f"windlass job signal {typed.id} 'amount#1' --replace" in typed.status().reason
    assert f"windlass job reset {parent.id} --wait rows@pages:0" in parent.status().reason
