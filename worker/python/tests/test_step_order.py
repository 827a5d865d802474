"""Waits end while steps run, and every run gets the outcomes in the stored order."""

import asyncio
import contextvars
import threading
from concurrent import futures

import pytest
from support import DEADLINE, running_worker, until

from windlass_queue import TIMED_OUT, StepFailed, Windlass, current_job


@pytest.fixture
def app():
    return Windlass()


async def after_save_of(name):
    """The function of a step that ends after another one."""
    while name and await current_job().asaved(name) is None:
        await asyncio.sleep(0.005)
    # In an unordered run, the other step needs this time to return.
    await asyncio.sleep(0.05)
    return True


def pause_and_resume(runner, app, handle):
    runner.run_all(app)
    handle.signal("resume")
    runner.run_all(app)
    assert handle.status().state == "succeeded"


async def first_completed(branches):
    done, _ = await asyncio.wait(map(asyncio.create_task, branches), return_when=asyncio.FIRST_COMPLETED)
    return sorted(it.result() for it in done)


async def as_completed(branches):
    return [await it for it in asyncio.as_completed(branches)]


async def task_group(branches):
    order = []

    async def note(branch):
        order.append(await branch)

    async with asyncio.TaskGroup() as group:
        for branch in branches:
            group.create_task(note(branch))
    return order


async def named_step(name, after):
    await current_job().astep(name, after_save_of, after)
    return name


@pytest.mark.parametrize(("join", "expected"), [(first_completed, "c"), (as_completed, "cab"), (task_group, "cab")])
def test_tasks_get_their_steps_in_the_same_order_in_every_run(runner, app, join, expected):
    if join is task_group and not hasattr(asyncio, "TaskGroup"):
        pytest.skip("needs Python 3.11")
    orders, stored = [], []

    @app.job
    async def collect():
        orders.append("".join(await join([named_step("a", "c"), named_step("b", "a"), named_step("c", None)])))
        for number, name in enumerate(orders[-1]):
            await current_job().astep(f"store-{number}", stored.append, name)
        await current_job().await_for("resume")

    pause_and_resume(runner, app, collect.enqueue())
    assert (orders, stored) == ([expected] * 2, [*expected])


def test_race_of_threads_has_the_same_winner_in_every_run(runner, app, monkeypatch):
    monkeypatch.setattr("windlass_queue._steps.waits._SETTLE_TIME", 0.3)
    winners = []

    @app.job
    def bid():
        job = current_job()
        offers = {"a slow": lambda: until(lambda: job.saved("b fast")) and "slow", "b fast": lambda: "fast"}
        with futures.ThreadPoolExecutor() as pool:
            calls = [pool.submit(contextvars.copy_context().run, job.step, *it) for it in offers.items()]
            winners.extend(it.result() for it in futures.wait(calls, return_when=futures.FIRST_COMPLETED).done)
        job.wait_for("resume")

    pause_and_resume(runner, app, bid.enqueue())
    assert winners == ["fast", "fast"]


def test_stop_signal_ends_consecutive_steps_at_the_same_step_in_every_run(runner, app):
    done, last_steps = [], []

    def work(number):
        done.append(number)
        if number == 3:
            handle.signal("stop")

    @app.job
    async def batch():
        job = current_job()
        stop = asyncio.create_task(job.await_for("stop"))
        for number in range(10):
            await job.astep(f"item-{number}", work, number)
            if stop.done():
                break
        last_steps.append(number)
        await job.await_for("resume")

    pause_and_resume(runner, app, handle := batch.enqueue())
    assert (done, last_steps) == ([0, 1, 2, 3], [3, 3])


async def race(**branches):
    """Returns the name of the winner, and cancels the losers."""
    tasks = {asyncio.ensure_future(branch): name for name, branch in branches.items()}
    done, losers = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for loser in losers:
        loser.cancel()
    return tasks[done.pop()]


@pytest.mark.parametrize("method", ["astep", "atry_step", "aloop"])
def test_cancelled_loser_does_not_begin_again_and_causes_no_warning(runner, app, method, monkeypatch, caplog):
    monkeypatch.setattr("windlass_queue._core.logs._warned", set())
    charges, winners = [], []

    async def charge(*_):
        charges.append(1)
        if len(charges) == 1:
            handle.signal("stop")
        await asyncio.sleep(DEADLINE)

    @app.job
    async def pay():
        job, start = current_job(), [0] if method == "aloop" else []
        winners.append(await race(work=getattr(job, method)("charge", charge, *start), stop=job.await_for("stop")))
        await job.await_for("resume")

    pause_and_resume(runner, app, handle := pay.enqueue())
    assert (len(charges), {*winners}, "use try_step" in caplog.text) == (1, {"stop"}, False)


