"""An order is charged, waits for an approval, and is shipped. Whatever else happens to it, the charge is refunded."""

from dataclasses import dataclass

from windlass_queue import TIMED_OUT, StepFailed, Windlass, current_job
from windlass_queue.testing import windlass_server

jobs = Windlass()

# These sets stand for two services, which take the order as idempotency key.
charged: set[int] = set()
refunded: set[int] = set()
shipped: set[int] = set()


@dataclass
class Decision:
    by: str


def ship(order: int, address: str) -> None:
    if not address:
        raise ConnectionError("the carrier refuses the parcel")
    shipped.add(order)


def refund_unless_shipped(order: int) -> None:
    # A step may have had its effect without being saved, so only the services know what has happened.
    if order in charged and order not in shipped:
        refunded.add(order)


@jobs.job(retention="7d")
def fulfil(order: int, address: str) -> str:
    job = current_job()

    def undo() -> None:
        job.step("refund", refund_unless_shipped, order)

    job.on_cancel(undo)
    try:
        job.try_step("charge", lambda: charged.add(order), attempts=3)
        answer = job.wait_for_first("decision", ["approved", "rejected"], Decision, timeout="2d")
        if answer is TIMED_OUT:
            outcome = "nobody decided"
        elif answer.name == "rejected":
            outcome = f"rejected by {answer.value.by}"
        else:
            job.try_step("ship", lambda: ship(order, address), attempts=2, backoff="1h")
            return f"approved by {answer.value.by} and shipped"
    except StepFailed as failed:
        outcome = f"{failed.name} failed with {failed.error}"
    undo()
    return outcome


with windlass_server() as server:
    approved, rejected, forgotten, cancelled = (fulfil.enqueue(order, "Main Street") for order in (1, 2, 3, 4))
    undeliverable = fulfil.enqueue(5, "")
    server.run_all()
    assert charged == {1, 2, 3, 4, 5}

    approved.signal("approved", Decision(by="Ada"))
    undeliverable.signal("approved", Decision(by="Ada"))
    rejected.signal("rejected", Decision(by="Bob"))
    cancelled.cancel()
    server.run_all()
    assert (shipped, refunded, cancelled.status().state) == ({1}, {2, 4}, "cancelled")

    server.advance("2d")
    server.run_all()
    assert (shipped, refunded) == ({1}, {2, 3, 4, 5})
    for handle in approved, rejected, forgotten, undeliverable:
        print(handle.result())
