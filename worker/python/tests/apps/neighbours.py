"""Jobs that leave work behind or disturb each other. They write to the file `trace` like those of `sample`."""

import asyncio
import ctypes
import os
import resource
import subprocess
import threading
import time
from pathlib import Path

from support import is_running

from windlass_queue import Windlass, current_job

jobs = Windlass()


def earlier_ones_running(trace):
    return [pid for pid in map(int, trace.read_text().split()) if is_running(pid)]


@jobs.job(timeout=1, max_attempts=2, backoff="fixed:1ms")
async def await_subprocess(trace: Path) -> list[int]:
    if current_job().attempt > 1:
        return earlier_ones_running(trace)
    process = await asyncio.create_subprocess_shell(f"sleep 600 & echo $! >>{trace}; wait")
    await process.wait()
    return []


@jobs.job(timeout=1, max_attempts=2, backoff="fixed:1ms")
def block_on_subprocess(trace: Path) -> list[int]:
    if current_job().attempt == 1:
        subprocess.run(f"sleep 600 & echo $! >>{trace}; wait", shell=True, check=False)
    return earlier_ones_running(trace)


@jobs.job(max_attempts=1)
def need_subprocess(gate: Path, trace: Path) -> None:
    subprocess.run(f"echo $$ >>{trace}; until [ -e {gate} ]; do sleep 0.1; done", shell=True, check=True)


def crash_at(gate):
    while not gate.exists():
        time.sleep(0.02)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    ctypes.string_at(0)


@jobs.job(isolate=True)
async def leave_thread(gate: Path, daemon: bool | None) -> int:
    threading.Thread(target=crash_at, args=(gate,), name="left", daemon=daemon).start()
    return os.getpid()


@jobs.job(isolate=True)
async def use_executor() -> int:
    return await asyncio.to_thread(os.getpid)


@jobs.job(isolate=True, max_attempts=1)
def open_gate(gate: Path) -> int:
    gate.touch()
    time.sleep(1)
    return os.getpid()
