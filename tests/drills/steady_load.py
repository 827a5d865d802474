"""Keeps the shop busy for as long as a long run lasts, and checks its jobs against the ledger."""

import collections
import contextlib
import itertools
import random
import threading
import time
import uuid
from typing import Any

from drill import EFFECTS, Drill
from orders import Orders
from servers import until
from workers import LANGUAGES

#: How long workflows, messages and the jobs without the default retention are kept.
RETENTION_MS = 600_000
#: The retention of each language's queue. Python reaches its size within the first hour, and Rust has the default.
RETENTIONS = {
    "python": {"dead_ms": RETENTION_MS, "max_bytes": 2 << 20},
    "typescript": dict.fromkeys(("succeeded_ms", "cancelled_ms", "dead_ms"), RETENTION_MS),
    "rust": {"dead_ms": RETENTION_MS},
}
SECONDS_BETWEEN_ORDERS = 120
SECONDS_BETWEEN_FOLLOWS = 3
#: The jobs for each language in one second, besides a workflow and a message.
KINDS = {language: ["send"] * 8 + ["order"] + ["ask"] * 3 * (language == "python") for language in LANGUAGES}


class SteadyLoad:
    def __init__(self, drill: Drill, seed: int) -> None:
        self._drill, self._request, self._seed = drill, drill.servers.request, seed
        self._random = random.Random(f"load {seed}")
        #: The kind of each confirmed job.
        self._confirmed: dict[str, str] = {}
        self._findings: list[str] = []
        drill.retention_ms = RETENTION_MS
        for queue, retention in RETENTIONS.items():
            self._request("PATCH", f"/queues/{queue}/settings", {"retention": retention})
        self._request("PUT", "/streams/events", {"topics": ["events.#"], "max_age_ms": RETENTION_MS})
        for language in LANGUAGES:
            self._request("PUT", f"/subscriptions/{language}", {"stream": "events", "topics": [f"events.{language}"]})
            self._request("PUT", f"/schedules/{language}", {"every_ms": 2_000, **drill.job(language, "send", 10)})

    def _id(self) -> str:
        return str(uuid.UUID(int=self._random.getrandbits(128), version=4))

    def _job(self, language: str, kind: str) -> dict[str, Any]:
        job = self._drill.job(language, kind, self._random.randrange(100), id=self._id())
        # Each group and unique key is used once, so whatever the server keeps of them accumulates.
        options = [{}, {"group": job["id"]}, {"unique": {"key": job["id"]}}, {"delay_ms": 30_000}]
        if self._random.random() < 0.5:
            del job["retention_ms"]  # The queue's retention applies.
        return job | self._random.choice(options)

    def enqueue(self, stop: threading.Event) -> None:
        due = time.monotonic()
        for language in itertools.cycle(LANGUAGES):
            for queue in LANGUAGES:
                jobs = [self._job(queue, kind) for kind in KINDS[queue]]
                self._request("POST", "/jobs/batch", {"jobs": jobs})
                self._confirmed |= {job["id"]: job["kind"] for job in jobs}
            send = self._drill.job(language, "send", 10)
            nodes = {"a": self._drill.job(language, "order", 30), "b": send | {"after": ["a"]}}
            self._request("POST", "/workflows", {"name": self._id(), "nodes": nodes, "retention_ms": RETENTION_MS})
            message = {"id": self._id(), "kind": "send", "payload": send["payload"]}
            self._request("POST", f"/messages/events.{language}", message)
            due += 1
            if stop.wait(max(due - time.monotonic(), 0)):
                return

    def place_orders(self, stop: threading.Event) -> None:
        for number in itertools.count():
            with contextlib.ExitStack() as stack:
                orders = Orders(stack, self._drill.servers, self._seed * 1_000_000 + number)
                orders.place(RETENTION_MS)
                self._findings += orders.check(needs_all_endings=False)
            if stop.wait(SECONDS_BETWEEN_ORDERS):
                return

    def follow(self, stop: threading.Event) -> None:
        for language in itertools.cycle(LANGUAGES):
            id = self._request("POST", "/jobs", self._drill.job(language, "send", 500, id=str(uuid.uuid4())))["id"]
            if "sent" not in (output := self._drill.servers.succeed("job", "follow", id)):
                self._findings.append(f"{language} send {id} has the output {output!r}")
            if stop.wait(SECONDS_BETWEEN_FOLLOWS):
                return

    def check(self) -> list[str]:
        """Waits until all work has ended, and returns the findings."""
        for language in LANGUAGES:
            self._request("POST", f"/schedules/{language}/pause")
        live = "/jobs?filter=state:ready,scheduled,retrying,running&limit=1"
        until("all jobs have ended", lambda: not self._request("GET", live)["jobs"])
        until("all workflows have ended", lambda: not self._request("GET", "/workflows?state=running")["workflows"])
        ledger, ended = self._drill.read_ledger()
        repeats: collections.Counter[str] = collections.Counter()
        for id, kind in self._confirmed.items():
            for effect in EFFECTS[kind]:
                pids = [pid for found, pid in ledger[id] if found == effect]
                repeats[effect] += len(pids[1:])
                if not pids:
                    self._findings.append(f"{kind} {id} lacks the effect {effect}")
                elif not ended.issuperset(pids[:-1]):
                    self._findings.append(f"{kind} {id}: the effect {effect} was repeated although its process lived")
        print(f"jobs: {len(ledger)} in the ledger, {len(self._confirmed)} checked, {repeats.total()} effects repeated")
        return self._findings
