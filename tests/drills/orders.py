"""Places, approves and cancels orders during a drill, and checks what the services have done for them."""

import collections
import contextlib
import dataclasses
import random
import time
import uuid
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

from servers import Conflict, Servers, Violation, until
from services import Services

QUEUE = "orders"
#: When an order is cancelled: never, at a random time, or while a service has had its effect and not yet responded.
CANCELLATIONS = (None, None, "at random", "at random", "charge", "ship")
#: The signal that an order gets. Without one, its wait times out.
DECISIONS = ("approved", "approved", "approved", "rejected", None)
#: The time over which the orders begin, in seconds.
SPREAD = 6


@dataclasses.dataclass(frozen=True)
class Order:
    cancellation: str | None
    decision: str | None


class Orders:
    """Has one order for each pair of a cancellation and a decision. The id of its job identifies it."""

    def __init__(self, stack: contextlib.ExitStack, servers: Servers, seed: int) -> None:
        self.services = Services(seed)
        stack.callback(self.services.shutdown)
        self.services.on_effect = self._cancel_during
        self._servers, self._random = servers, random.Random(f"orders {seed}")
        self._orders: dict[str, Order] = {}
        self._threads = stack.enter_context(ThreadPoolExecutor(2 * len(CANCELLATIONS) * len(DECISIONS)))
        self._requests: list[Future[None]] = []

    def place(self, retention_ms: int) -> None:
        """Enqueues all orders, and then sends their decisions and cancellations in the background."""
        for order in (Order(cancellation, decision) for cancellation in CANCELLATIONS for decision in DECISIONS):
            id, begin = str(uuid.UUID(int=self._random.getrandbits(128), version=4)), self._random.uniform(0, SPREAD)
            self._orders[id] = order
            if self._random.random() < 0.15:
                self.services.broken.add((self._random.choice(["charge", "ship", "ship"]), id))
            job = {"id": id, "queue": QUEUE, "kind": "fulfil", "payload": {"services": self.services.url}}
            self._servers.request("POST", "/jobs", job | {"delay_ms": int(begin * 1000), "retention_ms": retention_ms})
            actions = [f"signals/{order.decision}"] if order.decision else []
            for action in actions + ["cancel"] * (order.cancellation == "at random"):
                self._requests.append(self._threads.submit(self._send, id, action, begin + self._random.uniform(-1, 3)))

    def _send(self, id: str, action: str, delay: float = 0) -> None:
        time.sleep(max(delay, 0))
        with contextlib.suppress(Conflict):  # The order has ended.
            self._servers.request("POST", f"/jobs/{id}/{action}?queue={QUEUE}", {} if "/" in action else None)

    def _cancel_during(self, effect: str, id: str) -> None:
        if self._orders[id].cancellation == effect:
            self._send(id, "cancel")

    def check(self, needs_all_endings: bool = True) -> list[str]:
        """Waits until all orders have ended, and returns the findings."""
        for request in self._requests:
            request.result()
        until("all orders have ended", lambda: all(job["ended_at"] for job in self._jobs().values()))
        # A list can omit a job while its end is being committed. An order that stays away is reported below.
        with contextlib.suppress(Violation):
            until("all orders are listed", lambda: self._orders.keys() <= self._ended())
        jobs, findings = self._jobs(), []
        endings: collections.Counter[tuple[str, ...]] = collections.Counter()
        for id, order in self._orders.items():
            effects = [effect for effect in ("charge", "ship", "refund") for _ in self.services.keys[effect, id]]
            if id not in jobs:
                findings.append(f"the confirmed order {id} is missing")
                continue
            findings += [f"order {id}: {finding}" for finding in _findings(order, jobs[id], effects)]
            endings[jobs[id]["state"], *effects] += 1
        for ending in (
            ("succeeded", "charge", "ship"),
            ("succeeded", "charge", "refund"),
            ("cancelled", "charge", "refund"),
        ):
            if needs_all_endings and not endings[ending]:
                findings.append(f"no order is {ending[0]} after {' and '.join(ending[1:])}, only {dict(endings)}")
        return findings

    def _ended(self) -> set[str]:
        return {id for id, job in self._jobs().items() if job["ended_at"]}

    def _jobs(self) -> dict[str, dict[str, Any]]:
        return {job["id"]: job for job in self._servers.request("GET", f"/jobs?queue={QUEUE}&limit=1000")["jobs"]}


def _findings(order: Order, job: dict[str, Any], effects: list[str]) -> list[str]:
    findings = []
    if effects not in ([], ["charge", "ship"], ["charge", "refund"]):
        findings.append(f"it is {job['state']} with the effects {', '.join(effects)}")
    if "ship" in effects and order.decision != "approved":
        findings.append("it was shipped without an approval")
    if job["state"] != "succeeded" and not (job["state"] == "cancelled" and order.cancellation):
        findings.append(f"it is {job['state']}: {job['reason']}")
    return findings
