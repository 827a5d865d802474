"""A replay takes the branches of the earlier runs, in the forms that only Python has."""

import asyncio
import collections
import contextlib
import contextvars
import dataclasses
import enum
import errno
import sys
import threading
import time
import uuid
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from types import SimpleNamespace
from typing import Annotated, Any, NamedTuple

import pydantic
import pytest
from django.core.exceptions import ValidationError
from django.utils.functional import lazystr
from support import DEADLINE, running_worker, until

from windlass_queue import Dead, Retry, Snooze, ValueNotSaved, Windlass, current_job, with_timeout

needs_3_11 = pytest.mark.skipif(sys.version_info < (3, 11), reason="needs asyncio.timeout and exception groups")
Sealed = Annotated[
    str,
    pydantic.PlainSerializer(lambda text: f"{time.monotonic_ns()}:{text[::-1]}", when_used="json"),
    pydantic.BeforeValidator(lambda text: text.partition(":")[2][::-1] if ":" in text else text),
]


@pytest.fixture
def app():
    return Windlass()


class DeclinedError(Exception):
    def __init__(self, *, code):
        super().__init__(f"declined: {code}")
        self.code, self.response = code, SimpleNamespace(status_code=402, url="https://key@bank")


class Answer(pydantic.BaseModel):
    text: str


@dataclasses.dataclass
class Point:
    x: int


class Level(enum.IntEnum):
    LOW = 1


class Pair(NamedTuple):
    left: Any
    right: Any


class WordyError(Exception):
    def __init__(self):
        self.part = object()

    def __str__(self):
        return f"needs an {type(self.part).__name__}"


def error_of(function, *args):
    with pytest.raises(Exception) as caught:
        function(*args)
    return caught.value


def fail(error):
    raise error


def run_with_pause(runner, app, handle, **options):
    runner.run_all(app, **options)
    runner.advance("1h")
    runner.run_all(app, **options)
    return handle.status()


@pytest.mark.parametrize(
    ("error", "read"),
    [
        (DeclinedError(code="funds"), lambda it: (str(it), it.code, it.response.status_code)),
        (FileNotFoundError(errno.ENOENT, "missing", "a.txt"), lambda it: (str(it), it.errno, it.filename)),
        (KeyError("a"), str),
        (WordyError(), str),
        (ValidationError("bad", code="c"), lambda it: (str(it), it.code, it.messages)),
        (ValidationError({"email": ["bad", lazystr("worse")]}), lambda it: (str(it), it.message_dict)),
        (ValidationError("below %(limit)s", params={"limit": Decimal(2), "model": object()}), lambda it: it.messages),
        (
            error_of(Answer.model_validate, {"text": ["key@bank"]}),
            lambda it: it.errors(include_url=False, include_input=False),
        ),
    ],
)
def test_replayed_error_has_its_class_and_attributes(runner, app, error, read):
    seen = []

    @app.job
    def pay():
        try:
            current_job().step("card", fail, error)
        except type(error) as caught:
            seen.append((caught is error, read(caught)))
            current_job().sleep("pause", "1h")

    handle = pay.enqueue()
    runner.run_all(app)
    assert "key@" not in repr([it.value for it in handle.steps()])
    assert run_with_pause(runner, app, handle).state == "succeeded"
    assert seen == [(True, read(error)), (False, read(error))]


@pytest.mark.parametrize("reaction", ["attribute error", "other step", "return"])
def test_replay_that_needs_a_lost_attribute_stops(windlass_fake, app, reaction):
    effects = []

    @app.job
    def pay():
        try:
            current_job().step("card", fail, DeclinedError(code="funds"))
        except DeclinedError as error:
            if error.response.url if reaction == "attribute error" else hasattr(error.response, "url"):
                current_job().step("invoice", effects.append, "invoice")
                current_job().sleep("pause", "1h")
            elif reaction == "other step":
                current_job().step("cancel", effects.append, "cancel")

    status = run_with_pause(windlass_fake, app, pay.enqueue(), raise_errors=False)
    assert (status.state, "has not handled it" in status.reason, effects) == ("dead", True, ["invoice"])


