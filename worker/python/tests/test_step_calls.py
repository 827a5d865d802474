"""`try_step`, `on_cancel`, `wait_for_first`, `receive`, `loop` and repairs, with both fixtures."""

import asyncio
import contextlib
import dataclasses
import functools
import itertools
import logging
import threading
import types
from datetime import date

import pytest
from support import DEADLINE, running_worker, until

from windlass_queue import (
    TIMED_OUT,
    Dead,
    JobFailed,
    Retry,
    Signal,
    Snooze,
    StepFailed,
    Windlass,
    WindlassError,
    _step_scopes,
    _step_warnings,
    _steps,
    current_job,
)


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
    return sorted(step["name"] for step in job._flows.steps(job))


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


@pytest.mark.parametrize(("error", "tries"), [(OSError("declined"), 2), (Dead("declined"), 1)])
def test_handled_failure_is_replayed_instead_of_run_again(runner, app, declare, error, tries):
    calls, seen = [], []

    def card():
        calls.append("card")
        raise error

    @declare
    async def pay(job):
        try:
            await job.atry_step("card", card, attempts=2, backoff=0)
        except StepFailed as failed:
            seen.append((failed.name, failed.error))
            await job.astep("wallet", calls.append, "wallet")
        await job.asleep("pause", 1)

    pay.enqueue()
    run_for(runner, app, 1, 1)
    assert calls == ["card"] * tries + ["wallet"]
    assert seen == [("card", f"{type(error).__name__}: declined")] * 2


def test_unhandled_failure_is_dead_until_its_step_is_reset(runner, app):
    outcomes = [OSError("down"), 7]

    def charge():
        if isinstance(outcome := outcomes.pop(0), Exception):
            raise outcome
        return outcome

    handle = app.job(kind="order")(lambda: current_job().try_step("the card", charge)).enqueue()
    for _ in range(2):
        runner.run_all(app, raise_errors=False)
        with pytest.raises(JobFailed, match=f"dead.*OSError: down.*job reset {handle.id} --step 'the card'"):
            handle.result()
        handle.retry()
    handle.reset_step("the card")
    runner.run_all(app)
    assert handle.result() == 7


def test_snooze_is_no_failure_and_retry_chooses_the_delay(runner, app):
    errors, calls = [Snooze(0), Retry(after="1h"), Retry(after=0)], []

    def work():
        current_job().step("inner", calls.append, 1)
        if errors:
            raise errors.pop(0)

    handle = app.job(kind="work")(lambda: current_job().try_step("outer", work, attempts=3)).enqueue()
    run_for(runner, app, 1, "59m")
    assert len(errors) == 1
    run_for(runner, app, 1, "1m")
    assert (handle.result(), calls) == (None, [1])


def test_plain_step_runs_in_place_of_a_saved_failure(runner, app):
    @app.job
    def redeployed():
        job = current_job()
        if not job.saved("is new"):
            with contextlib.suppress(StepFailed):
                job.try_step("x", lambda: 1 / 0)
            job.save("is new", True)
            raise Snooze(0)
        return job.saved("x"), job.step("x", lambda: 7)

    handle = redeployed.enqueue()
    runner.run_all(app)
    assert handle.result() == [None, 7]


def test_caught_error_of_a_plain_step_is_logged_once(windlass_fake, app, caplog, monkeypatch):
    monkeypatch.setattr(_step_warnings, "_warned_kinds", set())

    @app.job
    def careless():
        with contextlib.suppress(ZeroDivisionError):
            current_job().step("card", lambda: 1 / 0)
        current_job().sleep("pause", 1)

    app.enqueue_many([careless.job(), careless.job()])
    windlass_fake.run_all(app)
    assert ["'card'" in message and "try_step" in message for message in caplog.messages] == [True]


