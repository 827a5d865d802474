"""An application whose processes break: their lifespan fails, or they run out of file descriptors."""

import asyncio
import contextlib
import os
import resource
import subprocess
from pathlib import Path

from windlass_queue import Windlass, current_job

state = {}
leaked = []


@contextlib.asynccontextmanager
async def lifespan():
    if os.path.exists(os.environ.get("OUTAGE_FILE", "")):
        raise ConnectionError("the database is away")
    state.update(task=asyncio.current_task(), loop=asyncio.get_running_loop(), is_open=True)
    try:
        yield
    finally:
        state["is_open"] = False


jobs = Windlass(lifespan=lifespan)


@jobs.job(max_attempts=1)
def process() -> tuple[int, bool]:
    return os.getpid(), state["is_open"]


@jobs.job(max_attempts=1)
async def cancel_lifespan(times: int) -> tuple[int, bool]:
    """A task group of asyncio cancels the lifespan once when a task fails, and one of anyio does so repeatedly."""
    for _ in range(times):
        state["task"].cancel()
        await asyncio.sleep(0.01)
    return os.getpid(), state["is_open"]


@jobs.job(max_attempts=1)
def leak_files() -> int:
    resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
    with contextlib.suppress(OSError):
        for _ in range(64):
            leaked.append(Path(os.devnull).open())  # noqa: SIM115
    return os.getpid()


def wait_for_analyser() -> None:
    current_job().stop.wait()


async def ask_clinic() -> None:
    await asyncio.sleep(600)


@jobs.job(max_attempts=1, timeout="1s")
def hang() -> None:
    wait_for_analyser()


@jobs.job(max_attempts=1, timeout="1s")
async def hang_in_coroutine() -> None:
    await ask_clinic()


@jobs.job
def leave_orphan() -> int:
    return int(subprocess.check_output("sleep 0.1 & echo $!", shell=True))


@jobs.job
def exists(pid: int) -> bool:
    return os.path.exists(f"/proc/{pid}")
