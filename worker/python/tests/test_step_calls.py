"""`try_step`, `on_cancel`, `wait_for_first`, `receive`, `loop` and repairs, with both fixtures."""

import asyncio
import contextlib
import dataclasses
import functools
import itertools
import logging
import threading
from datetime import date

import pytest
from support import DEADLINE, running_worker, until

import windlass_queue._core.logs as _step_warnings
import windlass_queue._steps.engine as _steps
import windlass_queue._steps.scopes as _step_scopes
from windlass_queue import TIMED_OUT, Dead, Windlass, current_job, with_timeout


@dataclasses.dataclass
class Receipt:
    day: date


@pytest.fixture
def app():
    return Windlass()


@pytest.fixture(params=["def", "async def"])
def declare(request, app):
    """Declares a handler that is written as `async def body(job)`, and runs it through the chosen form of each call."""

    class Blocking:
        def __getattr__(self, name):
            async def call(*args, **options):
                plain = [finishing(it) if asyncio.iscoroutinefunction(it) else it for it in args]
                return getattr(current_job(), name.removeprefix("a"))(*plain, **options)

            return call

    def finishing(function):
        def run(*args):
            try:
                function(*args).send(None)
            except StopIteration as end:
                return end.value

        run.__annotations__ = function.__annotations__
        return run

    def declare(body):
        async def awaiting():
            return await body(current_job())

        return app.job(kind="test")(awaiting if request.param == "async def" else lambda: finishing(body)(Blocking()))

    return declare


def stored_names():
    job = current_job()
    return sorted(step["name"] for step in job._run.flows.steps(job._run))


def run_for(runner, app, turns, duration):
    for _ in range(turns):
        runner.run_all(app)
        runner.advance(duration)
    runner.run_all(app)


def test_try_step_retries_with_a_doubling_backoff(runner, app, declare):
    calls = []

    def charge(day: int) -> Receipt:
        calls.append(day)
        if len(calls) < 3:
            raise ConnectionError
        return Receipt(date(2030, 1, day))

    @declare
    async def order(job):
        receipt = await job.atry_step("charge", functools.partial(charge, 5), attempts=3, backoff="10s")
        return receipt.day.day, stored_names()

    handle, counts = order.using(max_attempts=1).enqueue(), []
    for seconds in (0, 9, 1, 19, 1):
        runner.advance(seconds)
        runner.run_all(app)
        counts.append(len(calls))
    assert (counts, handle.result()) == ([1, 1, 2, 2, 3], [5, ["charge"]])


@pytest.fixture
def effects():
    return []


@pytest.fixture
def order(declare, effects):
    @declare
    async def order(job):
        async def undo():
            await job.asleep("cooling", "1h")
            await job.astep("refund", effects.append, "refund")

        with contextlib.suppress(Exception):
            await job.aon_cancel(undo)
        await job.astep("charge", effects.append, "charge")
        if not await job.await_for("approved"):
            raise Dead("rejected")
        await job.astep("ship", effects.append, "ship")

    return order


@pytest.mark.parametrize(("ending", "expected"), [("cancel", ["charge", "refund"]), ("terminate", ["charge"])])
def test_end_of_a_workflow_reaches_the_compensation_of_its_job(runner, app, order, effects, ending, expected):
    run = app.chain(order.job()).start()
    runner.run_all(app)
    getattr(run, ending)()
    run_for(runner, app, 1, "1h")
    assert (run.wait().state, effects) == ("cancelled", expected)


def test_worker_logs_nothing_while_a_compensation_waits_for_a_running_child(jobs, effects, caplog):
    may_end, runs = threading.Event(), []
    ship = jobs.job(kind="ship")(lambda: (effects.append("begin"), may_end.wait(DEADLINE), effects.append("ship")))

    @jobs.job
    def order():
        runs.append(current_job().attempt)
        current_job().on_cancel(lambda: effects.append("refund"))
        current_job().run_all("ship", [ship.job()])

    with caplog.at_level(logging.WARNING), running_worker(jobs):
        handle = order.enqueue()
        until(lambda: effects and handle.status().state == "scheduled")
        handle.cancel()
        until(lambda: len(runs) > 1 and handle.status().state in ("scheduled", "cancelled"))
        may_end.set()
        until(lambda: handle.status().state == "cancelled")
    assert (effects, runs) == (["begin", "ship", "refund"], [1, 1, 1])
    assert [message for message in caplog.messages if handle.id in message] == []


