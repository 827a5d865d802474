"""The jobs that `make_suspended.py` stores with a release, and that `test_suspended.py` finishes.

The workers in `suspended/` have the same handlers in each language. Each step appends its `step_key` to the file
`ledger`. Stored jobs replay these handlers, so only add to them.
"""

import json
import shutil
import urllib.request
from pathlib import Path
from typing import NamedTuple

from pages import RUST_PROGRAMS, until

FOLDER = Path(__file__).with_name("suspended")
WORKERS = {"python": "windlass-worker worker:jobs", "typescript": "node worker.mjs", "rust": f"{RUST_PROGRAMS}/suspended"}
_opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Case(NamedTuple):
    kind: str
    # The signals before and after the upgrade. Each is sent when the job is suspended at its wait.
    before: list[str]
    after: list[str]
    result: str
    # The step keys of all effects, without the job's id.
    effects: list[str]


def turns(loop, *steps):
    return [f"{step}@{loop}:{turn}" for step in steps for turn in range(3)]


CASES = {
    "step won": Case("race_step", [], ["go"], "check", ["check", "took-check", "finish-check"]),
    "signal won": Case("race_step", [], ["go"], "approved", ["check", "took-approved", "finish-approved"]),
    "open race": Case("race_waits", [], ["yes", "go"], "yes", ["ask", "took-yes", "finish-yes"]),
    "decided race": Case("race_waits", ["yes"], ["go"], "yes", ["ask", "took-yes", "finish-yes"]),
    "loop": Case("loop", ["paid-a-0"], ["paid-a-1", "paid-a-2"], "2", turns("a", "charge-a", "ship-a")),
    "parallel loops": Case(
        "loops",
        ["paid-a-0"],
        ["paid-b-0", "paid-b-1", "paid-a-1", "paid-a-2", "paid-b-2"],
        "2 2",
        turns("a", "charge-a", "ship-a") + turns("b", "charge-b", "ship-b"),
    ),
    "caught failure": Case("caught", [], ["go"], "invoice", ["took-invoice", "finish-invoice"]),
    "saved failure": Case("tried", [], ["go"], "invoice", ["charge", "took-invoice", "finish-invoice"]),
    "children": Case("parent", [], [], "ada 1, bob 2, eve 3", ["between", "finish"]),
}


class Deployment:
    """A server on the data directory `store`, and its workers."""

    def __init__(self, shell, wrapper=""):
        self.shell = shell
        for name in "worker.py", "worker.mjs":
            shutil.copy(FOLDER / name, shell.folder)
        self.server = shell.start(f"exec {wrapper} windlass server --data-dir store", shell.http)

    def start_worker(self, queue, defaults=""):
        return self.shell.start(f"QUEUE={queue} DEFAULTS={defaults} exec {WORKERS[queue.partition('-')[0]]}")

    def request(self, path, body=None):
        data = None if body is None else json.dumps(body).encode()
        with _opener.open(f"http://127.0.0.1:{self.shell.http}/api/v1{path}", data) as response:
            return json.load(response)

    def until(self, job, check):
        def passes():
            state = self.request(f"/jobs/{job}")["state"]
            assert state not in ("dead", "retrying"), describe()
            return check(state)

        def describe():
            logs = "".join(process.log() for process in self.shell.started)
            return f"{self.request(f'/jobs/{job}')}\n{self.request(f'/jobs/{job}/steps')}\n{logs}"

        until(passes, describe)

    def until_suspended(self, job, wait=None):
        def has_wait():
            return wait is None or wait in (step["name"] for step in self.request(f"/jobs/{job}/steps")["steps"])

        self.until(job, lambda state: state == "scheduled" and has_wait())

    def signal(self, job, name):
        self.request(f"/jobs/{job}/signals/{name}", name)

    def answer(self, job, waits):
        for wait in waits:
            self.until_suspended(job, wait)
            self.signal(job, wait)

    def ledger(self):
        """Returns the pairs of a job's id and an effect."""
        return [tuple(line.split(":", 1)) for line in (self.shell.folder / "ledger").read_text().splitlines()]