@pytest.mark.parametrize(("later", "tries"), [("raise", 2), ("unrelated", 1), ("finally", 2)])
def test_only_an_error_in_place_of_the_failure_repeats_the_step(windlass_fake, app, later, tries):
    calls, outages = [], [ConnectionError()]

    def card():
        calls.append(1)
        return len(calls) > 1 or fail(DeclinedError(code="funds"))

    @app.job
    def pay():
        try:
            current_job().step("card", card)
        except DeclinedError:
            if later == "finally":
                raise
            current_job().step("invoice", int)
            if later == "raise":
                raise RuntimeError("no card") from None
            if outages:
                fail(outages.pop())
        finally:
            current_job().step("release", int)

    handle = pay.enqueue()
    windlass_fake.run_all(app, raise_errors=False)
    handle.retry()
    windlass_fake.run_all(app)
    assert (handle.status().state, len(calls)) == ("succeeded", tries)


@pytest.mark.parametrize("error", [ConnectionError, lambda: Snooze(60)])
@pytest.mark.parametrize(
    "place", ["after a sleep", "after a signal", "in a step", "in a helper", "from, after a sleep"]
)
def test_error_in_the_fallback_keeps_the_failure_unless_it_names_it(windlass_fake, app, error, place):
    calls, outages = [], [error()]

    def poll(cause=None):
        if outages:
            raise outages.pop() from cause

    @app.job
    def pay():
        job = current_job()
        try:
            job.step("card", lambda: calls.append(1) or len(calls) > 1 or fail(DeclinedError(code="funds")))
        except DeclinedError as declined:
            job.step("invoice", int)
            if place == "in a step":
                job.step("poll", poll, declined)
            elif place == "in a helper":
                poll()
            else:
                job.wait_for("paid") if place == "after a signal" else job.sleep("pause", "1h")
            if outages and place.startswith("from"):
                raise outages.pop() from declined
            if outages:
                raise outages.pop()

    handle = pay.enqueue()
    handle.signal("paid")
    run_with_pause(windlass_fake, app, handle, raise_errors=False)
    if handle.status().state == "dead":
        handle.retry()
    status = run_with_pause(windlass_fake, app, handle)
    assert (status.state, outages, len(calls)) == ("succeeded", [], 2 if place.startswith("from") else 1)


@pytest.mark.parametrize("error", [Retry(after="1h"), Snooze("1h"), OSError()])
def test_attempt_says_that_a_replayed_failure_stays(server, error):
    app, runs = Windlass(server.url, timeout=DEADLINE), []

    @app.job
    def pay():
        with contextlib.suppress(DeclinedError):
            current_job().step("card", fail, DeclinedError(code="funds"))
        current_job().step("clean", int)
        runs.append(1)
        raise error if len(runs) > 1 else Snooze(0.001)

    with running_worker(app):
        handle = pay.enqueue()
        until(lambda: "stays failed; to try it again" in str(server.job(handle)))


def test_failures_that_were_only_collected_all_run_again(runner, app):
    down = {"a", "b"}

    async def call(name):
        await asyncio.sleep(0 if name in down else 0.05)
        return name in down and fail(OSError(name))

    @app.job
    async def fetch():
        steps = [current_job().astep(it, call, it) for it in "abc"]
        if any(await asyncio.gather(*steps, return_exceptions=True)):
            raise RuntimeError("some calls have failed")

    handle = fetch.enqueue()
    runner.run_all(app, raise_errors=False)
    down.clear()
    handle.retry()
    runner.run_all(app)
    assert handle.status().state == "succeeded"