def test_compensation_must_await_its_steps(windlass_fake, app):
    @app.job
    async def order():
        async def undo():
            current_job().astep("refund", int)

        await current_job().aon_cancel(undo)
        await current_job().await_for("approved")

    handle = order.enqueue()
    windlass_fake.run_all(app)
    handle.cancel()
    with pytest.raises(TypeError, match=r"never awaited astep\('refund'\)"):
        windlass_fake.run_all(app)


@pytest.mark.skipif(not hasattr(asyncio, "TaskGroup"), reason="needs Python 3.11")
def test_cancellation_lets_a_concurrent_step_finish(jobs, effects, caplog):
    is_cancelled = threading.Event()

    @jobs.job
    async def order():
        job = current_job()

        async def slow():
            while job._durable().run.ending is None:
                await asyncio.sleep(0.01)
            await asyncio.sleep(0.1)
            effects.append("slow")

        await job.aon_cancel(lambda: job.saved("slow"))
        async with asyncio.TaskGroup() as group:
            group.create_task(job.astep("slow", slow))
            group.create_task(job.astep("quick", lambda: effects.append("quick") or is_cancelled.wait(DEADLINE)))

    with caplog.at_level(logging.WARNING), running_worker(jobs):
        handle = order.enqueue()
        until(lambda: effects)
        handle.cancel()
        is_cancelled.set()
        until(lambda: handle.status().state == "cancelled" and len(effects) == 2)
    assert (effects, caplog.messages) == (["quick", "slow"], [])


def test_signal_with_the_name_of_the_wait_is_explained_and_can_be_reset(runner, app):
    handle = app.job(kind="decide")(lambda: current_job().wait_for_first("decision", ["yes"]).name).enqueue()
    handle.signal("decision", "yes")
    with pytest.raises(ValueError, match="sent to the wait 'decision' itself"):
        runner.run_all(app)
    handle.reset_wait("decision")
    handle.signal("yes")
    handle.retry()
    runner.run_all(app)
    assert handle.result() == "yes"


def test_signal_that_arrives_between_two_pages_of_steps_is_not_skipped(proxy, monkeypatch):
    monkeypatch.setattr("windlass_queue._client.flows._PAGE_MAX", 1)
    app = Windlass(proxy.url, timeout=DEADLINE)
    handle = app.job(kind="read")(lambda: [current_job().receive("n") for _ in range(20)]).enqueue()
    for number in range(1, 19):
        handle.send("n", number)
    pages = itertools.count(1)

    def send_between_pages(path, body):
        # The pages are sorted by name. The eleventh begins at `n#2`, which lies between `n#19` and `n#20`.
        if "/steps?" in path and next(pages) == 11:
            handle.send("n", 19)
            handle.send("n", 20)

    proxy.fault = send_between_pages
    with running_worker(app):
        assert handle.result(DEADLINE) == list(range(1, 21))


def test_step_and_signal_may_share_a_name_and_a_timeout_may_be_positional(runner, app, declare):
    @declare
    async def both(job):
        values = [await job.astep("x", lambda: "step"), await job.await_for("x")]
        return [*values, await job.await_for("y", "2s") is TIMED_OUT]

    handle = both.enqueue()
    handle.signal("x", "signal")
    run_for(runner, app, 1, 2)
    assert handle.result() == ["step", "signal", True]


