"""The part of a load process of bench/workflows that is the same for Windlass and DBOS.

The process reads one JSON request per line from stdin, and writes one response per line to stdout."""

import json
import sys
import time
from collections.abc import Callable
from typing import NamedTuple, Protocol

# The interval at which a load asks whether all workflows have ended.
POLL_S = 0.02
TIMEOUT_S = 60


class Load(Protocol):
    """Workflow number `n` starts with the value `n`, and each of its `length` links adds one."""

    def run_one(self, form: str, length: int) -> int:
        """Runs workflow number 0, and returns its result."""

    def run_many(self, form: str, length: int, count: int) -> Callable[[], list[int]]:
        """Runs `count` workflows to their end, and returns a function that reads their stored results."""


class Settings(NamedTuple):
    url: str
    processes: int


def settings() -> Settings:
    return Settings(sys.argv[1], int(sys.argv[2]))


def wait_until(done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not done():
        if time.monotonic() > deadline:
            raise TimeoutError(f"the workflows have not ended within {TIMEOUT_S} s")
        time.sleep(POLL_S)


def serve(load: Load) -> None:
    """Answers requests until stdin is closed."""
    read_results: Callable[[], list[int]] = list
    print("null", flush=True)
    for line in sys.stdin:
        action, *arguments = json.loads(line)
        response: object = None
        if action == "one":
            response = load.run_one(*arguments)
        elif action == "many":
            read_results = load.run_many(*arguments)
        else:
            response = read_results()
        print(json.dumps(response), flush=True)
