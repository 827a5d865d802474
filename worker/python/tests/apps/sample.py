"""Jobs for the tests of `windlass-worker`. A handler appends its process id to the file `trace` when it starts."""

import asyncio
import ctypes
import multiprocessing
import os
import sys
import time
from pathlib import Path

from windlass_queue import Windlass, current_job

jobs = Windlass(spread=os.environ.get("SAMPLE_SPREAD"))
leaked = []


def record(trace):
    with trace.open("a") as file:
        file.write(f"{os.getpid()}\n")


@jobs.job
def pid() -> int:
    return os.getpid()


@jobs.job
def wait_for(gate: Path, trace: Path) -> int:
    """Ignores `job.stop`."""
    record(trace)
    while not gate.exists():
        time.sleep(0.02)
    return os.getpid()


@jobs.job
def hold_gil(seconds: int, trace: Path) -> int:
    """Blocks all other threads as a long computation in native code does, without using a processor."""
    record(trace)
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        ctypes.PyDLL(None).sleep(int(end - time.monotonic()) + 1)
    return current_job().attempt


@jobs.job
def leak(mebibytes: int) -> int:
    leaked.append(b"x" * (mebibytes << 20))
    return os.getpid()


@jobs.job(max_attempts=1)
async def exit_in_task() -> None:
    async def leave():
        sys.exit(3)

    await asyncio.create_task(leave())


@jobs.job
def terminate_fork() -> int | None:
    context = multiprocessing.get_context("fork")
    started = context.Event()
    process = context.Process(target=lambda: (started.set(), time.sleep(600)))
    process.start()
    started.wait()
    process.terminate()
    process.join(30)
    process.kill()
    return process.exitcode
