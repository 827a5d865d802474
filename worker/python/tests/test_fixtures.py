"""`windlass_fake` and `windlass_server`, as pytest fixtures and as context managers."""

import asyncio
import contextlib
import contextvars
import os
import subprocess
import sys
import threading
from datetime import date, datetime, timedelta, timezone

import pytest
from support import DEADLINE, running_worker

from windlass_queue import JobFailed, Snooze, Unreachable, Windlass, current_job, testing


@pytest.fixture
def jobs():
    return Windlass()


@pytest.fixture(params=["windlass_fake", "windlass_server"])
def either(request):
    return request.getfixturevalue(request.param)


def test_run_all_runs_jobs_and_those_that_they_enqueue(either, jobs):
    threads = []

    @jobs.job(queue="plans", needs=["gpu"])
    def next_day(day: date, remaining: int) -> date:
        threads.append(threading.current_thread())
        if remaining:
            next_day.using(queue="other").enqueue(day, remaining - 1)
        return day + timedelta(days=1)

    handle = next_day.enqueue(date(2030, 1, 31), 2)
    assert handle.status().state == "ready"
    assert either.run_all(jobs) == 3
    assert handle.result(0) == date(2030, 2, 1)
    assert threads == [threading.current_thread()] * 3
    assert either.run_all(jobs) == 0


def test_error_of_a_handler_fails_the_test(either, jobs):
    @jobs.job(max_attempts=1)
    def divide(by: int) -> float:
        return 1 / by

    failing, later = divide.enqueue(0), divide.enqueue(2)
    with pytest.raises(ZeroDivisionError):
        either.run_all(jobs)
    with pytest.raises(JobFailed, match="ZeroDivisionError"):
        failing.result(0)
    divide.enqueue(0)
    assert either.run_all(jobs, raise_errors=False) == 2
    assert later.result(0) == 0.5


def test_async_handlers_share_the_loop_and_variables_of_the_lifespan(either):
    events, loop = [], contextvars.ContextVar("loop")

    @contextlib.asynccontextmanager
    async def lifespan():
        loop.set(asyncio.get_running_loop())
        events.append("start")
        yield
        events.append("end")

    jobs = Windlass(lifespan=lifespan)

    @jobs.job
    async def on_loop() -> None:
        events.append(loop.get() is asyncio.get_running_loop())

    @jobs.job
    def in_thread() -> None:
        events.append(loop.get().is_running())

    jobs.enqueue_many([on_loop.job(), in_thread.job(), on_loop.job()])
    either.run_all(jobs)
    assert events == ["start", True, True, True, "end"]

    async def async_test():
        await on_loop.aenqueue()
        with pytest.raises(RuntimeError, match="await arun_all"):
            either.run_all(jobs)
        loop.set(asyncio.get_running_loop())
        await either.arun_all(jobs, lifespan=False)

    asyncio.run(async_test())
    assert events[5:] == [True]


def test_handler_for_many_jobs_gets_up_to_max_jobs(either, jobs):
    sizes = []

    @jobs.many(max_jobs=120)
    def double(numbers: list[int]) -> list[int]:
        sizes.append(len(numbers))
        return [2 * number for number in numbers]

    handles = jobs.enqueue_many(double.job(number) for number in range(130))
    either.run_all(jobs)
    assert sizes == [120, 10]
    assert handles[125].result(0) == 250


def test_hooks_pass_headers_to_the_handler(either):
    events = []

    @contextlib.contextmanager
    def around():
        events.append((current_job().headers["tenant"], current_job().group))
        yield

    jobs = Windlass(
        before_enqueue=lambda job: job.headers.update(tenant="acme"),
        after_enqueue=lambda job, handle: events.append(handle.id),
        around=around,
    )

    @jobs.job(group="gold")
    def work() -> None: ...

    handle = work.enqueue()
    either.run_all(jobs)
    assert events == [handle.id, ("acme", "gold")]


