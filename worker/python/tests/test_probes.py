"""The probes of a worker, and a blocked event loop."""

import contextlib
import http.client
import os
import signal
import socket
import time

import pytest
from apps import sample
from support import DEADLINE, running_worker, started, until

from windlass_queue import Windlass

SAMPLE = "apps.sample:jobs"

pytestmark = pytest.mark.usefixtures("sample_uses_the_server")


@pytest.fixture
def address():
    """The port stays reserved, but a listener can share it."""
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


def probe(address):
    def status(path):
        with contextlib.suppress(ConnectionError), contextlib.closing(http.client.HTTPConnection(address)) as prober:
            prober.request("GET", path)
            return prober.getresponse().status

    return status("/healthz"), status("/readyz")


def test_blocked_loop_fails_liveness_is_logged_and_listed_and_stops_fetching(
    server, start_worker, address, gate, trace
):
    worker = start_worker(server, SAMPLE, "--probe", address)
    until(lambda: probe(address) == (200, 200))
    sample.block_loop.enqueue(gate, trace)
    until(lambda: [(it["status"], it["free_slots"]) for it in server.request("GET", "/workers")] == [("blocked", 0)])
    assert probe(address) == (503, 503)
    assert "in block_loop" in worker.log()
    waiting = sample.wait_for.enqueue(gate, trace)
    until(lambda: "quiet or blocked" in str(server.job(waiting)))
    gate.touch()
    waiting.result(DEADLINE)
    until(lambda: probe(address) == (200, 200))


def test_long_job_and_outage_keep_the_worker_live(server, start_worker, address, gate, trace):
    start_worker(server, SAMPLE, "--isolate", WINDLASS_PROBE=address)
    sample.wait_for.enqueue(gate, trace)
    started(trace)
    time.sleep(4)
    assert probe(address)[0] == 200
    server.kill()
    until(lambda: probe(address) == (200, 503))


def test_worker_inside_an_application_frees_its_port(jobs, address):
    jobs.job(kind="nothing")(lambda: None)
    with running_worker(jobs, probe=address):
        until(lambda: probe(address) == (200, 200))
    assert probe(address) == (None, None)
    with pytest.raises(ValueError, match="HOST:PORT"):
        jobs.worker(probe="7430")


def test_quiet_worker_stays_quiet_when_its_process_is_replaced(server, start_worker):
    start_worker(server, SAMPLE, "--name", "one")
    [first] = until(lambda: server.request("GET", "/workers"))
    server.request("PUT", "/workers/one/limit", {"concurrency": 0})
    os.kill(first["pid"], signal.SIGKILL)
    [second] = until(lambda: [it for it in server.request("GET", "/workers") if it["pid"] != first["pid"]])
    assert second["status"] == "quiet"


def test_workers_of_one_process_share_the_port(server, address):
    first, second = (Windlass(url, timeout="100ms") for url in (server.url, "http://127.0.0.1:1"))
    for app in first, second:
        app.job(kind="k")(lambda: None)
    with running_worker(first, probe=address):
        until(lambda: probe(address) == (200, 200))
        with running_worker(second, probe=address, stop_timeout=0):
            assert probe(address) == (200, 503)
        assert probe(address) == (200, 200)


def test_idle_processes_show_all_their_slots(server, start_worker):
    start_worker(server, SAMPLE, "--processes", "2", "--concurrency", "5")
    until(lambda: [it["free_slots"] for it in server.request("GET", "/workers")] == [5, 5])
