"""Concurrent waits in the forms that only Python has, and an agent that uses them."""

import asyncio
import collections
import contextvars
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from apps import agent
from support import DEADLINE, until

from windlass_queue import Windlass, current_job


@pytest.fixture
def app():
    return Windlass()


async def gathered(branch):
    await asyncio.gather(*map(branch, "ab"), return_exceptions=True)


async def waited(branch):
    await asyncio.wait([asyncio.create_task(branch(it)) for it in "ab"])


async def grouped(branch):
    async with asyncio.TaskGroup() as group:
        for name in "ab":
            group.create_task(branch(name))


async def completed(branch):
    for task in asyncio.as_completed([branch("a"), asyncio.wait_for(branch("b"), None)]):
        await task


async def delayed(branch):
    async def late():
        await asyncio.sleep(0.1)
        await branch("b")

    await asyncio.gather(branch("a"), late())


async def shielded(branch):
    await asyncio.shield(asyncio.gather(*map(branch, "ab")))


async def in_generator(branch):
    async def outcomes():
        yield await asyncio.gather(*map(branch, "ab"))

    return [it async for it in outcomes()]


def approve_in_reverse(runner, app, handle, effects, caplog, *other_waits):
    runner.run_all(app)
    assert {(it.name, it.state) for it in handle.steps()} == {(it, "suspended") for it in ("a", "b", *other_waits)}
    handle.signal("b")
    runner.run_all(app)
    assert effects == ["b"]
    handle.signal("a")
    runner.run_all(app)
    assert (handle.status().state, effects, caplog.messages) == ("succeeded", ["b", "a"], [])


@pytest.mark.parametrize("join", [gathered, waited, grouped, completed, delayed, shielded, in_generator])
def test_each_task_continues_after_its_own_signal(windlass_fake, app, caplog, join):
    if join is grouped and not hasattr(asyncio, "TaskGroup"):
        pytest.skip("needs Python 3.11")
    effects = []

    async def branch(name):
        await current_job().await_for(name)
        await asyncio.sleep(0.02)
        await current_job().astep(name, effects.append, name)

    @app.job
    async def both():
        await join(branch)

    approve_in_reverse(windlass_fake, app, both.enqueue(), effects, caplog)


@pytest.mark.parametrize("form", ["pool", "to_thread", "own loop", "decorated"])
def test_each_thread_continues_after_its_own_signal(windlass_fake, app, caplog, monkeypatch, form):
    monkeypatch.setattr("windlass_queue._steps.waits._SETTLE_TIME", 0.2)
    effects = []

    def branch(name):
        current_job().wait_for(name)
        time.sleep(0.3)
        current_job().step(name, effects.append, name)

    def pool():
        with ThreadPoolExecutor() as threads:
            for future in [threads.submit(contextvars.copy_context().run, branch, it) for it in "ab"]:
                future.result()

    async def to_thread():
        await asyncio.gather(*(asyncio.to_thread(branch, it) for it in "ab"))

    forms = {
        "pool": pool,
        "to_thread": to_thread,
        "own loop": lambda: asyncio.run(to_thread()),
        "decorated": lambda: to_thread(),
    }
    handle = app.job(kind="both")(forms[form]).enqueue()
    approve_in_reverse(windlass_fake, app, handle, effects, caplog, "windlass:resume")


@pytest.mark.parametrize(("wait", "send"), [("await_for", "signal"), ("areceive", "send")])
@pytest.mark.parametrize("iterations", range(4))
def test_loser_that_is_not_cancelled_neither_suspends_the_job_nor_takes_a_message(runner, app, wait, send, iterations):
    effects = []

    async def work():
        """Ends at about the iteration of the event loop in which the loser looks for working branches."""
        await asyncio.sleep(0.02)
        threading.Event().wait(0.1)
        for _ in range(iterations):
            await asyncio.sleep(0)

    @app.job
    async def chat():
        job = current_job()

        async def turn(number):
            tasks = [asyncio.create_task(it) for it in (job.asleep("idle", "1h"), getattr(job, wait)("m"))]
            [winner], _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            await asyncio.gather(work())
            await asyncio.gather(job.astep("note", effects.append, winner.result()))
            return None if number else 1

        await job.aloop("turns", turn, 0)

    handle = chat.enqueue()
    runner.run_all(app)
    runner.advance("2h")
    getattr(handle, send)("m", "late")
    runner.run_all(app)
    assert (handle.status().state, effects) == ("succeeded", [None, "late"])


@pytest.mark.parametrize(("count", "slots"), [(5, 2), (300, 300)])
def test_sleeps_behind_a_semaphore_or_beyond_one_request_all_end(runner, app, caplog, count, slots):
    @app.job
    async def naps():
        semaphore = asyncio.Semaphore(slots)

        async def nap(number):
            async with semaphore:
                await current_job().asleep(f"nap-{number}", "1h")

        await asyncio.gather(*map(nap, range(count)))

    handle = naps.enqueue()
    for _ in range(4):
        runner.run_all(app)
        runner.advance("1h")
    assert (handle.status().state, caplog.messages) == ("succeeded", [])


def test_agent_survives_kills_with_an_exact_ledger(server, sample_uses_the_server, start_worker, trace):
    start_worker(server, "apps.agent:jobs")
    handle = agent.agent.enqueue(str(trace))
    for number in range(0, agent.TURNS, 10):
        until(lambda: handle.status().state == "scheduled")
        for tool in agent.TOOLS:
            handle.signal(f"approve-{tool}", number, turn=f"turns:{number}")
    assert handle.result(DEADLINE) == agent.TURNS - 1

    def keys(tools, turns):
        return {f"{handle.id}:{tool}@turns:{number}" for tool in tools for number in turns}

    calls = collections.Counter(trace.read_text().split())
    assert calls.keys() == keys(agent.TOOLS, range(agent.TURNS))
    repeated = {key for key, count in calls.items() if count > 1}
    assert keys(["mail"], agent.KILLS) <= repeated <= keys(agent.TOOLS, agent.KILLS)
