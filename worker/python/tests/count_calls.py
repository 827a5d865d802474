"""Prints the package's functions that one enqueue calls, in all threads: `python count_calls.py URL CASE`."""

import asyncio
import sys
import threading
import uuid
from types import FrameType

import pydantic

from windlass_queue import Windlass

jobs = Windlass(sys.argv[1], timeout=60)
calls: list[str] = []


class Order(pydantic.BaseModel):
    id: int
    customer: str
    note: str


@jobs.job
def plain(text: str) -> None: ...


@jobs.job
def model(order: Order) -> None: ...


CASES = {
    "plain": lambda: plain.enqueue("a"),
    "key": lambda: plain.using(idempotency_key=str(uuid.uuid4())).enqueue("a"),
    "model": lambda: model.enqueue(Order(id=1, customer="acme", note="a")),
    "aenqueue": lambda: asyncio.run(plain.aenqueue("a")),
}


def record(frame: FrameType, event: str, _: object) -> None:
    # Comprehensions have frames only before Python 3.12.
    is_named = not frame.f_code.co_name.startswith("<")
    if event == "call" and is_named and frame.f_globals.get("__name__", "").startswith("windlass_queue."):
        calls.append(frame.f_code.co_name)


def one_enqueue() -> list[str]:
    calls.clear()
    CASES[sys.argv[2]]()
    return list(calls)


threading.setprofile(record)
sys.setprofile(record)
# The first enqueues use HTTP, and a slow response adds calls.
while "_created_id" not in one_enqueue():
    pass
rounds = sorted((one_enqueue() for _ in range(21)), key=len)
sys.setprofile(None)
print(*rounds[len(rounds) // 2])