@pytest.mark.parametrize("method", ["astep", "atry_step"])
def test_step_does_not_begin_after_a_stored_stop_signal(runner, app, method):
    charges = []

    async def work(job):
        await job.await_for("ok")
        await getattr(job, method)("charge", lambda: charges.append(1))

    @app.job
    async def pay():
        await race(stop=current_job().await_for("stop"), work=work(current_job()))
        await current_job().await_for("resume")

    handle = pay.enqueue()
    runner.run_all(app)
    handle.signal("ok")
    handle.signal("stop")
    pause_and_resume(runner, app, handle)
    assert not charges


def test_saved_step_of_an_unfinished_turn_returns_before_a_later_signal(runner, app):
    seen = []

    async def turn(_):
        seen.append(await current_job().astep("page", lambda: "page"))
        await current_job().await_for("resume")

    @app.job
    async def pages():
        async def listen():
            seen.append(await current_job().await_for("note"))

        await asyncio.gather(listen(), current_job().aloop("pages", turn, 0))

    handle = pages.enqueue()
    runner.run_all(app)
    handle.signal("note", "note")
    pause_and_resume(runner, app, handle)
    assert seen == ["page", "page", "note", "page", "note"]


def test_unsaved_step_passes_a_stored_signal_that_the_next_turn_must_get(runner, app):
    async def turn(number):
        job = current_job()
        if number:
            got.append(await job.await_for("note"))
            return None
        loser = asyncio.create_task(job.await_for("note"))
        await job.await_for("go")
        await job.astep("work", int)
        got.append(loser.done())
        return 1

    @app.job
    async def turns():
        await current_job().aloop("turns", turn, 0)

    got, handle = [], turns.enqueue()
    runner.run_all(app)
    handle.signal("go")
    handle.signal("note", "kept")
    runner.run_all(app)
    assert got == [False, "kept"]


def test_wait_in_a_thread_ends_while_a_step_runs(runner, app):
    @app.job
    def watch():
        job, has_ended = current_job(), threading.Event()

        def work():
            until(lambda: handle.steps())
            handle.signal("stop")
            while not has_ended.is_set():
                job.save("progress", 1)

        with futures.ThreadPoolExecutor() as pool:
            pool.submit(contextvars.copy_context().run, job.step, "work", work)
            try:
                job.wait_for("stop")
            finally:
                has_ended.set()

    handle = watch.enqueue()
    assert (runner.run_all(app), handle.status().state) == (1, "succeeded")


def test_wait_times_out_while_a_step_runs(server):
    app = Windlass(server.url, timeout=DEADLINE)

    @app.job
    async def tool():
        job = current_job()
        wait = asyncio.create_task(job.await_for("ok", timeout="100ms"))

        async def work():
            return await wait is TIMED_OUT

        return await job.astep("tool", work)

    with running_worker(app):
        assert tool.enqueue().result(DEADLINE) is True


def test_isolated_job_has_live_waits(server, jobs, start_worker):
    start_worker(server, "apps.ordered:jobs")
    handle = jobs.job(kind="listen")(lambda: None).enqueue()
    until(handle.steps)
    handle.signal("stop", "enough")
    assert handle.result(DEADLINE) == "enough"


@pytest.mark.parametrize(("is_ordered", "replayed"), [(True, "ba"), (False, "ab")])
def test_job_that_was_stored_without_an_order_is_replayed_without_one(runner, app, monkeypatch, is_ordered, replayed):
    orders = []

    async def collect():
        job, order = current_job(), []
        # This loads the steps, so that in an unordered run the others return in the order of the calls.
        await job.astep("first", int)

        async def note(name, after):
            order.append(await named_step(name, after))

        await asyncio.gather(note("a", "b"), note("b", None))
        orders.append("".join(order))
        await job.await_for("resume")

    handle = app.job(collect).enqueue()
    with monkeypatch.context() as patch:
        if not is_ordered:
            patch.setattr("windlass_queue._steps.order.Order.request", lambda _, send, __: send({}))
        runner.run_all(app)
    handle.signal("resume")
    runner.run_all(app)
    assert orders[1:] == [replayed]


