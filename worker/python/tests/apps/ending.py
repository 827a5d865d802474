"""Jobs that end in every way, for the tests of what the worker says about them."""

import asyncio
import logging
import time
from pathlib import Path

from windlass_queue import Retry, Snooze, Windlass, current_job

jobs = Windlass()

own_log = logging.getLogger("shop")
own_log.addHandler(logging.StreamHandler())
uncommitted = []


def note(trace, text):
    with trace.open("a") as file:
        file.write(f"{text}\n")


@jobs.job(backoff="fixed:1ms", max_attempts=2)
def fail() -> None:
    own_log.warning("a line of the application")
    raise ValueError("broken")


@jobs.job(max_attempts=1)
def ask_for_retry() -> None:
    raise Retry(after=1)


@jobs.job
def export(trace: Path, compensates: bool = False) -> None:
    job = current_job()
    if compensates:
        job.on_cancel(lambda: note(trace, "compensated"))
    note(trace, "begun")
    while not job.stop.is_set():
        time.sleep(0.02)
    note(trace, job.stop_reason)
    raise InterruptedError


@jobs.job(backoff="fixed:1ms")
def book() -> int:
    uncommitted.append("row")
    if current_job().attempt == 1:
        raise ConnectionError
    return len(uncommitted)


@jobs.job(backoff="fixed:1ms")
async def fan_out(trace: Path, snoozes: bool) -> None:
    async def send():
        await asyncio.sleep(1)
        note(trace, "sent")

    async def fail_once():
        if "failed" not in trace.read_text():
            note(trace, "failed")
            raise Snooze(0) if snoozes else ConnectionError
        note(trace, "again")

    await asyncio.gather(asyncio.gather(send()), fail_once())


@jobs.job(max_attempts=1)
async def leave_branch(trace: Path) -> None:
    async def send():
        try:
            await asyncio.sleep(600)
        finally:
            note(trace, "ended")

    async def fail():
        note(trace, "failed")
        raise ConnectionError

    await asyncio.gather(send(), fail())


@jobs.job(max_attempts=1)
def fail_after_cancellation() -> None:
    def work():
        fail_after_cancellation.handle(job.id).cancel()
        raise ConnectionError

    job = current_job()
    job.on_cancel(lambda: None)
    job.step("work", work)
