"""Runs the shop during incidents, and checks its jobs against the ledger."""

import collections
import contextlib
import random
import uuid
from pathlib import Path
from typing import Any

from balancer import start_balancer
from orders import Orders
from proxy import Proxy
from servers import Servers, Violation, until
from workers import LANGUAGES, Workers

#: The effects that a job of each kind has had when it succeeds.
EFFECTS = {"send": ["send"], "order": ["reserve", "charge", "ship"], "block": ["block"], "ask": ["ask"]}


class Drill:
    def __init__(self, stack: contextlib.ExitStack, binary: Path, directory: Path, needs: set[str], seed: int) -> None:
        self.random = random.Random(seed)
        self.retention_ms = 3_600_000
        #: Whether an incident that needs a person lasts until its alert has arrived.
        self.awaits_alerts = False
        self.servers = Servers(stack, binary, directory, needs)
        nodes = self.servers.nodes
        entries = [(node.http, node.native) for node in nodes]
        if "balancer" in needs:
            entries = [start_balancer(stack, directory, nodes)]
        self.proxies = [Proxy(http) for http, _ in entries] if "proxy" in needs else []
        for proxy in self.proxies:
            stack.callback(proxy.shutdown)
        ports = [proxy.server_port for proxy in self.proxies] or [http for http, _ in entries]
        self.urls = [f"http://127.0.0.1:{port}" for port in ports]
        self.workers = Workers(directory, self.urls, [f"127.0.0.1:{native}" for _, native in entries])
        stack.callback(self.workers.close)
        self._orders = Orders(stack, self.servers, seed)
        self._confirmed: list[str] = []

    def job(self, language: str, kind: str, ms: int, **options: Any) -> dict[str, Any]:
        payload = ms if language == "rust" else {"ms": ms}
        return {"queue": language, "kind": kind, "payload": payload, "retention_ms": self.retention_ms, **options}

    def enqueue(self, jobs: list[dict[str, Any]]) -> None:
        for job in jobs:
            job["id"] = str(uuid.UUID(int=self.random.getrandbits(128), version=4))
            self.servers.request("POST", "/jobs", job)
            self._confirmed.append(job["id"])

    def open_shop(self) -> None:
        """Starts a workload that goes on for about ten seconds, and returns while jobs of all languages run."""
        until("all workers are connected", lambda: len(self.servers.request("GET", "/workers")) >= len(LANGUAGES))
        for language in LANGUAGES:
            self.servers.request("PUT", f"/schedules/{language}", {"every_ms": 2_000, **self.job(language, "send", 10)})
            nodes = {"a": self.job(language, "order", 3_000), "b": self.job(language, "send", 500, after=["a"])}
            self.servers.request("POST", "/workflows", {"name": language, "nodes": nodes})
        self._orders.place(self.retention_ms)
        for delay_ms in [*range(9_000, 0, -1_500), 0, 0]:
            for language in LANGUAGES:
                kinds = [("send", 20), ("send", 1), ("order", 20)]
                self.enqueue([self._delayed(language, kind, attempts, delay_ms) for kind, attempts in kinds])

    def _delayed(self, language: str, kind: str, attempts: int, delay_ms: int) -> dict[str, Any]:
        return self.job(language, kind, self.random.randrange(2_000, 5_000), max_attempts=attempts, delay_ms=delay_ms)

    def check(self) -> int:
        """Waits until all work has ended, and returns the number of jobs. Raises `Violation` with all findings."""
        for language in LANGUAGES:
            self.servers.request("POST", f"/schedules/{language}/pause")
            until(f"workflow {language} succeeds", lambda: self._state(f"/workflows/{language}") == "succeeded")  # noqa: B023
        until("all jobs have ended", lambda: all(job["state"] in ("succeeded", "dead") for job in self._jobs()))
        jobs = {job["id"]: job for job in self._jobs()}
        ledger, ended = self.read_ledger()
        findings = [f"the confirmed job {id} is missing" for id in self._confirmed if id not in jobs]
        has_crashes = any(job["kind"] == "crash" for job in jobs.values())
        for id, job in jobs.items():
            about = f"{job['queue']} {job['kind']} {id}"
            findings += [f"{about}: {finding}" for finding in _findings(job, ledger[id], ended, has_crashes)]
        findings += self._orders.check()
        if findings:
            raise Violation("\n".join(findings))
        return len(jobs)

    def await_alert(self) -> None:
        if self.awaits_alerts:
            until("an alert arrives", lambda: self.servers.receiver.messages)

    def check_alerts(self, needs_person: bool) -> None:
        """Repairs what is left, and expects one message at the beginning and one at the end, or none at all."""
        receiver = self.servers.receiver
        if needs_person:
            self.await_alert()
        self.servers.request("PUT", "/namespaces/default", {"max_bytes": None})
        for language in LANGUAGES:
            self.servers.request("POST", f"/queues/{language}/dead/delete")
        until("every alert has ended", lambda: receiver.keys("began") == receiver.keys("ended"))
        if len(receiver.messages) != 2 * needs_person:
            raise Violation("\n".join(["unexpected messages:", *(it["text"] for it in receiver.messages)]))

    def read_ledger(self) -> tuple[dict[str, list[tuple[str, int]]], set[int]]:
        """Returns the effects of each job with their processes, and the processes that crashed or were killed."""
        ledger: dict[str, list[tuple[str, int]]] = collections.defaultdict(list)
        for line in self.workers.ledger.read_text().splitlines():
            id, effect, pid = line.split()
            ledger[id].append((effect, int(pid)))
        crashed = {pid for lines in ledger.values() for effect, pid in lines if effect == "crash"}
        return ledger, self.workers.killed | crashed

    def _state(self, path: str) -> str:
        return str(self.servers.request("GET", path)["state"])

    def _jobs(self) -> list[dict[str, Any]]:
        pages = [self.servers.request("GET", f"/jobs?queue={language}&limit=1000") for language in LANGUAGES]
        return [job for page in pages for job in page["jobs"]]


def _findings(job: dict[str, Any], lines: list[tuple[str, int]], ended: set[int], has_crashes: bool) -> list[str]:
    """`ended` has the processes that crashed or were killed."""
    if job["kind"] == "crash":
        return [] if job["state"] == "dead" else ["it is not dead"]
    findings = []
    # A job with more attempts must outlive its neighbours' crashes.
    # An aborting Node process can still receive a job, and cannot report that it never began it.
    may_be_lost = lines[-1][1] in ended if lines else has_crashes and job["queue"] == "typescript"
    may_be_dead = job["max_attempts"] == 1 and may_be_lost
    if job["state"] == "dead" and not may_be_dead:
        findings.append(f"it is dead through no fault of its own: {job['reason']}")
    for effect in EFFECTS[job["kind"]]:
        pids = [pid for found, pid in lines if found == effect]
        if job["state"] == "succeeded" and not pids:
            findings.append(f"it has succeeded without the effect {effect}")
        if not ended.issuperset(pids[:-1]):
            findings.append(f"the effect {effect} was repeated although its process lived")
    return findings
