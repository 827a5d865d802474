"""Finding, changing, retrying and purging jobs. The fake must behave like the server."""

import asyncio
import socket
from datetime import date, datetime, timedelta, timezone

import pytest
from proxy import CUT
from support import DEADLINE

from windlass_queue import Dead, JobFailed, Unique, Unreachable, Windlass, WindlassError, current_job


@pytest.fixture(params=["windlass_fake", "windlass_server"])
def runner(request):
    return request.getfixturevalue(request.param)


@pytest.fixture
def jobs():
    return Windlass()


@pytest.fixture
def remind(jobs):
    @jobs.job(queue="a/b", unique=Unique(by=["user"]))
    def remind(user: str, day: date | None = None) -> str:
        return f"{user} {day!r} {current_job().max_attempts}"

    return remind


def code_of(call, **arguments):
    with pytest.raises(WindlassError) as refusal:
        call(**arguments)
    return refusal.value.code


def test_updated_job_runs_at_its_new_time_with_its_new_arguments(runner, jobs, remind):
    handle = remind.using(delay="3d").enqueue("张")
    handle.update(payload=remind.job("张", date(2031, 1, 2)), delay="1h", max_attempts=3)
    assert runner.run_all(jobs) == 0
    runner.advance("1h")
    assert runner.run_all(jobs) == 1
    assert handle.result() == "张 datetime.date(2031, 1, 2) 3"
    assert code_of(handle.update, priority=1) == "conflict"


def test_update_changes_only_what_it_names(runner, jobs, remind):
    handle = remind.using(priority=5, max_attempts=4).enqueue("ada")
    handle.update(run_at=datetime.now(timezone.utc) + timedelta(days=1))
    asyncio.run(remind.handle(handle.id).aupdate(priority=0))
    job = jobs._backend.get(handle.id, handle.queue)
    assert (job["state"], job["priority"], job["payload"]) == ("scheduled", 0, {"user": "ada", "day": None})
    handle.update(delay=0)
    assert runner.run_all(jobs) == 1
    assert handle.result() == "ada None 4"


def test_none_can_be_the_new_payload(runner, jobs):
    @jobs.many()
    def describe(items: list[int | None]) -> list[str]:
        return [repr(item) for item in items]

    handle = describe.enqueue(7)
    handle.update(payload=describe.job(None))
    runner.run_all(jobs)
    assert handle.result() == "None"


def test_invalid_update_changes_nothing(runner, jobs, remind):
    other = jobs.job(kind="other", queue="a/b")(lambda: None)
    handle = remind.enqueue("ada")
    for changes, message in [
        ({}, "at least one of delay"),
        ({"queue": "mail"}, "'queue' is not an option"),
        ({"priority": 300}, "from -128 to 127"),
        ({"delay": 1, "run_at": datetime.now(timezone.utc)}, "not both"),
        ({"payload": {"user": "bob"}}, r"such as remind\.job\(\.\.\.\), not dict"),
        ({"payload": other.job()}, "not a job of other"),
    ]:
        with pytest.raises((TypeError, ValueError), match=message):
            handle.update(**changes)
    assert code_of(other.handle(handle.id).update, payload=other.job()) == "other_kind"
    runner.run_all(jobs)
    assert handle.result() == "ada None 20"


def test_retry_continues_or_resets_the_attempts(runner, jobs):
    attempts = []

    @jobs.job
    def doomed() -> None:
        attempts.append(current_job().attempt)
        raise Dead("no")

    handle = doomed.enqueue()
    runner.run_all(jobs, raise_errors=False)
    handle.retry()
    runner.run_all(jobs, raise_errors=False)
    asyncio.run(handle.aretry(reset_attempts=True))
    runner.run_all(jobs, raise_errors=False)
    assert attempts == [1, 2, 1]