def test_new_step_makes_the_running_attempt_the_first(runner, app):
    attempts = []

    @app.job(max_attempts=2)
    def progressing():
        job = current_job()
        before = job.attempt
        job.step(f"step-{min(len(attempts), 1)}", int)
        attempts.append((before, job.attempt))
        raise OSError

    handle = progressing.enqueue()
    for _ in range(3):
        runner.run_all(app, raise_errors=False)
        handle.retry()
    assert attempts == [(1, 1), (2, 1), (2, 2)]


@pytest.mark.parametrize(("is_loop", "expected"), [(True, [1, 1, 1]), (False, [1, 2, 3])])
def test_turn_without_steps_is_progress_but_a_changed_value_is_not(runner, app, is_loop, expected):
    attempts = []

    def turn(number):
        if number > len(attempts):
            fail()
        return number + 1

    def fail():
        attempts.append(current_job().attempt)
        raise OSError

    @app.job(max_attempts=5)
    def flaky():
        if is_loop:
            current_job().loop("pages", turn, 0)
        current_job().save("cursor", len(attempts))
        fail()

    handle, stored = flaky.enqueue(), []
    for _ in range(3):
        runner.run_all(app, raise_errors=False)
        stored.append(handle.status().attempt)
        handle.retry()
    assert attempts == stored == expected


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


@pytest.mark.parametrize("state", ["scheduled", "dead"])
def test_cancelled_job_compensates_once_and_without_an_error(runner, app, order, effects, caplog, state):
    handle = order.enqueue()
    if state == "dead":
        handle.signal("approved", False)
    runner.run_all(app, raise_errors=False)
    assert handle.status().state == state
    caplog.clear()
    handle.cancel()
    runner.run_all(app)
    handle.cancel()
    run_for(runner, app, 1, "1h")
    assert (handle.status().state, effects, caplog.messages) == ("cancelled", ["charge", "refund"], [])


@pytest.mark.parametrize("is_compensating", [False, True])
def test_terminate_skips_the_compensation(runner, app, order, effects, is_compensating):
    handle = order.enqueue()
    runner.run_all(app)
    if is_compensating:
        handle.cancel()
        runner.run_all(app)
    handle.terminate()
    run_for(runner, app, 1, "1h")
    assert (handle.status().state, effects) == ("cancelled", ["charge"])


@pytest.mark.parametrize(("ending", "expected"), [("cancel", ["charge", "refund"]), ("terminate", ["charge"])])
def test_end_of_a_workflow_reaches_the_compensation_of_its_job(runner, app, order, effects, ending, expected):
    run = app.chain(order.job()).start()
    runner.run_all(app)
    getattr(run, ending)()
    run_for(runner, app, 1, "1h")
    assert (run.wait().state, effects) == ("cancelled", expected)


def test_running_job_is_woken_after_its_step_is_saved(runner, app, declare, effects):
    @declare
    async def order(job):
        async def undo():
            effects.append(f"refund {await job.asaved('charge')}")

        await job.aon_cancel(undo)
        await job.astep("charge", lambda: handle.cancel() or "receipt")
        await job.astep("ship", effects.append, "ship")

    handle = order.enqueue()
    runner.run_all(app)
    assert (handle.status().state, effects) == ("cancelled", ["refund receipt"])


def test_compensation_that_fails_is_continued_by_a_retry(runner, app, effects):
    errors = [Dead("the bank is closed")]

    @app.job
    def order():
        def undo():
            current_job().step("release", effects.append, "release")
            if errors:
                raise errors.pop()
            effects.append("refund")

        current_job().on_cancel(undo)
        current_job().wait_for("approved")

    handle = order.enqueue()
    runner.run_all(app)
    handle.cancel()
    runner.run_all(app, raise_errors=False)
    assert handle.status().state == "dead"
    handle.retry()
    runner.run_all(app)
    assert (handle.status().state, effects) == ("cancelled", ["release", "refund"])