def test_message_reaches_each_subscribed_queue(either, jobs):
    received = []
    for queue, topic in [("billing", "sales.*.created"), ("audit", "sales.#")]:

        @jobs.subscribe(topic, queue=queue)
        def receive(day: date) -> None:
            received.append((current_job().queue, day.day))

    jobs.publish("sales.eu.created", date(2030, 1, 1))
    jobs.publish("sales.cancelled", date(2030, 1, 2))
    jobs.publish("unrelated", None)
    either.run_all(jobs)
    assert sorted(received) == [("audit", 1), ("audit", 2), ("billing", 1)]


def test_delayed_and_snoozed_jobs_wait_for_advance(either, jobs):
    ran = []

    @jobs.job
    def remind(name: str) -> None:
        ran.append(name)
        if ran == ["now"]:
            raise Snooze("1d")

    now = datetime.now(timezone.utc)
    delayed = remind.using(delay="3d").enqueue("delay")
    remind.using(run_at=now + timedelta(days=3)).enqueue("run_at")
    remind.using(run_at=now).enqueue("now")
    remind.using(delay="1d").enqueue("cancelled").cancel()
    assert (either.run_all(jobs), delayed.status().state) == (1, "scheduled")
    either.advance("71h")
    either.run_all(jobs)
    assert ran == ["now", "now"]
    either.advance("1h")
    either.run_all(jobs)
    assert sorted(ran[2:]) == ["delay", "run_at"]


def test_endless_jobs_are_an_error(either, jobs):
    @jobs.job
    def again() -> None:
        again.enqueue()

    again.enqueue()
    with pytest.raises(RuntimeError, match="more than 5 jobs ran"):
        either.run_all(jobs, limit=5)


def test_kind_of_two_objects_needs_a_choice(either):
    first, second = (Windlass().job(kind="ambiguous")(lambda result=result: result) for result in (1, 2))
    handle = first.enqueue()
    with pytest.raises(LookupError, match=r"run_all\(jobs\)"):
        either.run_all()
    either.run_all(first.app)
    assert handle.result(0) == 1
    assert second.app is not first.app


def test_fake_records_payloads_options_and_messages(windlass_fake, jobs):
    @jobs.job(queue="mail")
    def send(to: list[str], day: date) -> None:
        to.clear()

    handle = send.using(delay=0, tx=object()).enqueue(["ada@example.org"], date(2030, 1, 1))
    assert send.using(id=handle.id).enqueue([], date(2030, 1, 1)).duplicate
    jobs.publish("fake.created", {"id": 7})
    with pytest.raises(TimeoutError, match="call run_all"):
        handle.result()
    windlass_fake.run_all(jobs)

    assert windlass_fake.enqueued(send) == [{"to": ["ada@example.org"], "day": "2030-01-01"}]
    assert windlass_fake.enqueued("send") == windlass_fake.enqueued(send)
    assert (windlass_fake.published("fake.*"), windlass_fake.published("other")) == ([{"id": 7}], [])
    assert [(job.queue, job.delay) for job in windlass_fake.jobs] == [("mail", 0), ("", None)]
    windlass_fake.clear()
    assert windlass_fake.jobs == []


def test_fake_refuses_to_ignore_a_filter(windlass_fake, jobs):
    @jobs.subscribe("filtered", queue="large", filter="args.total>100")
    def large(order: object) -> None: ...

    jobs.publish("filtered", {"total": 1})
    with pytest.raises(RuntimeError, match="use windlass_server"):
        windlass_fake.run_all(jobs)


def test_server_retries_and_fires_schedules_when_the_clock_moves(windlass_server, jobs):
    @jobs.job(backoff="fixed:10m")
    def flaky() -> int:
        if current_job().attempt == 1:
            raise ConnectionError
        return current_job().attempt

    @jobs.job
    def tick() -> None: ...

    handle = flaky.enqueue()
    jobs.schedule("hourly", tick.job(), every="1h")
    jobs.apply()
    assert windlass_server.run_all(jobs, raise_errors=False) == 1
    windlass_server.advance("150m")
    assert windlass_server.run_all(jobs) == 3
    assert handle.result(0) == 2


