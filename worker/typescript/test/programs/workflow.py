"""Starts a workflow whose nodes a TypeScript worker runs, serves the queue `python`, and prints the outcome."""

import asyncio
import json
from dataclasses import dataclass

from windlass_queue import Windlass, WorkflowFailed

jobs, own = Windlass(timeout=60), Windlass(timeout=60)


@dataclass
class Receipt:
    id: str


@jobs.job(kind="shop/charge")
def charge(order: int) -> Receipt: ...


@jobs.job
def pack(item: str) -> int: ...


@jobs.job
def ship(receipt: Receipt, weights: list[int]) -> list[str]: ...


@jobs.job
def inspect(labels: list[str]) -> None: ...


@own.job(queue="python")
def label(text: str) -> str:
    return text.upper()


async def main() -> None:
    flow = jobs.workflow("order-7")
    paid, parcels = flow.add(charge, 7), flow.batch("parcels", results=True)
    sent = flow.add(ship, paid, parcels)
    flow.add(inspect, sent)
    run = await flow.astart()
    await run.afill(parcels, map(pack.job, ["tea", "rice"]))
    async with own.worker():
        while (await run.astatus()).nodes["ship"].state == "held":
            await asyncio.sleep(0.02)
        await (await run.ajob(sent)).asignal("approved", {"by": "ada"})
        labels = await run.aresult(sent)
    assert await run.aresult(paid) == Receipt("receipt-7")
    try:
        await run.aresult()
    except WorkflowFailed as error:
        print(json.dumps({"labels": labels, "failure": [error.node, error.state]}))


asyncio.run(asyncio.wait_for(main(), 60))