def test_compensation_runs_a_step_whose_failure_the_handler_has_caught(runner, app):
    errors, effects = [OSError()], []

    def refund():
        current_job().step("refund", lambda: fail(errors.pop()) if errors else effects.append("refund"))

    @app.job
    def order():
        current_job().on_cancel(refund)
        with contextlib.suppress(OSError):
            refund()
        current_job().wait_for("help")

    handle = order.enqueue()
    runner.run_all(app)
    handle.cancel()
    runner.run_all(app)
    assert (handle.status().state, effects) == ("cancelled", ["refund"])


@pytest.mark.parametrize("is_async", [False, True])
def test_step_that_a_timer_of_asyncio_has_ended_does_not_run_again(windlass_fake, app, is_async):
    effects = []

    async def hang():
        effects.append("charge")
        await asyncio.Event().wait()

    def late():
        time.sleep(0.3)
        effects.append("charge")

    @app.job
    async def pay():
        try:
            await asyncio.wait_for(current_job().astep("card", hang if is_async else late), 0.15)
        except asyncio.TimeoutError:
            await current_job().astep("refund", effects.append, "refund")
        await current_job().asleep("pause", "1h")

    assert run_with_pause(windlass_fake, app, pay.enqueue()).state == "succeeded"
    assert effects == (["charge", "refund"] if is_async else ["charge"])


@pytest.mark.parametrize("succeeds", [True, False])
def test_plain_step_times_out_only_when_it_has_ended(windlass_fake, app, succeeds):
    effects = []

    def charge():
        time.sleep(0.1)
        effects.append("ended")
        return succeeds or fail(OSError())

    @app.job
    def pay():
        try:
            return current_job().step("card", with_timeout(charge, 0.001))
        except TimeoutError:
            effects.append("refund")

    pay.enqueue()
    windlass_fake.run_all(app)
    assert effects == (["ended"] if succeeds else ["ended", "refund"])


async def in_wait_for(wait):
    await asyncio.wait_for(wait, 60)


async def in_wait(wait):
    await asyncio.wait([asyncio.ensure_future(wait)], timeout=60)


async def in_timeout(wait):
    async with asyncio.timeout(60):
        await wait


async def gathered_in_timeout(wait):
    await in_timeout(asyncio.gather(wait))


@pytest.mark.parametrize("method", ["await_for", "asleep"])
@pytest.mark.parametrize(
    "limit", [in_wait_for, in_wait, *(pytest.param(it, marks=needs_3_11) for it in (in_timeout, gathered_in_timeout))]
)
def test_timer_of_asyncio_around_a_wait_makes_the_job_dead(windlass_fake, app, limit, method):
    @app.job
    async def limited():
        with contextlib.suppress(Exception):
            await limit(getattr(current_job(), method)("approved", "1d"))

    limited.enqueue()
    with pytest.raises(Dead, match="timeout of asyncio around the wait 'approved'"):
        windlass_fake.run_all(app)


@pytest.mark.parametrize("loser", ["wait", "step behind a lock"])
def test_busy_lock_does_not_change_the_winner_of_a_race(windlass_fake, app, monkeypatch, loser):
    monkeypatch.setattr("windlass_queue._steps.waits._LOCK_TIME", 0.1)
    busy, effects = {"other"}, []

    async def locked(name):
        async with asyncio.Semaphore(name not in busy):
            return await current_job().astep(name, str, name)

    @app.job
    async def order():
        job = current_job()
        other = job.await_for("cancel") if loser == "wait" else locked("other")
        done, pending = await asyncio.wait(
            map(asyncio.create_task, [locked("check"), other]), return_when="FIRST_COMPLETED"
        )
        pending.pop().cancel()
        await job.asleep("pause", "1h")
        await job.astep("act", effects.append, done.pop().result())

    handle = order.enqueue()
    windlass_fake.run_all(app)
    handle.signal("cancel", "cancel")
    windlass_fake.advance("1h")
    busy = {"check"}
    with pytest.raises(RuntimeError, match="won a race"):
        windlass_fake.run_all(app)
    busy = {"other"}
    handle.retry()
    windlass_fake.run_all(app)
    assert effects == ["check"]


