"""An agent with two parallel tools and two approvals, whose worker is killed between effect and save."""

import asyncio
import os
import signal
from pathlib import Path

from windlass_queue import Windlass, current_job

jobs = Windlass()
TURNS, TOOLS, KILLS = 300, ("refund", "mail"), (100, 200)


@jobs.job
async def agent(ledger: str) -> int:
    job = current_job()

    async def call(tool, number):
        is_fatal = tool == "mail" and number in KILLS and job.step_key not in Path(ledger).read_text().split()
        record(ledger, job.step_key)
        if is_fatal:
            os.kill(os.getpid(), signal.SIGKILL)

    async def use(tool, number):
        # The test answers in every tenth turn, after the job has been suspended at both approvals.
        if number % 10 == 0:
            assert await job.await_for(f"approve-{tool}") == number
        await job.astep(tool, call, tool, number)

    async def turn(number):
        await asyncio.gather(*(use(tool, number) for tool in TOOLS))
        return number + 1 if number + 1 < TURNS else None

    return await job.aloop("turns", turn, 0)


def record(ledger, key):
    with open(ledger, "a") as file:
        file.write(f"{key}\n")
