"""An application in which only some kinds are isolated."""

import asyncio
import contextlib
import os
import time
from contextvars import ContextVar
from pathlib import Path

from windlass_queue import Dead, Windlass, current_job

opened_in = ContextVar("opened_in")


@contextlib.asynccontextmanager
async def lifespan():
    opened_in.set(os.getpid())
    yield


jobs = Windlass(lifespan=lifespan)


@jobs.job
def shared() -> int:
    return os.getpid()


@jobs.job(isolate=True)
async def nap() -> tuple[int, int, int]:
    job = current_job()
    first = await job.astep("first", os.getppid)
    job.emit("tired")
    await job.asleep("nap", "1ms")
    job.emit("awake")
    return first, os.getpid(), opened_in.get()


@jobs.job(isolate=True)
async def report(cleaned_up: Path) -> None:
    current_job().progress(40, "working")
    try:
        await asyncio.sleep(600)
    finally:
        cleaned_up.touch()


@jobs.job(isolate=True, max_attempts=1)
def wait_for(gate: Path, trace: Path) -> None:
    with trace.open("a") as file:
        print(os.getpid(), file=file)
    while not gate.exists():
        time.sleep(0.02)


def _call_of(numbers: list[int]) -> list[tuple[int, int]]:
    return [(os.getpid(), len(numbers))] * len(numbers)


call_of = jobs.many(kind="call_of", max_jobs=5)(_call_of)
isolated_call_of = jobs.many(kind="isolated_call_of", max_jobs=5, isolate=True)(_call_of)


@jobs.many(isolate=True, max_jobs=2, max_wait="1h")
def halve(numbers: list[int]) -> list[int | Exception]:
    return [Dead("it is odd") if number % 2 else number // 2 for number in numbers]