def test_job_is_found_while_it_holds_its_unique_key(runner, jobs, remind):
    assert remind.find("ada") is None
    ada, bob = remind.enqueue("ada", date(2031, 1, 2)), remind.enqueue("bob")
    assert remind.using(queue="other").find("ada") is None
    assert jobs.job(kind="other", queue="a/b", unique=Unique(by=["user"]))(lambda user: None).find("ada") is None
    remind.find("ada").cancel()
    found = asyncio.run(remind.afind(user="bob"))
    assert (found.id, found.queue, remind.find("ada")) == (bob.id, "a/b", None)
    runner.run_all(jobs)
    assert (found.result(), remind.find("bob")) == ("bob None 20", None)
    with pytest.raises(JobFailed, match="cancelled"):
        ada.result()


def test_job_is_found_by_its_key_or_its_whole_payload(runner, jobs, remind):
    keyed = remind.using(unique=Unique(key="订单 17")).enqueue("ada")
    assert (remind.find_by_key("订单 17").id, asyncio.run(remind.afind_by_key("订单 18"))) == (keyed.id, None)
    whole = remind.using(unique=Unique())
    handle = whole.enqueue("bob", date(2031, 1, 2))
    assert (whole.find("bob", date(2031, 1, 2)).id, whole.find("bob")) == (handle.id, None)
    with pytest.raises(TypeError, match="remind has no unique key"):
        remind.using(unique=None).find("ada")
    with pytest.raises(TypeError, match="must be a string"):
        remind.find_by_key(None)


def test_purge_deletes_waiting_jobs_and_with_all_also_ended_ones(runner, jobs, remind):
    remind.using(retention="1d").enqueue("done")
    runner.run_all(jobs)
    waiting = [remind.enqueue("ada"), remind.using(delay="1h").enqueue("bob")]
    elsewhere = remind.using(queue="other").enqueue("ada")
    with pytest.raises(TypeError, match="all must be True or False"):
        jobs.purge("a/b", all="no")
    assert jobs.purge(" a/b\n") == len(waiting)
    assert remind.find("ada") is None
    assert asyncio.run(jobs.apurge("a/b", all=True)) == 1
    runner.advance("1h")
    assert (runner.run_all(jobs), elsewhere.status().state) == (1, "succeeded")


def test_retry_makes_a_delayed_job_ready(runner, jobs, remind):
    remind.using(delay="1d").enqueue("ada").retry()
    assert runner.run_all(jobs) == 1


@pytest.mark.parametrize("action", ["update", "retry", "purge"])
def test_change_is_repeated_only_while_it_cannot_have_taken_effect(proxy, action):
    id = Windlass(proxy.url, timeout=DEADLINE).job(kind="k")(lambda: None).using(delay="1d").enqueue().id
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        jobs = Windlass(f"127.0.0.1:{refusing.getsockname()[1]},{proxy.url}", timeout=DEADLINE)
        handle = jobs.job(kind="k")(lambda: None).handle(id)
        change = {
            "update": lambda: handle.update(priority=1),
            "retry": handle.retry,
            "purge": lambda: jobs.purge("default"),
        }
        faults = [CUT, (429, {"code": "busy", "detail": "overloaded"})]
        proxy.fault = lambda path, body: faults.pop() if faults else None
        proxy.requests.clear()
        with pytest.raises(Unreachable):
            change[action]()
    assert [action in path for path, _ in proxy.requests] == [True, True]


def test_fake_records_the_changes(windlass_fake, remind):
    remind.using(run_at=datetime.now(timezone.utc)).enqueue("ada").update(
        payload=remind.job("bob"), delay=5, priority=2
    )
    assert windlass_fake.enqueued(remind) == [{"user": "bob", "day": None}]
    assert [(job.priority, job.delay, job.run_at) for job in windlass_fake.jobs] == [(2, timedelta(seconds=5), None)]


def test_requests_during_a_run_create_one_job_that_runs_afterwards(windlass_server, jobs):
    during = []

    @jobs.job(unique=Unique(by=["shop"], rerun=True))
    def rebuild(shop: int) -> None:
        if not during:
            during.extend([rebuild.enqueue(shop), rebuild.enqueue(shop)])
            assert windlass_server.request("POST", "/fetch", {"wait_ms": 0})["jobs"] == []

    first = rebuild.enqueue(7)
    assert windlass_server.run_all(jobs) == 2
    assert first.id != during[0].id == during[1].id
    assert [handle.duplicate for handle in during] == [False, True]
