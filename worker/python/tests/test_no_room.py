"""Handlers that meet a quota or length limit, and exception groups."""

import asyncio
import itertools
import sys
import time
import types

import pytest
from support import DEADLINE, running_worker, until

from windlass_queue import Dead, QueueFull, Retry, Snooze, StepFailed, StoreFull, Throttle, Windlass, current_job
from windlass_queue._core import RunningJob
from windlass_queue._core.handler_errors import room_delay_ms
from windlass_queue._errors import in_doubt
from windlass_queue._execution.outcome import outcomes_of

needs_groups = pytest.mark.skipif(sys.version_info < (3, 11), reason="exception groups")


def make_job():
    delivery = {"id": "1", "queue": "q", "kind": "k", "payload": None, "attempt": 1, "max_attempts": 3}
    return RunningJob(delivery | {"lease": "", "tags": [], "headers": {}, "enqueued_at": time.time() * 1000}, None)


def test_handler_that_meets_a_length_limit_loses_no_attempt(jobs, server, caplog):
    child = jobs.job(kind="child", queue="full")(lambda: None)
    parent = jobs.job(kind="parent", backoff="fixed:1ms")(lambda: child.enqueue().id)
    server.request("PUT", "/queues/full/length", {"max_length": 1})
    child.enqueue()
    once, twice = (parent.using(max_attempts=n).enqueue() for n in (1, 2))
    with running_worker(jobs, queues="default"):
        until(lambda: once.status().state == "dead" and server.history(twice))
    assert (twice.status().state, twice.status().attempt) == ("scheduled", 0)
    assert "is snoozed for 5 s, because its handler has raised QueueFull" in caplog.text


def test_handler_that_would_enqueue_the_same_jobs_again_uses_its_attempts(jobs, server):
    child = jobs.job(kind="child", queue="full")(lambda: None)
    parent = jobs.job(kind="parent", backoff="fixed:1ms", max_attempts=2)(
        lambda: [child.using(queue=queue).enqueue().id for queue in ("open", "full")]
    )
    server.request("PUT", "/queues/full/length", {"max_length": 0})
    handle = parent.enqueue()
    with running_worker(jobs, queues="default"):
        until(lambda: handle.status().state == "dead")
    assert handle.status().attempt == 2


@pytest.mark.parametrize("returns", [False, True])
def test_each_of_many_jobs_is_snoozed_by_its_own_attempts(windlass_fake, returns):
    app = Windlass()

    @app.many()
    def index(items: list[int]):
        if returns:
            return [StoreFull("quota") for _ in items]
        raise StoreFull("quota")

    handles = [index.using(max_attempts=n).enqueue(0) for n in (1, 2)]
    windlass_fake.run_all(app, raise_errors=False)
    assert [handle.status().attempt for handle in handles] == [1, 0]


@pytest.mark.parametrize(("max_attempts", "expected"), [(1, "failed"), (2, "sent")])
def test_try_step_does_not_save_a_lack_of_room(runner, max_attempts, expected):
    app, errors = Windlass(), [StoreFull("quota")]

    def send():
        if errors:
            raise errors.pop()
        return "sent"

    @app.job(max_attempts=max_attempts)
    def notify():
        try:
            return current_job().try_step("send", send)
        except StepFailed:
            return "failed"

    handle = notify.enqueue()
    runner.run_all(app, raise_errors=False)
    runner.advance(6)
    runner.run_all(app)
    assert handle.result(DEADLINE) == expected


@pytest.mark.parametrize(("age", "delay"), [(-60, 5), (1, 5), (400, 100), (86_400, 600)])
def test_delay_is_a_quarter_of_the_age(age, delay):
    job = types.SimpleNamespace(delivery={"enqueued_at": (time.time() - age) * 1000})
    assert room_delay_ms(job) / 1000 == pytest.approx(delay, abs=1)


def test_job_that_must_stop_is_not_snoozed():
    job = make_job()
    job.stop.set()
    assert outcomes_of([job], QueueFull("full"))[job].action == "fail"


@needs_groups
@pytest.mark.parametrize(
    ("errors", "expected"),
    [
        ([Snooze(1), Snooze(9), QueueFull("full")], {"delay_ms": 9_000}),
        ([Snooze(9), Throttle(2)], {"delay_ms": 2_000, "throttle": True}),
        ([StoreFull("quota")], {"delay_ms": 5_000, "reason": "StoreFull: quota"}),
        ([Retry("later"), Snooze(1)], {"error": "later"}),
        ([Retry(), Dead("why")], {"error": "why", "outcome": "dead"}),
        ([Dead("why"), OSError()], None),
    ],
)
def test_group_of_outcomes_is_unwrapped(errors, expected):
    from builtins import ExceptionGroup

    job = make_job()
    body = outcomes_of([job], ExceptionGroup("outer", [ExceptionGroup("inner", errors)]))[job].body
    assert body == expected if expected else body["error"].startswith("ExceptionGroup") and "outcome" not in body


@needs_groups
def test_snooze_passes_through_a_task_group_and_try_step(windlass_fake):
    app = Windlass()

    async def call():
        raise Throttle(60)

    async def call_in_group():
        async with asyncio.TaskGroup() as group:
            group.create_task(call())

    @app.job
    async def fetch():
        await current_job().atry_step("calls", call_in_group)

    handle = fetch.enqueue()
    assert (windlass_fake.run_all(app), handle.status().attempt) == (1, 0)


@pytest.mark.parametrize("is_stable", [True, False])
def test_fan_out_waits_for_room_only_with_stable_keys(jobs, server, is_stable):
    child = jobs.job(kind="child", queue="full")(lambda: None)

    @jobs.job(backoff="fixed:1ms", max_attempts=2)
    def fan_out():
        attempt = current_job().attempt
        server.request("PUT", "/queues/full/length", {"max_length": attempt})
        for n in range(9):
            child.using(idempotency_key=str(n) if is_stable else f"{attempt}-{n}").enqueue()

    server.request("PUT", "/queues/full/length", {"max_length": 0})
    handle = fan_out.enqueue()
    with running_worker(jobs, queues="default"):
        until(lambda: len(server.jobs("full")) == 2 and handle.status().state != "running")
    assert (handle.status().state == "dead") != is_stable


def chained(*errors):
    """Makes each error the cause of the one before it, and returns the first."""
    for error, cause in itertools.pairwise(errors):
        error.__cause__ = cause
    return errors[0]


@pytest.mark.parametrize(
    ("errors", "action"),
    [
        ([RuntimeError(), QueueFull("full")], "snooze"),
        ([RuntimeError(), OSError(), StoreFull("quota")], "snooze"),
        ([Dead("why"), QueueFull("full")], "fail"),
        ([RuntimeError(), Retry(), QueueFull("full")], "fail"),
        ([RuntimeError(), in_doubt(StoreFull("quota")), StoreFull("quota")], "fail"),
        ([OSError()] * 2, "fail"),
    ],
)
def test_refusal_as_the_cause_of_an_error_snoozes_unless_another_error_decides(errors, action):
    job = make_job()
    assert outcomes_of([job], chained(*errors))[job].action == action


@needs_groups
def test_refusal_as_the_cause_of_an_error_in_a_group_snoozes():
    from builtins import ExceptionGroup

    job, errors = make_job(), [chained(RuntimeError(), QueueFull("full")), StoreFull("quota")]
    assert outcomes_of([job], ExceptionGroup("tasks", errors))[job].action == "snooze"
