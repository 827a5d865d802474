"""Finishes the jobs that released libraries have suspended, with today's server and libraries.

Each job must stay on the branch that it has taken, and the ledger must have each of its effects once.
"""

import json

import pytest
from pages import COMMANDS, Shell
from suspended_jobs import CASES, FOLDER, WORKERS, Deployment

ARCHIVES = sorted(FOLDER.glob("*.tar.xz"))
assert ARCHIVES


def finish(deployment, queue, jobs):
    # The last child of the case "children" waits too.
    scheduled = deployment.request(f"/jobs?queue={queue}&state=scheduled")["jobs"]
    (child,) = (it for it in scheduled if it["kind"] == "child")
    worker = deployment.start_worker(queue)
    deployment.signal(child["id"], "go")
    for job in jobs:
        deployment.answer(job["id"], CASES[job["case"]].after)
        deployment.until(job["id"], lambda state: state == "succeeded")
    worker.stop()


@pytest.mark.parametrize("language", WORKERS)
@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda archive: archive.name.partition(".")[0])
def test_suspended_jobs_finish_on_their_branches_and_repeat_no_effect(archive, language, folder):
    with Shell(folder, COMMANDS) as shell:
        shell.run(f"tar -xJf {archive}")
        stored = json.loads((folder / "jobs.json").read_text())
        queues = sorted({job["queue"] for job in stored if job["queue"].startswith(language)})
        assert queues
        deployment = Deployment(shell)
        # The server would otherwise hold its deletions, because the store is years old.
        shell.run("windlass clock accept --yes")
        for queue in queues:
            jobs = [job for job in stored if job["queue"] == queue]
            finish(deployment, queue, jobs)
            for job in jobs:
                case, result = CASES[job["case"]], deployment.request(f"/jobs/{job['id']}")["result"]
                effects = [effect for owner, effect in deployment.ledger() if owner == job["id"]]
                assert (result, sorted(effects)) == (case.result, sorted(case.effects)), job
        # Each parent has three children, with one effect each. A child that is started again has another id.
        parents = sum(job["case"] == "children" for job in stored)
        assert sum(effect == "work" for _, effect in deployment.ledger()) == 3 * parents
