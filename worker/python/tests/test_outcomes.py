"""A job whose work failed or never ran does not succeed."""

import asyncio
import contextlib
import math
import threading
from concurrent.futures import Future
from unittest import mock

import pytest
from support import DEADLINE, running_worker

from windlass_queue import Dead, JobFailed, Retry, Snooze, Windlass, current_job


async def send():
    pass


@Windlass().job
def other():
    pass


@contextlib.contextmanager
def managed():
    yield


RETURNED = [
    (lambda: Dead, "dead", ""),
    (lambda: Dead("no"), "dead", "no"),
    (lambda: Retry, "retrying", "asked for a retry"),
    (lambda: ValueError, "retrying", "ValueError"),
    (lambda: Snooze, "retrying", "missing 1 required positional argument: 'delay'"),
    (send, "retrying", "returned a coroutine instead of its result"),
    (lambda: asyncio.create_task(send()), "retrying", "returned a Task instead of its result"),
    (Future, "retrying", "returned a Future instead of its result"),
    (lambda: (n for n in [1]), "retrying", "returned a generator"),
    (lambda: {"mails": [(send(), 1)]}, "retrying", "is or contains a coroutine instead of its result"),
    (lambda: {Future()}, "retrying", "is or contains a Future"),
    (lambda: {1: Future()}.values(), "retrying", "is or contains a Future"),
    (other.job, "retrying", "a job of other, which returning does not enqueue"),
    (lambda: other.app.chain(other.job()), "retrying", "a workflow that has not been started"),
    (managed, "retrying", "a context manager, whose body never ran"),
    (threading.main_thread, "retrying", "is or contains a _MainThread instead of its result"),
]


def test_returned_errors_and_unfinished_work_fail_their_own_job(windlass_server):
    jobs = Windlass()

    @jobs.job
    async def single(n: int):
        return RETURNED[n][0]()

    @jobs.many()
    async def many(items: list[int]):
        return [RETURNED[n][0]() if n >= 0 else "ok" for n in items]

    @jobs.job
    def listed():
        return [send(), send()]

    @jobs.job
    def lazy() -> None:
        return map(print, [1])

    cases = [(job.enqueue(n), *case[1:]) for job in (single, many) for n, case in enumerate(RETURNED)]
    cases.append((listed.enqueue(), "retrying", "returned a coroutine"))
    cases.append((lazy.enqueue(), "retrying", "a map object"))
    good = many.enqueue(-1)
    windlass_server.run_all(jobs, raise_errors=False)
    assert good.result(0) == "ok"
    for handle, state, reason in cases:
        assert handle.status().state == state
        assert reason in handle.status().reason


def suppress():
    return contextlib.suppress(Exception)


@pytest.mark.parametrize("is_async", [False, True])
def test_around_cannot_suppress_the_error_of_a_handler(windlass_fake, caplog, is_async):
    async def divide():
        return 1 / 0

    jobs = Windlass(around=suppress)
    handle = jobs.job(kind="divide")(divide if is_async else lambda: 1 / 0).enqueue()
    windlass_fake.run_all(jobs, raise_errors=False)
    with pytest.raises(JobFailed, match="ZeroDivisionError"):
        handle.result()
    assert "ZeroDivisionError" in caplog.text


@pytest.mark.parametrize("failing_step", ["begin", "commit"])
def test_around_cannot_suppress_the_error_of_another_around(windlass_fake, failing_step):
    @contextlib.contextmanager
    def transaction():
        if failing_step == "commit":
            yield
        raise OSError(failing_step)

    jobs = Windlass(around=[suppress, transaction])
    jobs.job(kind="work")(lambda: 1).enqueue()
    with pytest.raises(OSError, match=failing_step):
        windlass_fake.run_all(jobs)


def test_around_can_replace_an_error(jobs):
    @contextlib.contextmanager
    def give_up():
        try:
            yield
        except ZeroDivisionError as error:
            raise Dead("bad input") from error

    jobs.around.append(give_up)
    handle = jobs.job(kind="divide")(lambda: 1 / 0).enqueue()
    with running_worker(jobs), pytest.raises(JobFailed, match="is dead: bad input"):
        handle.result(DEADLINE)


