"""An order is charged, waits for an approval, and is shipped. If it is not approved, it is refunded."""

from dataclasses import dataclass

from windlass_queue import TIMED_OUT, Dead, Windlass, WorkflowHandle, current_job
from windlass_queue.testing import windlass_server

jobs = Windlass(strict_values=True)
refunded: list[str] = []


@dataclass
class Decision:
    approved: bool
    by: str


@jobs.job
def charge(order: int) -> str:
    return f"receipt-{order}"


@jobs.job
def approve() -> str:
    decision = current_job().wait_for("decision", Decision, timeout="2d")
    if decision is TIMED_OUT:
        raise Dead("nobody decided within two days")
    if not decision.approved:
        raise Dead(f"{decision.by} rejected the order")
    return decision.by


@jobs.job(queue="depot")
def ship(receipt: str, approver: str) -> str:
    return f"shipped with {receipt}, approved by {approver}"


@jobs.job
def refund(receipt: str) -> None:
    refunded.append(receipt)


def place(order: int) -> WorkflowHandle:
    flow = jobs.workflow(f"order-{order}")
    receipt = flow.add(charge, order)
    approver = flow.add(approve).after(receipt)
    flow.add(ship, receipt, approver)
    flow.add(refund, receipt).after(approver, on="death")
    return flow.start()


def decide(order: int, decision: Decision) -> None:
    """The web application needs only the order's number."""
    jobs.workflow_handle(f"order-{order}").job("approve").signal("decision", decision)


with windlass_server() as server:
    approved, rejected, forgotten = place(1), place(2), place(3)
    server.run_all()
    decide(1, Decision(approved=True, by="Ada"))
    decide(2, Decision(approved=False, by="Bob"))
    server.run_all(raise_errors=False)
    assert approved.result("ship") == "shipped with receipt-1, approved by Ada"
    assert refunded == ["receipt-2"]

    server.advance("2d")
    server.run_all(raise_errors=False)
    assert refunded == ["receipt-2", "receipt-3"]
    for run in rejected, forgotten:
        # A dead workflow is kept until somebody retries or cancels it.
        assert run.wait().state == "dead"
        print(run.name, run.status().nodes["approve"].reason)
        run.cancel()
