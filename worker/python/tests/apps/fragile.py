"""An application whose processes break: their lifespan fails, or they run out of file descriptors."""

import asyncio
import contextlib
import os
import resource
from pathlib import Path

from windlass_queue import Windlass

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
