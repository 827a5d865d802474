"""The shop's worker in Python. The other languages have the same jobs, except for `ask` and `fulfil`.

Each of the common handlers appends its effects to the ledger, one line each: the job's id, the effect and the process id.
"""

import ctypes
import json
import os
import time
import urllib.request
from typing import NoReturn

from windlass_queue import (
    TIMED_OUT,
    Retry,
    StepFailed,
    Windlass,
    current_job,
    with_cost,
)

jobs = Windlass()
# The steady load sends three calls at once, so one of them waits.
provider = jobs.budget("provider", {"tokens": "200/300ms"}, per_group={"tokens": "30000/min"})
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))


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
    current_job().emit("sent")


@jobs.job(kind="order", queue="python")
def order(ms: int) -> None:
    for name in ("reserve", "charge", "ship"):
        current_job().step(name, work, ms / 3, name)


@jobs.job(kind="ask", queue="python")
def ask(ms: int) -> None:
    def call() -> None:
        work(ms, "ask")
        current_job().used(tokens=ms)

    current_job().step("ask", with_cost(call, provider, tokens=100))


@jobs.job(kind="block", queue="python")
def block(ms: int) -> None:
    # A call through PyDLL keeps the GIL.
    ctypes.PyDLL(None).sleep(ms // 1000)
    record("block")


@jobs.job(kind="crash", queue="python")
def crash(ms: int) -> NoReturn:
    work(ms, "crash")
    os.abort()


@jobs.job(kind="fulfil", queue="orders")
def fulfil(services: str) -> None:
    """The order of the manual. The services record its effects."""
    job = current_job()

    def request(method: str, effect: str) -> bool:
        headers = {"Idempotency-Key": f"{job.id} {effect}"}
        with opener.open(urllib.request.Request(f"{services}/{effect}/{job.id}", None, headers, method=method)) as it:
            return bool(json.load(it))

    def refund_unless_shipped() -> None:
        try:
            if request("GET", "charge") and not request("GET", "ship"):
                request("POST", "refund")
        except OSError as error:
            raise Retry(str(error), after=0.2) from None

    def undo() -> None:
        job.step("refund", refund_unless_shipped)

    job.on_cancel(undo)
    try:
        job.try_step("charge", lambda: request("POST", "charge"), attempts=3, backoff=0.2)
        answer = job.wait_for_first("decision", ["approved", "rejected"], timeout="5s")
        if answer is not TIMED_OUT and answer.name == "approved":
            job.try_step("ship", lambda: request("POST", "ship"), attempts=3, backoff=0.2)
            return
    except StepFailed:
        pass
    undo()
