"""A load process of bench/workflows that starts workflows and also runs a Windlass worker."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from windlass_queue import Handle, Windlass, WorkflowHandle, current_job
from workflow_load import TIMEOUT_S, serve, settings, wait_until

CONCURRENCY = 64
# Threads that start chains, because each start waits for a commit.
STARTERS = 8

jobs = Windlass(settings().url)


def add_one(value: int) -> int:
    return value + 1


link = jobs.job(add_one)


@jobs.job
def steps(value: int, length: int) -> int:
    job = current_job()
    for number in range(length):
        value = job.step(f"step-{number}", add_one, value)
    return value


def start_chain(value: int, length: int) -> WorkflowHandle[int]:
    return jobs.chain(link.job(value), *[link] * (length - 2), link).start()


def succeeded() -> int:
    return sum(queue["succeeded_total"] for queue in jobs.server.request("GET", "/queues"))


class WindlassLoad:
    def __init__(self) -> None:
        # The jobs that all processes have started with `run_many`. The driver calls `run_one` only after those.
        self.started = 0

    def run_one(self, form: str, length: int) -> int:
        handle = start_chain(0, length) if form == "chain" else steps.enqueue(0, length)
        return handle.result(timeout=TIMEOUT_S)

    def run_many(self, form: str, length: int, count: int) -> Callable[[], list[int]]:
        handles: list[Handle[int]] | list[WorkflowHandle[int]]
        if form == "chain":
            with ThreadPoolExecutor(STARTERS) as pool:
                handles = list(pool.map(start_chain, range(count), [length] * count))
        else:
            handles = jobs.enqueue_many(steps.using(retention="10m").job(value, length) for value in range(count))
        self.started += settings().processes * count * (length if form == "chain" else 1)
        wait_until(lambda: succeeded() >= self.started)
        return lambda: [handle.result(timeout=TIMEOUT_S) for handle in handles]


async def main() -> None:
    async with jobs.worker(concurrency=CONCURRENCY):
        await asyncio.to_thread(serve, WindlassLoad())


if __name__ == "__main__":
    asyncio.run(main())
