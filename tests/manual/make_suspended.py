"""Stores the jobs of `suspended_jobs.py` with the server and the libraries of a release. It needs `faketime`.

Run `.ci/run manual` at the commit of the release, which builds and installs them, and then:

    export WINDLASS_PROJECT=target/manual WINDLASS_DIST=target/manual/dist WINDLASS_RUST_PROGRAMS=target/ci/examples
    python3 tests/manual/make_suspended.py NAME [DEFAULTS...]

Each library runs without the argument `defaults`, and with each given value. `suspended/NAME.tar.xz` gets the data
directory, the ledger and the list of jobs. Never make it again, because it represents the jobs that users have.
"""

import json
import signal
import sys
import tarfile
import tempfile
from pathlib import Path

from pages import COMMANDS, PROJECT, Shell
from suspended_jobs import CASES, FOLDER, WORKERS, Deployment

# Whatever the date of a test is, every retention that has begun before the upgrade has then passed.
IN_THE_PAST = "env FAKETIME='@2020-01-01 00:00:00' FAKETIME_DONT_FAKE_MONOTONIC=1 LD_PRELOAD=$(echo /usr/lib/*/faketime/libfaketimeMT.so.1)"


def enqueue(deployment, queue, name):
    # With one attempt, a failed replay cannot hide behind a retry.
    body = {"kind": CASES[name].kind, "queue": queue, "payload": {}, "max_attempts": 1, "retention_ms": 3_600_000}
    return deployment.request("/jobs", body)["id"]


def race_step(deployment, queue, is_early, is_ordered):
    """Sends the signal while the step runs, or after it has won. Returns the case and the job."""
    name = "signal won" if is_early and is_ordered else "step won"
    job = enqueue(deployment, queue, name)
    deployment.until(job, lambda _: (job, "check") in deployment.ledger())
    if is_early:
        deployment.signal(job, "approved")
    if name == "signal won":
        deployment.until(job, lambda _: (job, "took-approved") in deployment.ledger())
    (deployment.shell.folder / f"gate-{job}").touch()
    deployment.until_suspended(job, "go")
    if not is_early:
        deployment.signal(job, "approved")
    return name, job


def suspend_jobs(deployment, queue, is_ordered):
    # Without the order, the step wins although the signal is stored with an earlier time.
    jobs = [race_step(deployment, queue, is_early, is_ordered) for is_early in (True, False)]
    for name, case in CASES.items():
        if case.kind != "race_step":
            jobs.append((name, job := enqueue(deployment, queue, name)))
            deployment.answer(job, case.before)
            deployment.until_suspended(job, "second" if name == "children" else case.after[0])
            if name == "decided race":
                deployment.signal(job, "no")

    def children():
        return [it["state"] for it in deployment.request(f"/jobs?queue={queue}")["jobs"] if it["kind"] == "child"]

    deployment.until(job, lambda _: [it for it in children() if it != "succeeded"] == ["scheduled"])
    for _, job in jobs:
        deployment.until_suspended(job)
    return [{"queue": queue, "case": name, "id": job} for name, job in jobs]


def main(name, *values):
    jobs = []
    with tempfile.TemporaryDirectory(dir=PROJECT) as path, Shell(Path(path), COMMANDS) as shell:
        (shell.folder / "ledger").touch()
        deployment = Deployment(shell, IN_THE_PAST)
        for language in WORKERS:
            for defaults in ("", *values):
                queue = f"{language}-{defaults or 'plain'}"
                worker = deployment.start_worker(queue, defaults)
                jobs += suspend_jobs(deployment, queue, is_ordered=not values or defaults == "2028")
                worker.stop(signal.SIGTERM)
        deployment.server.stop(signal.SIGTERM)
        (shell.folder / "jobs.json").write_text(json.dumps(jobs, indent=2))
        with tarfile.open(FOLDER / f"{name}.tar.xz", "x:xz") as archive:
            for file in "store", "ledger", "jobs.json":
                archive.add(shell.folder / file, file)


if __name__ == "__main__":
    main(*sys.argv[1:])