def test_compensation_waits_for_descendants_and_cancels_the_dead_ones(runner, app, declare, effects, caplog):
    @app.job
    def ship():
        job = current_job()
        job.on_cancel(lambda: (job.sleep("recall", "1h"), job.step("recalled", effects.append, "recalled")))
        job.wait_for("never")

    @app.job
    def broken():
        raise Dead("broken")

    depot = app.job(kind="depot")(lambda: current_job().run_all("parcels", [ship.job(), broken.job()]))

    @declare
    async def order(job):
        await job.aon_cancel(lambda: effects.append("refund"))
        await job.arun_all("depots", [depot.job()])

    handle = order.enqueue()
    runner.run_all(app, raise_errors=False)
    caplog.clear()
    handle.cancel()
    runner.run_all(app)
    assert (handle.status().state, effects, app.count_jobs(state="dead")) == ("scheduled", [], 0)
    run_for(runner, app, 1, "1h")
    assert (handle.status().state, effects, caplog.messages) == ("cancelled", ["recalled", "refund"], [])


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


def test_compensation_starts_an_interrupted_run_all_again(runner, app, declare, effects):
    @app.job
    def refund():
        current_job().sleep("bank", "1h")
        effects.append("refund")

    @declare
    async def order(job):
        async def undo():
            await job.arun_all("refund", [refund.job()])

        await job.aon_cancel(undo)
        await undo()

    handle = order.enqueue()
    runner.run_all(app)
    handle.cancel()
    run_for(runner, app, 1, "1h")
    assert (handle.status().state, effects) == ("cancelled", ["refund"])


@pytest.mark.parametrize(("ending", "expected"), [("cancel", ["refund"]), ("terminate", [])])
@pytest.mark.parametrize("is_dead", [False, True])
def test_end_of_a_parent_reaches_the_compensation_of_its_child(runner, app, effects, ending, expected, is_dead):
    @app.job
    def child():
        current_job().on_cancel(lambda: effects.append("refund"))
        if is_dead:
            raise Dead("broken")
        current_job().wait_for("never")

    handle = app.job(kind="parent")(lambda: current_job().run_all("all", [child.job()])).enqueue()
    runner.run_all(app, raise_errors=False)
    getattr(handle, ending)()
    runner.run_all(app)
    assert effects == expected


@pytest.mark.parametrize("is_loop", [False, True])
def test_compensation_receives_after_the_last_signal_of_the_job(runner, app, declare, effects, is_loop):
    @declare
    async def review(job):
        async def turn(text):
            following = await job.areceive("word")
            return None if following == "." else text + following

        async def undo():
            effects.append([first, await job.aloop("undo", turn, ""), await job.areceive("word")])

        first = await job.areceive("word")
        await job.aon_cancel(undo)
        await job.areceive("word")
        while not is_loop:
            await job.areceive("word")
        await job.aloop("words", turn, "")

    handle = review.enqueue()
    for text in "abc":
        handle.send("word", text)
    runner.run_all(app)
    handle.cancel()
    for text in "de.f":
        handle.send("word", text)
        runner.run_all(app)
    assert (handle.status().state, effects) == ("cancelled", [["a", "de", "f"]])


def test_cancelled_job_does_not_go_on_after_on_cancel_was_removed(runner, app, effects):
    @app.job
    def order():
        if not effects:
            current_job().on_cancel(int)
        current_job().step("charge", effects.append, "charge")
        current_job().wait_for("approved")
        current_job().step("ship", effects.append, "ship")

    handle = order.enqueue()
    runner.run_all(app)
    handle.signal("approved")
    handle.cancel()
    with pytest.raises(Dead, match="was cancelled, but has reached the unfinished step or wait 'ship'"):
        runner.run_all(app)
    assert effects == ["charge"]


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
            while job._steps.ending is None:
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


def test_first_signal_wins_and_stays_the_winner(runner, app, declare):
    @declare
    async def decide(job):
        answer = await job.await_for_first("decision", ["approved", "rejected"], int, timeout="1d")
        await job.asleep("cooling", "1d")
        assert answer is TIMED_OUT or isinstance(answer, Signal)
        return answer and [answer.name, answer.value] or None

    early, on_time, late = (decide.enqueue() for _ in range(3))
    early.signal("rejected", 1)
    runner.advance(1)
    early.signal("approved", 2)
    runner.run_all(app)
    on_time.signal("rejected", 3)
    assert runner.run_all(app) == 1
    on_time.signal("approved", 4)
    runner.advance("25h")
    late.signal("approved", 5)
    run_for(runner, app, 1, "1d")
    assert [it.result() for it in (early, on_time, late)] == [["rejected", 1], ["rejected", 3], None]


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