def test_dead_job_takes_a_signal_and_a_payload_and_keeps_its_steps(runner, app, effects):
    @app.job
    def order(address: str) -> str:
        current_job().step("charge", effects.append, "charge")
        if not address:
            raise Dead("no address")
        return f"{address} {current_job().wait_for('paid')}"

    handle = order.enqueue("")
    runner.run_all(app, raise_errors=False)
    handle.signal("paid", 9)
    handle.update(payload=order.job("Main Street"))
    handle.retry()
    runner.run_all(app)
    assert (handle.result(), effects) == ("Main Street 9", ["charge"])


def test_loop_keeps_only_the_current_turn(runner, app, declare, effects):
    @declare
    async def pages(job):
        async def turn(day: date) -> date | None:
            await job.astep("copy", lambda: current_job().step("inner", effects.append, day.day))
            await job.asave("latest", day.day)
            await job.asleep("pause", "1m")
            assert stored_names() == ["before", "copy", "latest", "pages", "pause"]
            return day.replace(day=day.day + 1) if day.day < 4 else None

        await job.astep("before", effects.append, "before")
        last = await job.aloop("pages", turn, date(2030, 1, 1))
        await job.asleep("pause", "1m")
        return last.day, stored_names()

    handle = pages.enqueue()
    run_for(runner, app, 5, "1m")
    assert (handle.result(), effects) == ([4, ["before", "latest", "pages", "pause"]], ["before", 1, 2, 3, 4])


def test_nested_loops_read_each_signal_of_a_series_once(runner, app, declare):
    @declare
    async def lines(job):
        async def word(line: str) -> str | None:
            text = await job.areceive("word", str)
            return None if text == "." else line + text

        async def line(lines: list[str]) -> list[str] | None:
            text = await job.aloop("line", word, "")
            await job.asleep("pause", 1)
            return [*lines, text] if text else None

        result = [await job.areceive("word"), await job.aloop("lines", line, []), await job.areceive("word")]
        return [*result, [name for name in stored_names() if "#" not in name]]

    handle = lines.enqueue()
    for text in "<ab.cd..>":
        handle.send("word", text)
        run_for(runner, app, 1, 1)
    assert handle.result() == ["<", ["ab", "cd"], ">", ["lines", "word@1", "word@9"]]


def test_each_turn_of_each_loop_has_its_own_children(runner, app, declare):
    @app.job
    def double(number: int) -> int:
        return 2 * number

    @declare
    async def doubling(job):
        async def turn(number):
            [doubled] = await job.arun_all("x" * 128, [double.job(number)])
            return doubled if doubled < 20 else None

        return [await job.aloop(f"from {start}", turn, start) for start in (2, 3)]

    handle = doubling.enqueue()
    runner.run_all(app)
    assert handle.result() == [16, 12]


def test_loop_leaves_concurrent_steps_alone_and_waits_for_its_own(runner, app, effects):
    @app.job
    async def mixed():
        job, tasks = current_job(), []

        async def slow(number):
            await asyncio.sleep(0.05)
            effects.append(number)

        async def turn(number):
            tasks.append(asyncio.create_task(job.astep("slow", slow, number)))
            await asyncio.sleep(0)
            return None if number else 1

        await asyncio.gather(job.aloop("loop", turn, 0), job.astep("beside", effects.append, 9))
        await job.asleep("pause", 1)

    handle = mixed.enqueue()
    run_for(runner, app, 1, 1)
    assert (handle.result(), sorted(effects)) == (None, [0, 1, 9])


def test_turn_that_is_too_long_is_refused_before_the_effect(windlass_fake, app, effects, monkeypatch):
    monkeypatch.setattr(_step_scopes, "TURN_NAMES_MAX", 2)

    def turn(_):
        return [current_job().step(f"step-{n}", effects.append, n) for n in range(3)]

    app.job(kind="long")(lambda: current_job().loop("loop", turn, 0)).enqueue()
    with pytest.raises(Dead, match="at most 2 steps, waits and signals"):
        windlass_fake.run_all(app)
    assert effects == [0, 1]


