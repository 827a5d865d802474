"""The shop's worker in Python. The other languages have the same jobs.

Each handler appends its effects to the ledger, one line each: the job's id, the effect and the process id.
"""

import ctypes
import os
import time
from typing import NoReturn

from windlass_queue import Windlass, current_job

jobs = Windlass()


def record(effect: str) -> None:
    with open(os.environ["SHOP_LEDGER"], "a") as ledger:
        ledger.write(f"{current_job().id} {effect} {os.getpid()}\n")


def work(ms: float, effect: str) -> None:
    time.sleep(ms / 1000)
    record(effect)


@jobs.job(kind="send", queue="python")
def send(ms: int) -> None:
    record("begin")
    work(ms, "send")


@jobs.job(kind="order", queue="python")
def order(ms: int) -> None:
    for name in ("reserve", "charge", "ship"):
        current_job().step(name, work, ms / 3, name)


@jobs.job(kind="block", queue="python")
def block(ms: int) -> None:
    # A call through PyDLL keeps the GIL.
    ctypes.PyDLL(None).sleep(ms // 1000)
    record("block")


@jobs.job(kind="crash", queue="python")
def crash(ms: int) -> NoReturn:
    work(ms, "crash")
    os.abort()
