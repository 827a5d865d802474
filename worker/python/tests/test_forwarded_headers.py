"""Handlers that pass their own headers on."""

import pytest
from support import DEADLINE, running_worker

from windlass_queue import Unique, current_job


@pytest.mark.parametrize("call", ["enqueue", "publish", "workflow"])
def test_unique_option_does_not_reach_other_kinds(jobs, server, call):
    deliver = jobs.job(kind="deliver", queue="out")(lambda n: None)
    server.request("PUT", "/subscriptions/out", {"topics": ["news"]})

    @jobs.job(unique=Unique(key="event"), headers={"request": "7"}, max_attempts=1)
    def event():
        headers = current_job().headers
        for n in range(3):
            if call == "publish":
                jobs.publish("news", n, headers=headers)
            elif call == "workflow":
                jobs.chain(deliver.using(headers=headers).job(n)).start()
            else:
                deliver.using(headers=headers).enqueue(n)

    with running_worker(jobs, queues="default"):
        event.enqueue().result(DEADLINE)
    assert [(job["unique"], dict(job["headers"])["request"]) for job in server.jobs("out")] == [(None, "7")] * 3


def test_same_kind_keeps_the_header_unless_it_has_its_own_option(jobs, server):
    @jobs.job(max_attempts=1)
    def event():
        again = event.using(queue="out", headers=current_job().headers)
        again.enqueue()
        again.using(unique=Unique(key="own")).enqueue()

    with running_worker(jobs, queues="default"):
        event.using(unique=Unique(key="event")).enqueue().result(DEADLINE)
    assert sorted(job["unique"]["key"] for job in server.jobs("out")) == ["event", "own"]
