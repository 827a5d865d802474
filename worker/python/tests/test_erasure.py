"""Subjects and erasures."""

import time

import pytest
from support import DEADLINE, running_worker

from windlass_queue import WindlassError, current_job


def test_subject_is_inherited_and_erased(jobs, server):
    later = jobs.job(kind="later", queue="out")(lambda n: None)

    @jobs.job
    def child():
        return current_job().subject

    @jobs.job(max_attempts=1)
    def parent():
        seen = current_job().run_all("children", [child.job()])
        later.enqueue(1)
        jobs.chain(later.job(2)).start()
        later.using(subject="user/7").enqueue(3)
        later.using(subject="").enqueue(4)
        return seen

    with running_worker(jobs, queues="default"):
        assert parent.using(subject="user/42").enqueue().result(DEADLINE) == ["user/42"]
    erasure, deadline = jobs.erase("subject:user/42"), time.monotonic() + DEADLINE
    while erasure.state == "deleting" and time.monotonic() < deadline:
        time.sleep(0.02)
        erasure = jobs.erasure(erasure.id)
    assert erasure.counts == {"jobs": 4, "messages": 0, "schedules": 0, "workflows": 2, "shared_workflows": 0}
    assert erasure.last_copy_at <= erasure.store_deadline
    assert sorted(job.payload["n"] for job in jobs.list_jobs()) == [3, 4]


@pytest.mark.parametrize("subject", ["acme,1", "acme *", "acme*", 'ac"me\\'])
def test_subject_is_erased_literally(jobs, subject):
    job = jobs.job(kind="k")(lambda: None)
    kept, _ = (job.using(subject=it).enqueue() for it in ("acme", subject))
    erasure, deadline = jobs.erase_subject(subject), time.monotonic() + DEADLINE
    while jobs.erasure(erasure.id).state == "deleting" and time.monotonic() < deadline:
        time.sleep(0.02)
    assert [it.id for it in jobs.list_jobs()] == [kept.id]


def test_mistakes_are_refused(jobs):
    with pytest.raises(WindlassError, match="nearly everything"):
        jobs.erase("")
    with pytest.raises(TypeError, match="subject must be a string"):
        jobs.job(kind="k")(lambda: None).using(subject=42)
