"""Jobs are deleted, and changed by filter, and schedules are managed at run time."""

import asyncio
from datetime import timedelta

import pytest

from windlass_queue import Dead, Windlass, WindlassError


def define_job(app):
    @app.job(queue="mail")
    def send(number: int) -> None:
        raise Dead("no address")

    return send


def test_jobs_are_cancelled_retried_and_deleted_by_their_properties(runner):
    send = define_job(app := Windlass())
    dead, delayed, other = send.enqueue(1), send.using(delay="1h").enqueue(2), send.using(queue="q", delay=9).enqueue(3)
    runner.run_all(app, raise_errors=False)
    assert (app.retry_jobs(queue="mail"), dead.status().state, delayed.status().state) == (1, "ready", "scheduled")
    assert (asyncio.run(app.acancel_jobs(queue="mail", kind=send)), dead.status().state) == (2, "cancelled")
    assert (app.delete_jobs(state="cancelled"), app.delete_jobs(queue="unknown")) == (2, 0)
    assert [it.id for it in app.list_jobs()] == [other.id]
    other.delete()
    assert [*app.list_jobs()] == []


@pytest.mark.parametrize("search", [{}, {"filter": " "}, {"queue": None, "filter": ""}])
def test_empty_selection_is_refused(windlass_fake, search):
    with pytest.raises(ValueError, match="does not delete all jobs"):
        Windlass().delete_jobs(**search)


def test_filter_selects_the_jobs(jobs):
    send = define_job(jobs)
    handles = [send.enqueue(number) for number in range(3)]
    assert jobs.cancel_jobs(filter="args.number>0") == 2
    assert [it.status().state for it in handles] == ["ready", "cancelled", "cancelled"]


def test_schedules_are_listed_paused_and_triggered(jobs):
    send = define_job(jobs)
    jobs.put_schedule("hourly", send.job(1), every="1h")
    jobs.put_schedule("nightly", jobs.chain(send.job(2)), cron="0 3 * * *")
    jobs.pause_schedule("hourly")
    hourly, nightly = jobs.schedules()
    assert (hourly.paused, hourly.every, hourly.kind) == (True, timedelta(hours=1), "send")
    assert (nightly.paused, nightly.cron, nightly.kind, nightly.next[0].hour) == (False, "0 3 * * *", None, 3)
    jobs.resume_schedule("hourly")
    assert not jobs.schedules()[0].paused
    assert send.handle(jobs.trigger_schedule("hourly")).status().payload == {"number": 1}
    assert jobs.workflow_handle(jobs.trigger_schedule("nightly")).status().state == "running"
    with pytest.raises(WindlassError, match="unknown"):
        jobs.trigger_schedule("unknown")