def test_server_ignores_the_developers_settings_and_ends_with_the_block(monkeypatch, tmp_path):
    (tmp_path / "windlass.toml").write_text("not toml")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("WINDLASS_ADMIN_TOKEN", "a-token-of-the-developers-own-server")
    with testing.windlass_server() as server:
        assert server.request("GET", "/queues") == []
    with pytest.raises(Unreachable):
        Windlass(server.url, timeout=0.1).publish("late")


def test_server_program_is_found_on_the_path(monkeypatch, tmp_path):
    binary = os.path.abspath(os.environ["WINDLASS_BINARY"])
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("WINDLASS_BINARY")
    with pytest.raises(FileNotFoundError, match="install the package windlass-server"), testing.windlass_server():
        pass
    (tmp_path / "windlass").symlink_to(binary)
    with testing.windlass_server() as server:
        assert server.request("GET", "/test/clock")["now_ms"] > 0


def test_server_program_is_found_in_its_wheel(monkeypatch, tmp_path):
    info = tmp_path / "lib" / "windlass_server-0.1.2.dist-info"
    info.mkdir(parents=True)
    (info / "METADATA").write_text("Name: windlass-server\nVersion: 0.1.2\n")
    (info / "RECORD").write_text("../windlass,,\n")
    (tmp_path / "windlass").symlink_to(os.path.abspath(os.environ["WINDLASS_BINARY"]))
    monkeypatch.syspath_prepend(info.parent)
    monkeypatch.setenv("PATH", "")
    monkeypatch.delenv("WINDLASS_BINARY")
    with testing.windlass_server() as server:
        assert server.request("GET", "/test/clock")["now_ms"] > 0


@pytest.mark.parametrize(("binary", "message"), [("./missing", "not an executable file"), ("false", "did not start")])
def test_wrong_server_program_is_explained(monkeypatch, binary, message):
    monkeypatch.setenv("WINDLASS_BINARY", binary)
    with pytest.raises((FileNotFoundError, RuntimeError), match=message), testing.windlass_server():
        pass


def test_plugin_imports_nothing_in_an_unrelated_run(tmp_path):
    (tmp_path / "test_unrelated.py").write_text(
        "import sys\n"
        "def test_modules():\n"
        "    assert 'pytest_windlass' in sys.modules\n"
        "    assert not {'windlass_queue', 'pydantic', 'urllib3'} & sys.modules.keys()\n"
    )
    subprocess.run([sys.executable, "-m", "pytest", "-q"], cwd=tmp_path, check=True)


def test_result_asks_for_run_all_unless_a_worker_serves_the_queue(windlass_server, jobs):
    one = jobs.job(kind="one")(lambda: 1)
    one.enqueue()
    windlass_server.run_all(jobs)
    handle = one.enqueue()
    with pytest.raises(TimeoutError, match="call run_all"):
        handle.result(0)
    with running_worker(jobs, queues=["other"]), pytest.raises(TimeoutError, match=r"^job \S+ has not run; call"):
        handle.result(DEADLINE)
    with running_worker(jobs):
        assert handle.result(DEADLINE) == 1
        with pytest.raises(TimeoutError, match=r"has not ended within 0.1 s; it is scheduled$"):
            one.using(delay="1h").enqueue().result(0.1)


def test_expired_job_runs_only_after_a_retry(runner):
    late = Windlass().job(kind="late", expires_in="1h")(lambda: None)
    handle = late.enqueue()
    runner.advance("2h")
    assert runner.run_all() == 0
    assert handle.status().state == "expired"
    handle.retry()
    assert runner.run_all() == 1
