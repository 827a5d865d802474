"""The handlers of `suspended_jobs.py` in Python."""

import asyncio
import os
from pathlib import Path
from typing import Annotated

from pydantic import BaseModel, BeforeValidator, PlainSerializer
from windlass_queue import StepFailed, Windlass, current_job

jobs = Windlass(**({"defaults": int(year)} if (year := os.environ["DEFAULTS"]) else {}))
handler = jobs.job(queue=os.environ["QUEUE"])

# The stored form differs from the value that the caller passes.
Sealed = Annotated[
    str, PlainSerializer(lambda text: f"sealed:{text}"), BeforeValidator(lambda text: text.removeprefix("sealed:"))
]


class Person(BaseModel):
    name: Sealed
    number: int
    # The parent leaves this field unset.
    separator: str = " "


class Declined(Exception):
    pass


def record() -> None:
    with Path("ledger").open("a") as ledger:
        ledger.write(f"{current_job().step_key}\n")


async def effect() -> None:
    record()


async def follow(branch: str) -> str:
    job = current_job()
    await job.astep(f"took-{branch}", effect)
    await job.await_for("go")
    await job.astep(f"finish-{branch}", effect)
    return branch


async def race(**calls) -> str:
    tasks = {asyncio.ensure_future(call): name for name, call in calls.items()}
    done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in pending:
        task.cancel()
    winner = next(task for task in tasks if task in done)
    winner.result()
    return tasks[winner]


@handler
async def race_step() -> str:
    job = current_job()

    async def check() -> None:
        await effect()
        while not Path(f"gate-{job.id}").exists():
            await asyncio.sleep(0.05)

    return await follow(await race(check=job.astep("check", check), approved=job.await_for("approved")))


@handler
async def race_waits() -> str:
    job = current_job()
    await job.astep("ask", effect)
    return await follow(await race(no=job.await_for("no"), yes=job.await_for("yes")))


async def subscription(item: str) -> str:
    job = current_job()

    async def turn(month: int) -> int | None:
        await job.astep(f"charge-{item}", effect)
        await job.await_for(f"paid-{item}-{month}")
        await job.astep(f"ship-{item}", effect)
        return month + 1 if month < 2 else None

    return str(await job.aloop(item, turn, 0))


@handler
async def loop() -> str:
    return await subscription("a")


@handler
async def loops() -> str:
    return " ".join(await asyncio.gather(subscription("a"), subscription("b")))


@handler
async def caught() -> str:
    # A release may have stored nothing about this failure, so the step can run again.
    async def charge() -> None:
        raise Declined

    try:
        await current_job().astep("charge", charge)
    except Declined:
        return await follow("invoice")
    return await follow("card")


@handler
async def tried() -> str:
    async def charge() -> None:
        await effect()
        raise Declined

    try:
        await current_job().atry_step("charge", charge)
    except StepFailed:
        return await follow("invoice")
    return await follow("card")


@handler
async def child(person: Person) -> str:
    job = current_job()
    await job.astep("work", effect)
    if person.number == 3:
        await job.await_for("go")
    return f"{person.name}{person.separator}{person.number}"


@handler
async def parent() -> str:
    job = current_job()
    children = [child.job(Person(name=name, number=number)) for number, name in enumerate(["ada", "bob", "eve"], 1)]
    first = await job.arun_all("first", children[:1])
    await job.astep("between", effect)
    second = await job.arun_all("second", children[1:])
    await job.astep("finish", effect)
    return ", ".join(first + second)
