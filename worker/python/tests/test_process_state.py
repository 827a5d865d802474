"""The state that a worker's processes inherit: context variables and output streams."""

from pathlib import Path

import pytest
from support import DEADLINE, WorkerProcess

pytestmark = pytest.mark.parametrize("flags", [[], ["--isolate"]], ids=["shared", "isolated"])


def test_each_job_starts_with_the_decimal_context_of_the_import(flags, jobs, server, start_worker):
    start_worker(server, "apps.rounding:jobs", *flags)
    for swap in [jobs.job(kind=kind)(lambda: None) for kind in ("swap", "async_swap")] * 2:
        assert swap.enqueue().result(DEADLINE) == "ROUND_HALF_UP"


def test_processes_start_while_the_log_cannot_be_written(flags, jobs, server):
    env = {"WINDLASS_URL": server.url, "PYTHONUNBUFFERED": ""}
    arguments = ["apps.rounding:jobs", "--max-jobs", "1", *flags]
    worker = WorkerProcess(arguments, Path("/dev/full"), Path(__file__).parent, env)
    try:
        swap = jobs.job(kind="swap")(lambda: None)
        for _ in range(4):
            assert swap.enqueue().result(DEADLINE)
    finally:
        worker.kill()


@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_unwritable_output_fails_no_job(flags, unbuffered, jobs, server):
    env = {"WINDLASS_URL": server.url, "PYTHONUNBUFFERED": unbuffered}
    worker = WorkerProcess(["apps.printing:jobs", *flags], Path("/dev/full"), Path(__file__).parent, env)
    try:
        jobs.job(kind="report", max_attempts=1)(lambda: None).enqueue().result(DEADLINE)
    finally:
        worker.kill()
