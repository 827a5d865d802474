"""Runs the same jobs as plain jobs, in one group, or as a batch of a workflow, through the HTTP API."""

import contextlib
import http.client
import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from .peers import Missing

FORMS = {"plain": "plain jobs", "group": "jobs in one group", "batch": "a batch with a callback"}
ADD_JOBS = 1_000
FETCH_JOBS = 100
PRODUCERS = 2
WORKERS = 8
TIMEOUT_S = 90


class Api:
    """One connection to the HTTP API. The server closes it after five idle seconds, so rare calls need `reconnects`."""

    def __init__(self, port: int, reconnects: bool = False) -> None:
        self.reconnects = reconnects
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)

    def close(self) -> None:
        self.connection.close()

    def call(self, method: str, path: str, body: object = None) -> Any:
        encoded = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        self.connection.request(method, "/api/v1" + path, encoded)
        response = self.connection.getresponse()
        text = response.read()
        if self.reconnects:
            # The next request opens it again.
            self.connection.close()
        if response.status >= 300:
            raise Missing(f"{method} {path}: {response.status} {text.decode()}")
        return json.loads(text)


class Run:
    """One measurement on an empty server. `jobs` is a multiple of `ADD_JOBS`."""

    def __init__(self, port: int, form: str, jobs: int) -> None:
        self.port, self.form, self.jobs = port, form, jobs
        self.acknowledged: list[str] = []
        self.done = threading.Event()

    def produce(self, requests: int) -> None:
        job = {"queue": "work", "kind": "noop", "payload": "x" * 100}
        if self.form == "group":
            job["group"] = "one"
        body = json.dumps({"jobs": [job] * ADD_JOBS}).encode()
        path = "/workflows/bench/nodes/work/jobs" if self.form == "batch" else "/jobs/batch"
        with contextlib.closing(Api(self.port)) as api:
            for _ in range(requests):
                api.call("POST", path, body)

    def work(self) -> None:
        fetch = {"queues": ["work"], "count": FETCH_JOBS, "wait_ms": 200}
        try:
            with contextlib.closing(Api(self.port)) as api:
                while not self.done.is_set() and len(self.acknowledged) < self.jobs:
                    fetched = api.call("POST", "/fetch", fetch)
                    fetch["worker"] = fetched["worker"]
                    if reports := [{"id": job["id"], "lease": job["lease"], "ack": {}} for job in fetched["jobs"]]:
                        api.call("POST", "/reports", {"reports": reports})
                        self.acknowledged.extend(job["id"] for job in fetched["jobs"])
        finally:
            self.done.set()

    def seconds(self) -> float:
        """Returns the time until the last acknowledgement, or for a batch until its callback has been fetched."""
        with contextlib.closing(Api(self.port, reconnects=True)) as api, ThreadPoolExecutor(PRODUCERS + WORKERS) as pool:
            began = time.monotonic()
            try:
                workers = [pool.submit(self.work) for _ in range(WORKERS)]
                if self.form == "batch":
                    callback = {"kind": "report", "queue": "callback", "after": [{"node": "work", "as": "counts"}]}
                    nodes = {"work": {"batch": {"results": False}}, "report": callback}
                    api.call("POST", "/workflows", {"name": "bench", "nodes": nodes})
                requests = range(self.jobs // ADD_JOBS)
                list(pool.map(self.produce, [len(requests[number::PRODUCERS]) for number in range(PRODUCERS)]))
                if self.form == "batch":
                    api.call("POST", "/workflows/bench/nodes/work/close")
                self.done.wait(TIMEOUT_S)
            finally:
                self.done.set()
            if self.form == "batch" and len(self.acknowledged) >= self.jobs:
                self.check_callback(api)
            elapsed = time.monotonic() - began
            for worker in workers:
                worker.result()
            self.check_counts(api)
            return elapsed

    def check_callback(self, api: Api) -> None:
        fetched = api.call("POST", "/fetch", {"queues": ["callback"], "count": 2})["jobs"]
        payloads = [job["payload"] for job in fetched]
        if payloads != [{"counts": {"total": self.jobs, "succeeded": self.jobs, "dead": 0, "cancelled": 0}}]:
            raise Missing(f"the callbacks of a batch of {self.jobs} jobs had the payloads {payloads}")

    def check_counts(self, api: Api) -> None:
        succeeded = sum(queue["succeeded_total"] for queue in api.call("GET", "/queues"))
        runs, distinct = len(self.acknowledged), len(set(self.acknowledged))
        if not self.jobs == runs == distinct == succeeded:
            raise Missing(f"of {self.jobs} jobs, {distinct} ran in {runs} runs, and the server counts {succeeded}")