@pytest.mark.parametrize("checks", ["0", "1"])
@pytest.mark.parametrize("is_in_step", [False, True])
def test_dropped_aenqueue_fails_every_attempt(windlass_fake, monkeypatch, is_in_step, checks):
    monkeypatch.setenv("WINDLASS_CHECKS", checks)
    app = Windlass()

    async def forget() -> None:
        hasty.aenqueue()

    @app.job
    async def hasty() -> None:
        await (current_job().astep("enqueue", forget) if is_in_step else forget())

    handle = hasty.enqueue()
    for _ in range(2):
        with pytest.raises(TypeError, match=r"never awaited aenqueue\("):
            windlass_fake.run_all(app)
        handle.retry()


def test_call_that_is_cancelled_or_awaited_after_a_step_is_not_dropped(windlass_fake):
    app = Windlass()
    other = app.job(kind="other")(lambda: None)

    @app.job
    async def patient() -> None:
        (task := asyncio.create_task(other.aenqueue())).cancel()
        await asyncio.wait([task])
        later = other.aenqueue()
        await current_job().astep("first", int)
        await later

    patient.enqueue()
    assert windlass_fake.run_all(app) == 2


@pytest.mark.parametrize("result", ["x" * 2**20, math.nan, None], ids=["large", "NaN", "missing"])
def test_job_that_declares_a_result_is_dead_without_it(runner, result):
    app = Windlass()

    @app.job
    def measure() -> str | float:
        return result

    handle = measure.enqueue()
    runner.run_all(app, raise_errors=False)
    with pytest.raises(JobFailed, match="is dead: .*its result cannot be stored"):
        handle.result(0)
    assert handle.status().attempt == 1


@pytest.mark.parametrize("result", ["x" * 2**20, math.nan], ids=["large", "NaN"])
def test_node_without_a_storable_result_is_dead_and_can_be_retried(runner, result):
    app, results = Windlass(), [7, result]
    first = app.job(kind="first")(lambda: results.pop())
    flow = app.chain(first.job(), app.job(kind="second")(lambda value: value + 1)).start()
    runner.run_all(app, raise_errors=False)
    assert flow.retry() == 1
    runner.run_all(app)
    assert flow.result(timeout=0) == 8


def test_declared_result_that_a_proxy_refuses_makes_the_job_dead(proxy):
    app = Windlass(proxy.url, timeout=DEADLINE)
    proxy.fault = lambda _, body: (413, b"too large") if len(str(body)) > 5_000 else None

    @app.job
    def render() -> str:
        return "x" * 10_000

    with running_worker(app), pytest.raises(JobFailed, match="its result cannot be stored"):
        render.enqueue().result(DEADLINE)


def test_aenqueue_may_be_left_to_a_task(windlass_fake):
    app, tasks = Windlass(), []
    other = app.job(kind="other")(lambda: None)

    @app.job
    async def background() -> None:
        await other.aenqueue()
        tasks.append(asyncio.create_task(other.aenqueue()))

    background.enqueue()
    assert windlass_fake.run_all(app) == 3
    assert isinstance(mock.create_autospec(type(other)).aenqueue, mock.AsyncMock)


def test_returned_exceptions_of_gather_fail_the_attempt(windlass_fake):
    app = Windlass()

    @app.job
    async def gathering():
        return await asyncio.gather(asyncio.sleep(0), asyncio.to_thread(int, "x"), return_exceptions=True)

    gathering.enqueue()
    with pytest.raises(TypeError, match="contains the exception ValueError"):
        windlass_fake.run_all(app)


@pytest.mark.parametrize("method", ["step", "loop"])
@pytest.mark.parametrize("is_strict", [False, True])
def test_step_that_returns_unsent_work_is_told_what_to_call(windlass_fake, method, is_strict):
    jobs = Windlass(strict_values=is_strict)
    unsent = {"call its start": jobs.chain(other.job()), "call enqueue": [other.job(), other.job()]}

    @jobs.job(max_attempts=1)
    def forgetful(advice: str):
        arguments = (lambda: unsent[advice],) if method == "step" else (lambda _: unsent[advice], 0)
        getattr(current_job(), method)("send", *arguments)

    for advice in unsent:
        handle = forgetful.enqueue(advice)
        windlass_fake.run_all(jobs, raise_errors=False)
        with pytest.raises(JobFailed, match=advice):
            handle.result(0)
