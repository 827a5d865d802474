"""A single enqueue takes few Python calls, and has the same outcome as one through `enqueue_many`."""

import asyncio
import subprocess
import sys
import uuid
from pathlib import Path

import pydantic
import pytest
from proxy import CUT
from support import DEADLINE

from windlass_queue import QueueFull, Windlass, WindlassError

#: The most calls of the package's own functions for one job. Those of Python and pydantic depend on their versions.
CALLS_MAX = {"plain": 44, "key": 81, "model": 50, "aenqueue": 48}


class Patch(pydantic.BaseModel):
    name: str = "unnamed"
    size: int = 1


def change(patch: Patch) -> None: ...


@pytest.fixture(params=["enqueue", "aenqueue"])
def method(request):
    return request.param


@pytest.fixture
def enqueue(method):
    def call(job_type):
        result = getattr(job_type, method)(Patch(size=2))
        return asyncio.run(result) if method == "aenqueue" else result

    return call


@pytest.mark.parametrize("case", CALLS_MAX)
def test_enqueue_stays_within_its_number_of_calls(server, case):
    # In this process, other tests have set up Django, tracing and the development checks.
    command = [sys.executable, Path(__file__).with_name("count_calls.py"), server.url, case]
    calls = subprocess.check_output(command, text=True, timeout=DEADLINE).split()
    assert "_created_id" in calls
    assert len(calls) <= CALLS_MAX[case], calls


@pytest.mark.parametrize(
    "options", [{}, {"idempotency_key": "a", "queue": " mail "}, {"id": uuid.uuid4(), "group": "acme", "delay": 60}]
)
def test_request_and_handle_equal_those_of_enqueue_many(proxy, enqueue, options):
    job_type = Windlass(proxy.url, timeout=DEADLINE).job(change).using(**options)
    first, again = enqueue(job_type), enqueue(job_type)
    (other,) = job_type.app.enqueue_many([job_type.job(Patch(size=2))])
    fast, *_, usual = proxy.bodies("/jobs")
    assert (fast.pop("id"), usual.pop("id"), fast) == (first.id, other.id, usual)
    assert (first.queue, first.duplicate, again.duplicate) == (other.queue, False, bool(options))
    assert (first.id == again.id == other.id) == bool(options)


def test_repeated_request_with_a_generated_id_is_no_duplicate(proxy, server, enqueue):
    proxy.fail_once("/jobs", CUT)
    assert not enqueue(Windlass(proxy.url, timeout=DEADLINE).job(change)).duplicate
    assert (len(proxy.bodies("/jobs")) > 1, len(server.jobs())) == (True, 1)


def test_key_of_another_kind_is_refused_unless_it_is_an_alias(jobs, server, enqueue):
    enqueue(Windlass(server.url, timeout=DEADLINE).job(kind="old")(change).using(idempotency_key="a"))
    assert enqueue(jobs.job(kind="new", aliases=["old"])(change).using(idempotency_key="a")).duplicate
    with pytest.raises(WindlassError) as refusal:
        enqueue(jobs.job(change).using(idempotency_key="a"))
    assert refusal.value.code == "idempotency_key_reused"


def test_full_queue_reports_one_missing_handle(jobs, enqueue):
    jobs.limit_length("default", max_length=0)
    jobs.apply()
    with pytest.raises(QueueFull) as refusal:
        enqueue(jobs.job(change).using(idempotency_key="a"))
    assert refusal.value.handles == [None]


def test_kind_that_is_assigned_after_the_declaration_counts(proxy, enqueue):
    job_type = Windlass(proxy.url, timeout=DEADLINE).job(change).using(group="acme")
    job_type.kind = "renamed"
    enqueue(job_type)
    assert proxy.bodies("/jobs")[0]["kind"] == "renamed"
