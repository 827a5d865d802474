"""Jobs that are passed to a client of another namespace, and namespaces that are deleted and created again."""

import asyncio
import pickle
import threading
import uuid

import pytest
from support import DEADLINE, running_worker, until

from windlass_queue import Windlass, WindlassError, current_job
from windlass_queue._transport.settings import Settings
from windlass_queue._worker.connection import WorkerConnection


def echo(text: str) -> str:
    return text


def run_all(jobs, job):
    sent = threading.Event()

    @jobs.job
    def parent() -> None:
        try:
            current_job().run_all("children", [job])
        finally:
            sent.set()

    with running_worker(jobs):
        parent.enqueue()
        assert sent.wait(DEADLINE)


def add_to_batch(jobs, job):
    flow = jobs.workflow()
    batch = flow.batch("members")
    flow.start().add(batch, [job])


def schedule_workflow(jobs, job):
    jobs.schedule("nightly", jobs.chain(job), every="1d")
    jobs.apply()


SENDERS = {
    "enqueue_many": lambda jobs, job: jobs.enqueue_many([job, job]),
    "aenqueue_many": lambda jobs, job: asyncio.run(jobs.aenqueue_many([job])),
    "chain": lambda jobs, job: jobs.chain(job).start(),
    "batch": add_to_batch,
    "run_all": run_all,
    "schedule": lambda jobs, job: (jobs.schedule("nightly", job, every="1d"), jobs.apply()),
    "scheduled workflow": schedule_workflow,
}


def warnings_of(caplog):
    return [message for message in caplog.messages if "was declared for" in message]


@pytest.mark.parametrize("sender", SENDERS)
def test_job_of_another_namespace_is_sent_with_one_warning(server, jobs, caplog, sender):
    kind = uuid.uuid4().hex
    SENDERS[sender](jobs, Windlass(f"{server.url}/n/globex").job(kind=kind)(echo).job("x"))
    (warning,) = warnings_of(caplog)
    assert f"{kind} was declared for the namespace globex, but is sent to default" in warning


def test_only_a_namespace_that_is_known_to_differ_is_reported(server, jobs, caplog):
    same = [Windlass(server.url), Windlass(f"{server.url}/n/default"), Windlass(server.url, spread="default,a")]
    jobs.enqueue_many(it.job(echo).job("x") for it in [*same, Windlass("not a URL")])
    assert not warnings_of(caplog)
    job = Windlass(server.url, token=f"wl_{'0' * 16}_{'a' * 64}.acme").job(kind=uuid.uuid4().hex)(echo).job("x")
    jobs.enqueue_many([job])
    assert "namespace acme" in warnings_of(caplog)[0]
    assert b"wl_" not in pickle.dumps(job._origin)


def test_worker_stores_its_declarations_in_a_recreated_namespace(server, caplog):
    server.request("PUT", "/namespaces/acme")
    jobs = Windlass(f"{server.url}/n/acme", timeout=DEADLINE)
    jobs.subscribe("doc.#", queue="notify")(echo)
    jobs.limit("notify", at_once=3)
    job = jobs.job(echo)
    with running_worker(jobs):
        job.enqueue("the worker has fetched").result(DEADLINE)
        server.request("DELETE", "/namespaces/acme?force=true")
        until(lambda: "no namespace acme" in caplog.text)
        server.request("PUT", "/namespaces/acme")
        until(lambda: jobs.publish("doc.a", "x").queues == 1)
        until(lambda: jobs.server.request("GET", "/queues/notify/limits")["at_once"] == 3)
    assert not [it for it in caplog.records if it.levelname == "ERROR"]


def test_refusal_of_the_worker_id_has_no_advice_for_other_programs(start_server):
    server = start_server(env={"WINDLASS_ADMIN_TOKEN": "the-admin-token-of-this-test-server"})
    old, new = (server.request("POST", "/tokens", {"name": it, "role": "worker"})["secret"] for it in ("old", "new"))
    fetch = {"worker": str(uuid.uuid4()), "queues": ["default"], "wait_ms": 0}
    WorkerConnection(Settings((server.url,), old)).request("POST", "/fetch", fetch)
    with pytest.raises(WindlassError, match=r"^the server still lists this worker under its previous token$"):
        WorkerConnection(Settings((server.url,), new)).request("POST", "/fetch", fetch)


def test_process_that_has_not_declared_at_its_start_restores_the_namespace(server, start_worker, tmp_path):
    (tmp_path / "tenant.py").write_text(
        "import os, windlass_queue\n"
        "jobs = windlass_queue.Windlass()\n"
        "jobs.job(kind='pid')(lambda: os.getpid())\n"
        "jobs.subscribe('doc.#', queue='notify')(lambda text: None)\n"
    )
    server.request("PUT", "/namespaces/acme")
    jobs = Windlass(url := f"{server.url}/n/acme", timeout=DEADLINE)
    worker = start_worker(server, "tenant:jobs", "--max-jobs", "2", cwd=tmp_path, WINDLASS_URL=url)
    pid = jobs.job(kind="pid")(lambda: 0)
    assert len({pid.enqueue().result(DEADLINE) for _ in range(3)}) == 2
    server.request("DELETE", "/namespaces/acme?force=true")
    until(lambda: "no namespace acme" in worker.log())
    server.request("PUT", "/namespaces/acme")
    until(lambda: jobs.publish("doc.a", "x").queues == 1)
