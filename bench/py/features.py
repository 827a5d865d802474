"""The Python load of bench/features. It also runs the worker. js/features.mjs does the same in TypeScript."""

import asyncio
import json
import os
import sys
import time
from collections.abc import Callable, Iterable
from typing import Any

import psycopg
from windlass_queue import Handle, Unique, Windlass, current_job

CONCURRENCY = 50
TIMEOUT_S = 120

jobs = Windlass()


def same(n: int) -> int:
    return n


plain = jobs.job(same)


@jobs.many(max_jobs=500, max_wait="10ms")
def many(numbers: list[int]) -> list[int]:
    return numbers


@jobs.job
def parent(feature: str, size: int) -> int:
    job = current_job()
    if feature == "steps":
        return len([job.step(f"step-{n}", same, n) for n in range(size)])
    if feature == "loop":
        return job.loop("turns", lambda n: n + 1 if n < size else None, 0)
    if feature == "series":
        return len([job.receive("chat") for _ in range(size)])
    if feature == "signals":
        return int(job.wait_for("go"))
    return len(job.run_all("children", [plain.job(n) for n in range(size)]))


@jobs.job
async def parallel(size: int) -> int:
    return len(await asyncio.gather(*(current_job().astep(f"step-{n}", same, n) for n in range(size))))


def wait_for_count(count: int, **search: Any) -> int:
    deadline = time.monotonic() + TIMEOUT_S
    while (found := jobs.count_jobs(**search)) != count and time.monotonic() < deadline:
        time.sleep(0.01)
    return found


def drain(handles: list[Handle[int]]) -> int:
    """Waits for the last job only, because a request for each result would take longer than the jobs."""
    handles[-1].result(timeout=TIMEOUT_S)
    return len(handles)


def prepare(feature: str, queue: str, size: int) -> Callable[[], int] | None:
    numbers = range(size)
    # No worker serves this queue.
    stored = plain.using(queue=queue, delay="1h")
    if "unique" in feature:
        stored = stored.using(unique=Unique())

    def count(items: Iterable[object]) -> int:
        return sum(1 for _ in items)

    def outbox() -> int:
        with database:
            jobs.enqueue_many(map(stored.job, numbers), tx=database)
        return wait_for_count(size, queue=queue, state="scheduled")

    def series() -> int:
        handle = parent.using(delay="1h").enqueue(feature, size)
        count(handle.send("chat", n) for n in numbers)
        handle.retry()
        return handle.result(timeout=TIMEOUT_S)

    def signals() -> int:
        count(handle.signal("go", 1) for handle in waiting)
        return drain(waiting)

    if feature == "outbox":
        database = psycopg.connect(os.environ["DATABASE_URL"])
    elif feature == "signals":
        waiting = jobs.enqueue_many(parent.job(feature, 1) for _ in numbers)
        wait_for_count(size, queue="default", state="scheduled")
    elif feature in ("list", "search", "count", "count_state"):
        jobs.enqueue_many(map(stored.job, numbers))
    return {
        **dict.fromkeys(["enqueue", "unique"], lambda: count(map(stored.enqueue, numbers))),
        **dict.fromkeys(["enqueue_many", "unique_many"], lambda: len(jobs.enqueue_many(map(stored.job, numbers)))),
        **dict.fromkeys(["steps", "loop", "run_all"], lambda: parent.enqueue(feature, size).result(timeout=TIMEOUT_S)),
        "parallel_steps": lambda: parallel.enqueue(size).result(timeout=TIMEOUT_S),
        "signals": signals,
        "series": series,
        "outbox": outbox,
        "run": lambda: drain(jobs.enqueue_many(map(plain.job, numbers))),
        "many": lambda: drain(jobs.enqueue_many(map(many.job, numbers))),
        "list": lambda: count(jobs.list_jobs(queue=queue)),
        "search": lambda: size * count(jobs.list_jobs(queue=queue, filter="args.n:7")),
        "count": lambda: jobs.count_jobs(queue=queue, filter="args.n>=0"),
        "count_state": lambda: jobs.count_jobs(queue=queue, state="scheduled"),
    }.get(feature)


def serve() -> None:
    for line in sys.stdin:
        run = prepare(*json.loads(line))
        print(int(run is not None), flush=True)
        if run:
            sys.stdin.readline()
            print(run(), flush=True)


async def main() -> None:
    async with jobs.worker(concurrency=CONCURRENCY):
        await asyncio.to_thread(serve)


if __name__ == "__main__":
    asyncio.run(main())