@pytest.mark.parametrize("name", ["yes", "decision"])
def test_reset_deletes_both_a_signal_and_the_wait_that_took_it_except_in_a_series(runner, app, name):
    @app.job
    def decide():
        return [current_job().receive("note"), current_job().wait_for_first("decision", ["yes"], int).value]

    handle = decide.enqueue()
    handle.signal("note#1", "by hand")
    handle.send("note", "sent")
    handle.signal("yes", "no number")
    runner.run_all(app, raise_errors=False)
    with pytest.raises(WindlassError, match="gap in a series"):
        handle.reset_wait("note#2")
    handle.reset_wait(name)
    handle.signal("yes", 7)
    handle.retry()
    runner.run_all(app)
    assert handle.result() == ["by hand", 7]


def test_signal_that_is_late_for_wait_for_first_is_kept(runner, app):
    @app.job
    def decide():
        is_late = current_job().wait_for_first("first", ["yes"], timeout=0) is TIMED_OUT
        return [is_late, current_job().wait_for_first("second", ["yes"]).value]

    handle = decide.enqueue()
    runner.run_all(app)
    assert handle.signal("yes", 7)
    runner.run_all(app)
    assert handle.result() == [True, 7]


def test_series_arrives_in_order_and_a_timeout_skips_nothing(runner, app, declare):
    @declare
    async def review(job):
        return [await job.areceive("comment", str, timeout="1h") or None for _ in range(5)]

    handle = review.enqueue()
    sent = [handle.send("comment", text, idempotency_key=key) for text, key in [("a", "ü"), ("b", "ü"), ("a", None)]]
    run_for(runner, app, 1, "1h")
    for text in "cd":
        asyncio.run(handle.asend("comment", text))
        runner.run_all(app)
    assert (sent, handle.result()) == ([True, False, True], ["a", "a", None, "c", "d"])
    with pytest.raises(WindlassError) as refused:
        handle.send("comment", "late")
    assert refused.value.code == "conflict"


@pytest.fixture
def reader(runner, app, declare):
    """A job that reads a series before and in a loop. The test changes `loop` and `before` as a deployment would."""
    code = types.SimpleNamespace(loop="months", before=0, read=[])

    @declare
    async def loan(job):
        async def turn(n):
            await job.astep("book", code.read.append, value := await job.areceive("payment"))
            return None if value == "." else n + 1

        first = [await job.areceive("payment") for _ in range(code.before)]
        await job.aloop(code.loop, turn, 0)
        return first

    def send(values):
        for value in values:
            code.handle.send("payment", value)
            runner.run_all(app)
            runner.advance(1)

    code.handle, code.send = loan.enqueue(), send
    return code


@pytest.mark.parametrize("change", ["rename", "reset"])
def test_new_loop_continues_at_the_oldest_unread_signal(runner, app, reader, change):
    reader.send("ab")
    if change == "rename":
        reader.loop = "instalments"
    else:
        reader.handle.reset_step("months")
        reader.handle.retry()
        runner.run_all(app)
    reader.send("cdef.")
    assert (reader.handle.status().state, "".join(reader.read)) == ("succeeded", "abcdef.")


def test_receive_that_is_added_before_a_loop_gets_the_next_signal(reader):
    reader.before = 1
    reader.send("abc")
    reader.before = 2
    reader.send("de.")
    assert (reader.handle.result(), "".join(reader.read)) == (["a", "d"], "bce.")


def test_reset_receive_reads_the_same_signal_again(runner, app, reader):
    reader.before = 3
    reader.send("abcd")
    reader.handle.reset_wait("payment@2")
    reader.send("e.")
    assert (reader.handle.result(), "".join(reader.read)) == (["a", "b", "c"], "de.")