@pytest.mark.parametrize("waiter", ["task", "handler"])
def test_jobs_behind_a_shared_semaphore_all_ask_before_their_suspension(server, monkeypatch, waiter):
    monkeypatch.setattr("windlass_queue._steps.waits._WORK_TIME", 0.05)
    monkeypatch.setattr("windlass_queue._steps.waits._LOCK_TIME", DEADLINE)
    app, limit, asked = Windlass(server.url, timeout=DEADLINE), asyncio.Semaphore(2), []

    async def ask(job):
        has_queued = limit.locked()
        async with limit:
            if has_queued:
                await asyncio.sleep(0.1)
            await job.astep("draft", asyncio.sleep, 0.2)
        await job.astep("ask", asked.append, job.id)

    @app.job
    async def approval():
        asking, approved = asyncio.create_task(ask(job := current_job())), job.await_for("approved", timeout="1d")
        await (asyncio.gather(approved, asking) if waiter == "task" else approved)

    handles = [approval.enqueue() for _ in range(5)]
    with running_worker(app, concurrency=5):
        until(lambda: all(server.job(it)["state"] == "scheduled" for it in handles))
    assert sorted(asked) == sorted(it.id for it in handles)


def step_requests(proxy, handle):
    prefix = f"/jobs/{handle.id}/"
    return [(path.removeprefix(prefix), body) for path, body in proxy.requests if path.startswith(prefix) and body]


def test_lone_wait_and_steps_without_waits_send_no_further_request(server, proxy):
    app = Windlass(proxy.url, timeout=DEADLINE)

    @app.job
    async def order():
        job = current_job()
        await asyncio.gather(job.astep("a", asyncio.sleep, 0.6), job.astep("b", int))
        await job.await_for("paid")
        await job.astep("c", int)

    with running_worker(app):
        handle = order.enqueue()
        until(lambda: server.job(handle)["state"] == "scheduled")
        server.request("POST", f"/jobs/{handle.id}/signals/paid", {})
        handle.result(DEADLINE)
    requests = [(path, body) for path, body in step_requests(proxy, handle) if path.startswith(("steps", "waits"))]
    assert sorted(path for path, _ in requests) == ["steps/a", "steps/b", "steps/c", "waits"]
    assert all("not_before_ms" in body and "suspend" not in body for _, body in requests)


def test_replay_sends_no_request_for_each_suspended_branch(server, proxy, monkeypatch):
    monkeypatch.setattr("windlass_queue._steps.waits._POLL_TIME", DEADLINE)
    app, ended = Windlass(proxy.url, timeout=DEADLINE), []

    async def branch(number):
        await current_job().astep(f"ask-{number}", int)
        ended.append(await current_job().await_for(f"answer-{number}", timeout="1h"))

    @app.job
    async def survey():
        await asyncio.gather(*map(branch, range(20)))

    with running_worker(app):
        handle = survey.enqueue()
        until(lambda: server.job(handle)["state"] == "scheduled")
        proxy.requests.clear()
        handle.signal("answer-0")
        until(lambda: ended and server.job(handle)["state"] == "scheduled")
    # One request is for the first wait, and one shows that no wait has ended before the signal.
    assert sum("suspend" in body for _, body in step_requests(proxy, handle)) <= 2


def test_signal_during_a_replay_follows_the_loaded_steps_although_the_clock_stands_still(runner, app):
    traces = []

    @app.job(max_attempts=1)
    async def listen():
        job = current_job()
        traces.append(trace := [])

        async def note():
            trace.append(await job.await_for("note"))

        async def work():
            await job.astep("first", int)
            trace.append("first")
            if len(traces) == 3:
                handle.signal("note", "note")

        # The wait is registered before the save, and its cancellation prevents a request after the save.
        if len(traces) < 3:
            await race(note=note(), timer=job.asleep("timer", "1h"))
            await job.astep("first", int)
            raise RuntimeError("crashed")
        await asyncio.gather(note(), work())
        await job.await_for("resume")

    handle = listen.enqueue()
    runner.run_all(app)
    runner.advance("2h")
    runner.run_all(app, raise_errors=False)
    handle.retry()
    pause_and_resume(runner, app, handle)
    assert traces[2:] == [["first", "note"]] * 2


def test_failure_passes_the_steps_of_another_loop_which_later_runs_skip(runner, app):
    @app.job
    async def order():
        job, begun, caught = current_job(), asyncio.Event(), asyncio.Event()

        async def decline():
            await begun.wait()
            raise ValueError("declined")

        async def pay():
            with pytest.raises(StepFailed):
                await job.atry_step("pay", decline)
            caught.set()

        async def page():
            begun.set()
            await asyncio.wait_for(caught.wait(), 20)

        async def turn(_):
            await job.astep("page", page)

        await asyncio.gather(pay(), job.aloop("pages", turn, 0))

    handle = order.enqueue()
    runner.run_all(app)
    assert handle.status().state == "succeeded"
