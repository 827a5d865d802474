"""Erases the data of one customer after another, and checks that none of it can be read afterwards."""

import itertools
import threading
from typing import Any

from drill import Drill
from servers import until
from workers import LANGUAGES

SECONDS_BETWEEN_ERASURES = 30


class Erasures:
    def __init__(self, drill: Drill) -> None:
        self._drill, self._request = drill, drill.servers.request
        self.findings: list[str] = []

    def run(self, stop: threading.Event) -> None:
        for number in itertools.count():
            if stop.wait(SECONDS_BETWEEN_ERASURES):
                return
            self._erase(f"customer/{number}", self._enqueue(f"customer/{number}"))

    def _enqueue(self, subject: str) -> list[str]:
        """Gives a customer jobs that have finished, run and wait, and a message. Returns the ids of the jobs."""

        def enqueue(language: str, kind: str, ms: int, **options: Any) -> str:
            job = self._drill.job(language, kind, ms, subject=subject, **options)
            return str(self._request("POST", "/jobs", job)["id"])

        finished = [enqueue(language, "send", 0) for language in LANGUAGES]
        for id in finished:
            until(f"{id} has ended", lambda: self._request("GET", f"/jobs/{id}")["ended_at"])  # noqa: B023
        self._request("POST", "/messages/events.rust", {"kind": "send", "payload": 0, "subject": subject})
        waiting = [enqueue(language, "send", 0, delay_ms=3_600_000) for language in LANGUAGES]
        return finished + waiting + [enqueue(language, "order", 900) for language in LANGUAGES]

    def _erase(self, subject: str, ids: list[str]) -> None:
        path = f"/erasures/{self._request('POST', '/erasures', {'filter': f'subject:{subject}'})['id']}"
        until(f"{subject} is erased", lambda: self._request("GET", path)["state"] != "deleting")
        for id in ids:
            if subject in self._drill.servers.command("job", "get", id, "--json").stdout:
                self.findings.append(f"the job {id} of {subject} can be read after its erasure")

    def states(self) -> list[str]:
        """Returns the state of each erasure. A repeated request may have started two for one customer."""
        return [erasure["state"] for erasure in self._request("GET", "/erasures")]