def test_race_whose_winner_a_deployment_has_removed_goes_on(windlass_fake, app):
    names = ["old"]

    @app.job
    async def order():
        calls = [current_job().await_for("cancel"), *(current_job().astep(it, int) for it in names)]
        for task in (await asyncio.wait(map(asyncio.create_task, calls), return_when="FIRST_COMPLETED"))[1]:
            task.cancel()
        await current_job().asleep("pause", "1h")

    handle = order.enqueue()
    windlass_fake.run_all(app)
    names.clear()
    handle.signal("cancel")
    assert run_with_pause(windlass_fake, app, handle).state == "succeeded"


@pytest.mark.parametrize("shared", ["queue", "event", "task"])
def test_suspension_that_interrupts_a_branch_wakes_the_job_again(runner, app, shared):
    runs, effects, is_free = [], [], threading.Event()

    async def welcome():
        if not is_free.is_set() and shared == "task":
            await contextvars.Context().run(asyncio.ensure_future, asyncio.Event().wait())
        elif not is_free.is_set():
            await (asyncio.Queue().get() if shared == "queue" else asyncio.Event().wait())
        await current_job().astep("welcome", effects.append, "welcome")

    @app.job
    async def trial():
        runs.append(1)
        await asyncio.gather(current_job().asleep("trial", "14d"), welcome())

    trial.enqueue()
    runner.run_all(app)
    is_free.set()
    for _ in range(3):
        runner.advance("1h")
        runner.run_all(app)
    assert (effects, len(runs)) == (["welcome"], 2)


def test_job_with_a_background_task_wakes_ever_more_rarely(windlass_fake, app):
    runs = []

    @app.job
    async def trial():
        runs.append(asyncio.create_task(asyncio.Event().wait()))
        await current_job().asleep("trial", "14d")

    handle = trial.enqueue()
    for _ in range(100):
        windlass_fake.run_all(app)
        windlass_fake.advance("5s")
    assert (len(runs), len(handle.steps())) == (5, 3)


def test_branch_that_awaits_a_waiting_branch_does_not_delay_the_suspension(server, monkeypatch):
    for name in "_WORK_TIME", "_WORK_TIME_AFTER_RACE", "_LOCK_TIME":
        monkeypatch.setattr(f"windlass_queue._steps.waits.{name}", 2 * DEADLINE)
    app = Windlass(server.url, timeout=DEADLINE)

    @app.job
    async def order():
        approval = asyncio.get_running_loop().create_future()

        async def approve():
            approval.set_result(await current_job().await_for("approved"))

        async def ship():
            await current_job().astep("pack", int)
            return await approval

        return (await asyncio.gather(approve(), ship()))[1]

    with running_worker(app):
        handle = order.enqueue()
        until(lambda: server.job(handle)["state"] == "scheduled")
        handle.signal("approved", 7)
        assert handle.result(DEADLINE) == 7


class Model:
    def ask(self, text) -> Answer:
        return Answer(text=text)

    async def secret(self, *_, **__) -> Sealed:
        return "Ada"


def seal(*_) -> Sealed:
    return "Ada"


def test_lambda_keeps_the_type_of_its_value(windlass_fake, app):
    model, seen = Model(), []
    functions = [
        lambda: model.ask("a").model_copy(),
        lambda: [Point(it) for it in range(2)],
        lambda: len(seal()),
        lambda: model.ask(str(1)).text,
        lambda: seal(1 if seen else 2, [it for it in seen]),
        lambda it=model: it.secret(*seen, a=1),
    ]

    @app.job
    async def agent():
        seen.append([await current_job().atry_step(str(n), it) for n, it in enumerate(functions)])
        assert await current_job().asaved("0") == await current_job().asaved("0", Answer) == Answer(text="a")
        await current_job().asleep("pause", "1h")

    handle = agent.enqueue()
    windlass_fake.run_all(app)
    assert "Ada" not in repr([it.value for it in handle.steps()])
    run_with_pause(windlass_fake, app, handle)
    assert seen == [[Answer(text="a"), [Point(0), Point(1)], 3, "1", "Ada", "Ada"]] * 2


