"""An isolated job whose step runs until a wait beside it has ended."""

import asyncio

from windlass_queue import Windlass, current_job

jobs = Windlass()


@jobs.job(kind="listen", isolate=True)
async def listen():
    job = current_job()
    stop = asyncio.create_task(job.await_for("stop"))

    async def work():
        return await stop

    return await job.astep("work", work)