def test_signal_that_arrives_between_two_pages_of_steps_is_not_skipped(proxy, monkeypatch):
    monkeypatch.setattr("windlass_queue._flows._PAGE_MAX", 1)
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


def test_turn_consumes_only_the_signal_that_has_won(runner, app, effects):
    def turn(count):
        effects.append(current_job().wait_for_first("event", ["a", "b"]).name)
        return count + 1 if count < 2 else None

    handle = app.job(kind="events")(lambda: current_job().loop("events", turn, 0)).enqueue()
    for name in "ba":
        handle.signal(name)
        runner.advance(1)
    runner.run_all(app)
    assert handle.signal("b")
    runner.run_all(app)
    assert (handle.result(), effects) == (2, ["b", "a", "b"])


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


@pytest.mark.parametrize("call", ["astep", "atry_step", "aloop"])
@pytest.mark.parametrize("waits_first", [False, True])
def test_turn_ignores_the_step_of_an_earlier_turn(runner, app, declare, effects, call, waits_first):
    skipped = []

    @declare
    async def billing(job):
        async def turn(month):
            if month == 1 and waits_first:
                await job.asleep("first", 1)
            if month not in skipped:
                start = [0] if call == "aloop" else []
                await getattr(job, call)("invoice", lambda *_: effects.append(month), *start)
            await job.asleep("pause", 1)
            return month + 1 if month < 2 else None

        await job.aloop("months", turn, 0)

    handle = billing.enqueue()
    runner.run_all(app)
    skipped.append(0)
    run_for(runner, app, 5, 1)
    assert (handle.status().state, effects) == ("succeeded", [0, 1, 2])


@pytest.mark.parametrize("last", [0, 1])
def test_loop_of_a_compensation_does_not_inherit_the_interrupted_turn(runner, app, declare, effects, last):
    @declare
    async def order(job):
        def turn_of(action):
            async def turn(n):
                await job.astep("call", effects.append, f"{action} {n}")
                await job.asleep("pause", "30d" if (action, n) == ("charge", last) else 0)
                return n + 1 if n < last else None

            return turn

        async def undo():
            await job.aloop("refunds", turn_of("refund"), 0)

        await job.aon_cancel(undo)
        await job.aloop("charges", turn_of("charge"), 0)

    handle = order.enqueue()
    runner.run_all(app)
    runner.advance(1)
    handle.cancel()
    runner.run_all(app)
    expected = [f"{action} {n}" for action in ("charge", "refund") for n in range(last + 1)]
    assert (handle.status().state, effects) == ("cancelled", expected)


@pytest.mark.parametrize("finished", [0, 1])
def test_compensation_continues_the_interrupted_turn_of_the_same_loop(runner, app, declare, effects, finished):
    @declare
    async def order(job):
        async def turn(n):
            await job.astep("call", effects.append, n)
            await job.asleep("pause", "1m")
            return n + 1 if n < 2 else None

        async def finish():
            await job.aloop("calls", turn, 0)

        await job.aon_cancel(finish)
        await finish()

    handle = order.enqueue()
    run_for(runner, app, finished, "1m")
    runner.advance(1)
    handle.cancel()
    run_for(runner, app, 4, "1m")
    assert (handle.status().state, effects) == ("cancelled", [0, 1, 2])


@pytest.mark.parametrize(("turns", "state"), [(1, "succeeded"), (3, "dead")])
def test_signal_of_an_outer_wait_is_not_delivered_in_every_turn(runner, app, declare, effects, turns, state):
    @declare
    async def billing(job):
        async def turn(n):
            effects.append((await job.await_for_first("event", ["card", "stop"])).name)
            return n + 1 if n < turns else None

        await job.await_for("card")
        await job.aloop("events", turn, 1)

    handle = billing.enqueue()
    handle.signal("card")
    runner.run_all(app, raise_errors=False)
    assert (handle.status().state, effects) == (state, ["card"])
    assert ("use a series" in handle.status().reason) == (state == "dead")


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