@pytest.mark.parametrize("is_strict", [True, False])
@pytest.mark.parametrize(
    "value",
    [
        Decimal("3.0"),
        {1: "a", (2, date(2030, 1, 2)): [timedelta(1), b"\xff", uuid.UUID(int=1)]},
        {"at": date(2030, 1, 2), "parts": ({Level.LOW}, Pair(Point(1), frozenset("a")))},
        [Answer(text="a"), Point(1), [Point(2)], collections.Counter("aa"), Level.LOW],
        {"windlass_typed": ["Decimal", "1"]},
    ],
)
def test_saved_value_comes_back_with_its_types(windlass_fake, value, is_strict):
    app, seen = Windlass(strict_values=is_strict), []

    @app.job
    def keep():
        job = current_job()
        job.save("saved", value)
        seen.extend([job.step("step", lambda: value), job.saved("saved"), job.loop("loop", lambda _: None, value)])
        job.sleep("pause", "1h")

    run_with_pause(windlass_fake, app, keep.enqueue())
    assert repr(seen) == repr([value] * 6)


def test_annotations_and_stored_types_work_together(windlass_fake, app):
    now = datetime.now(timezone.utc)

    def loose() -> dict[str, Any]:
        return {"at": now}

    def sealed() -> tuple[Sealed, Any]:
        return "Ada", now

    @app.job
    def keep():
        job = current_job()
        job.step("plain", lambda: {"a": [1, None]})
        assert job.step("loose", loose) == {"at": now}
        job.save("points", {1: (Point(1),)})
        assert job.saved("points", dict[int, list[dict[str, int]]]) == {1: [{"x": 1}]}
        for name, function in {"sealed": sealed, "range": lambda: [range(2)], "text": lambda: "\ud83d"}.items():
            with pytest.raises(ValueNotSaved):
                job.step(name, function)

    handle = keep.enqueue()
    windlass_fake.run_all(app)
    assert {it.name: it.value for it in handle.steps()}["plain"] == {"a": [1, None]}


@pytest.mark.parametrize("use", ["condition", "variable", "dropped", "awaited later"])
def test_forgotten_await_is_refused_before_the_next_effect(windlass_fake, app, use):
    effects = []

    @app.job
    async def guarded():
        job, later = current_job(), []
        if use == "dropped":
            job.asleep("pause", "1h")
        elif use == "awaited later":
            later = [job.astep("a", int), job.astep("b", int)]
            await asyncio.gather(*filter(None, [job.astep("c", int), job.astep("d", int)]))
        approved = use != "variable" or job.await_for("ok")
        if job.await_for("ok") if use == "condition" else approved:
            await job.astep("act", effects.append, "act")
        for call in filter(None, later):
            await call

    guarded.enqueue()
    with contextlib.nullcontext() if use == "awaited later" else pytest.raises(TypeError, match="never awaited"):
        windlass_fake.run_all(app)
    assert effects == (["act"] if use == "awaited later" else [])


@pytest.mark.parametrize("second", [("Ada", "ab"), ("Bob", "ab"), ("Ada", "ba")])
def test_children_are_compared_by_the_passed_values_and_their_groups(runner, app, second):
    versions = [second, ("Ada", "ab")]

    @app.job
    def child(name: Sealed) -> str:
        return current_job().group

    @app.job
    def parent():
        name, groups = versions.pop() if versions else second
        children = [child.using(group=it).job(name) for it in groups]
        return current_job().run_all("all", [*children, pause.job()])[:2]

    pause = app.job(kind="pause")(lambda: current_job().sleep("pause", "1h"))
    status = run_with_pause(runner, app, parent.using(max_attempts=1).enqueue(), raise_errors=False)
    assert status.state == "succeeded" if second == ("Ada", "ab") else "other jobs" in status.reason