def test_backlog_of_a_series_does_not_count_as_steps(windlass_fake, app, monkeypatch):
    monkeypatch.setattr(_steps, "STEPS_MAX", 3)
    handle = app.job(kind="drain")(lambda: current_job().loop("all", lambda _: current_job().receive("n"), 0)).enqueue()
    for value in (1, 2, 3, 4, None):
        handle.send("n", value)
    windlass_fake.run_all(app)
    assert handle.result() == 4


def test_backlog_of_a_series_does_not_count_as_bytes(runner, app, monkeypatch):
    monkeypatch.setattr(_steps, "STEP_BYTES_MAX", 1_000)
    handle = app.job(kind="drain")(lambda: current_job().loop("all", lambda _: current_job().receive("n"), 0)).enqueue()
    for value in (*["x" * 200] * 10, None):
        handle.send("n", value)
    runner.run_all(app)
    assert handle.result() == "x" * 200


@pytest.mark.parametrize("is_async", [False, True])
def test_step_that_still_runs_ends_before_the_success(windlass_fake, app, effects, is_async):
    began, tasks = threading.Event(), []

    def book():
        began.set()
        threading.Event().wait(0.3)
        effects.append("booked")

    def in_thread():
        threading.Thread(target=current_job().step, args=("hotel", book)).start()
        began.wait(DEADLINE)

    async def in_task():
        tasks.append(asyncio.create_task(current_job().astep("hotel", book)))
        await asyncio.to_thread(began.wait, DEADLINE)

    @contextlib.contextmanager
    def around():
        yield
        effects.append("ended")

    app.around.append(around)
    handle = app.job(kind="trip")(in_task if is_async else in_thread).enqueue()
    windlass_fake.run_all(app)
    assert (handle.status().state, effects) == ("succeeded", ["booked", "ended"])


def test_older_code_keeps_the_newer_fields_of_a_state(windlass_fake):
    app, day = Windlass(strict_values=True), {"day": "2030-01-01"}

    def newer(state):
        current_job().sleep("period", "1d")

    def older(state) -> dict[str, Receipt | list[Receipt]] | None:
        last, earlier = state["last"], state["earlier"]
        return (
            {"last": Receipt(date(2030, 1, last.day.day + 1)), "earlier": [last, *earlier]}
            if last.day.day < 4
            else None
        )

    versions = [(older, {}), (newer, {"last": {"day": "2030-01-02", "credit": 5}, "earlier": [day | {"tax": 1}]})]
    handle = app.job(kind="bill")(
        lambda: current_job().loop("months", *versions.pop()) and current_job().saved("months")
    ).enqueue()
    run_for(windlass_fake, app, 1, "1d")
    last, earlier = handle.result().values()
    assert (last, earlier[-1]) == ({"day": "2030-01-04", "credit": 5}, day | {"tax": 1})


def test_new_wait_before_a_finished_step_is_reported(runner, app, caplog, monkeypatch, effects):
    monkeypatch.setattr(_step_warnings, "_warned", set())

    @app.job
    def bill():
        if effects:
            current_job().wait_for("confirmed")
        current_job().step("charge", effects.append, "charge")
        current_job().sleep("period", "1d")

    bill.enqueue()
    run_for(runner, app, 1, "1d")
    assert "'confirmed' comes before the finished step 'charge'" in caplog.text


def test_timeout_of_a_step_keeps_its_arguments_and_type(windlass_fake, app, declare, monkeypatch):
    monkeypatch.setattr("windlass_queue._core.RunningJob.stuck_timeout", 0.01)

    def charge(timeout: int) -> Receipt:
        return Receipt(date(2030, 1, timeout))

    @declare
    async def order(job):
        with pytest.raises(TimeoutError, match="timeout of 0.01 s"):
            await job.astep("slow", with_timeout(threading.Event().wait, 0.01), DEADLINE)
        return (await job.astep("charge", with_timeout(charge, DEADLINE), timeout=3)).day.day

    handle = order.enqueue()
    windlass_fake.run_all(app)
    assert handle.result() == 3
