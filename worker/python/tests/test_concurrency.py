"""Concurrent enqueues and waits share their requests, and each call keeps its own outcome."""

import asyncio
import subprocess
import sys
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest
from proxy import CUT
from support import DEADLINE, running_worker, until

import windlass_queue._client.merger as _merger
import windlass_queue._client.watcher as _watcher
import windlass_queue._transport.node as _node
from windlass_queue import JobFailed, QueueFull, ResultGone, Unique, Unreachable, Windlass


def double(n: int) -> int:
    return 2 * n


def gather(calls):
    async def run():
        return await asyncio.gather(*calls, return_exceptions=True)

    return asyncio.run(run())


@pytest.fixture
def peak_connections(monkeypatch):
    """Returns the largest number of connections that one client has had open."""
    connect, sockets, peaks = _node.Node.connect, {}, {}

    def counting(node, timeout):
        sockets.setdefault(node, []).append(connection := connect(node, timeout))
        peaks[node] = max(peaks.get(node, 0), sum(it.fileno() >= 0 for it in sockets[node]))
        return connection

    monkeypatch.setattr(_node.Node, "connect", counting)
    return lambda jobs: peaks[jobs.server._nodes[0]]


class Gate:
    """Holds the enqueues that reach a proxy until the other calls have gathered behind them."""

    def __init__(self, proxy, jobs, count, then=lambda path, body: None):
        self._proxy, self._merger, self._count, self._then = proxy, jobs.server._merger, count, then
        self._is_open = False
        proxy.fault = self._hold

    def sizes(self):
        return [1] * len(self._proxy.bodies("/jobs")) + [len(it["jobs"]) for it in self._proxy.bodies("/jobs/batch")]

    def _hold(self, path, body):
        until(lambda: self._is_open or sum(self.sizes()) + sum(map(len, self._merger._pending.values())) >= self._count)
        self._is_open = True
        return self._then(path, body)


def test_twenty_thousand_enqueues_and_results_need_at_most_64_connections(server, peak_connections, monkeypatch):
    # On an overloaded machine, the server would spend all its time on renewed waits.
    monkeypatch.setattr(_watcher, "_HOLDS", (600, *_watcher._HOLDS[1:]))
    jobs = Windlass(server.url, timeout=DEADLINE)

    @jobs.many(max_jobs=1_000)
    def doubled(numbers: list[int]) -> list[int]:
        return [2 * n for n in numbers]

    async def run():
        handles = await asyncio.gather(*map(doubled.aenqueue, range(20_000)))
        results = asyncio.gather(*(handle.aresult(10 * DEADLINE) for handle in handles))
        watcher = jobs.server._watcher
        await asyncio.to_thread(until, lambda: sum(map(len, list(watcher._requests.values()))) > 10_000)
        with await asyncio.to_thread(urllib.request.urlopen, f"{server.url}/healthz") as health:
            assert health.status == 200
        # Without a supervisor, the worker's heartbeats compete with this load.
        async with jobs.worker(lease="10m"):
            return await results

    assert asyncio.run(run()) == list(range(0, 40_000, 2))
    assert peak_connections(jobs) <= 64


@pytest.mark.parametrize("in_threads", [False, True])
def test_concurrent_enqueues_are_merged_and_get_their_own_handles(proxy, server, in_threads):
    jobs = Windlass(proxy.url, timeout=DEADLINE)
    queues = [jobs.job(kind=name, queue=name)(double) for name in "ab"]
    gate = Gate(proxy, jobs, 100)
    if in_threads:
        with ThreadPoolExecutor(100) as threads:
            handles = list(threads.map(lambda n: queues[n % 2].enqueue(n), range(100)))
    else:
        handles = gather(queues[n % 2].aenqueue(n) for n in range(100))
    assert len(gate.sizes()) <= 6
    stored = {job["id"]: (job["queue"], job["payload"]["n"]) for queue in "ab" for job in server.jobs(queue)}
    assert stored == {handle.id: ("ab"[n % 2], n) for n, handle in enumerate(handles)}


def test_lone_enqueue_and_result_start_no_thread(server, monkeypatch):
    job_type = Windlass(server.url, timeout=DEADLINE).job(double)
    monkeypatch.delattr(threading.Thread, "start")
    with pytest.raises(TimeoutError, match="it is ready"):
        job_type.enqueue(1).result(0.01)


def test_refused_job_does_not_fail_those_that_it_was_merged_with(proxy, server):
    jobs = Windlass(proxy.url, timeout=DEADLINE)
    job_type = jobs.job(double)
    refusing, keyed = job_type.using(unique=Unique(on_conflict="refuse")), job_type.using(idempotency_key="k")
    unique = job_type.using(unique=Unique())
    refusing.enqueue(-1)
    proxy.requests.clear()
    Gate(proxy, jobs, 55)
    calls = [*map(job_type.aenqueue, range(50)), refusing.aenqueue(-1)]
    outcomes = gather([*calls, keyed.aenqueue(50), keyed.aenqueue(50), unique.aenqueue(51), unique.aenqueue(51)])
    assert [n for n, it in enumerate(outcomes) if isinstance(it, Exception)] == [50]
    assert outcomes[50].code == "conflict"
    for pair in (outcomes[51:53], outcomes[53:]):
        assert (pair[0].id, sorted(it.duplicate for it in pair)) == (pair[1].id, [False, True])
    assert sorted(job["payload"]["n"] for job in server.jobs()) == list(range(-1, 52))


def test_merged_jobs_fill_a_queue_up_to_its_limit(jobs, server):
    jobs.limit_length("default", max_length=37)
    jobs.apply()
    outcomes = gather(map(jobs.job(double).aenqueue, range(100)))
    refusals = {id(it): it.handles for it in outcomes if isinstance(it, QueueFull)}
    assert (len(server.jobs()), list(refusals.values())) == (37, [[None]] * 63)


def test_merged_request_is_small_and_is_safe_to_repeat(proxy, server):
    jobs, cuts = Windlass(proxy.url, timeout=DEADLINE), [CUT]
    job_type = jobs.job(kind="store")(lambda text: None)
    gate = Gate(proxy, jobs, 30, lambda path, body: cuts.pop() if cuts and path == "/jobs/batch" else None)
    handles = gather(job_type.aenqueue("x" * 100_000) for _ in range(30))
    assert (max(gate.sizes()), cuts) == (5, [])
    assert (len(server.jobs()), any(handle.duplicate for handle in handles)) == (30, False)


def test_later_call_does_not_fail_at_the_timeout_of_an_earlier_one(jobs, monkeypatch):
    merger, sent = jobs.server._merger, []
    old, recent = (_merger._Pending(data, is_async=False) for data in (b"old", b"recent"))
    old.since -= DEADLINE

    def post(request, jobs, **_):
        sent.append(jobs)
        if b"old" in jobs:
            raise Unreachable("no response")
        return [{"id": "stored"}]

    monkeypatch.setattr(_merger, "post_jobs", post)
    merger._send([old, recent])
    assert (recent.wait(), sent) == ({"id": "stored"}, [[b"old", b"recent"], [b"recent"]])
    with pytest.raises(Unreachable):
        old.wait()


def test_call_that_is_cancelled_before_its_request_enqueues_nothing(proxy, server):
    job_type, gate = Windlass(proxy.url, timeout=DEADLINE).job(double), threading.Event()
    proxy.fault = lambda path, body: gate.wait(DEADLINE) and None

    async def run():
        tasks = []
        for n in range(4):
            tasks.append(asyncio.create_task(job_type.aenqueue(n)))
            await asyncio.to_thread(until, lambda: len(proxy.requests) >= min(len(tasks), 2))
        tasks[2].cancel()
        await asyncio.wait([tasks[2]])
        gate.set()
        await asyncio.wait(tasks)

    asyncio.run(run())
    assert sorted(job["payload"]["n"] for job in server.jobs()) == [0, 1, 3]


def test_threads_can_enqueue_after_the_main_thread_has_ended(server):
    script = f"""
import threading
from windlass_queue import Windlass
job_type = Windlass({server.url!r}, timeout={DEADLINE}).job(kind="work")(lambda: None)
def enqueue():
    threading.main_thread().join()
    for _ in range(10):
        job_type.enqueue()
for _ in range(10):
    threading.Thread(target=enqueue).start()
"""
    subprocess.run([sys.executable, "-c", script], check=True, timeout=2 * DEADLINE)
    assert len(server.jobs()) == 100


def test_waiting_threads_share_few_connections(jobs, peak_connections):
    job_type = jobs.job(double)
    handles = jobs.enqueue_many(map(job_type.job, range(200)))
    with ThreadPoolExecutor(200) as threads:
        results = threads.map(lambda handle: handle.status() and handle.result(DEADLINE), handles)
        until(lambda: sum(map(len, list(jobs.server._watcher._requests.values()))) == 196)
        with running_worker(jobs):
            assert list(results) == list(range(0, 400, 2))
    assert peak_connections(jobs) <= 64


def test_each_waiting_call_gets_its_own_outcome(proxy):
    jobs = Windlass(proxy.url, timeout=DEADLINE)
    job_type = jobs.job(double)
    done, cancelled, delayed = (job_type.using(delay=delay).enqueue(4) for delay in (0, "1h", "1h"))
    cancelled.cancel()
    elsewhere = job_type.handle(job_type.using(queue="other").enqueue(5).id)
    missing, shouted = job_type.handle("00000000-0000-4000-8000-000000000000"), job_type.handle(done.id.upper())
    with running_worker(jobs, queues=["default", "other"]):
        waits = [it.aresult(DEADLINE) for it in (done, done, shouted, elsewhere, cancelled, missing)]
        outcomes = gather([*waits, delayed.aresult(0.1)])
    assert outcomes[:4] == [8, 8, 8, 10]
    assert [type(it) for it in outcomes[4:]] == [JobFailed, ResultGone, TimeoutError]
    assert "it is scheduled" in str(outcomes[6])
    assert not any(path.startswith(f"/jobs/{done.id}") for path, _ in proxy.requests)


@pytest.mark.parametrize("waiting", [10, 100])
def test_new_wait_does_not_queue_behind_long_ones(jobs, monkeypatch, waiting):
    monkeypatch.setattr(_watcher.Watcher, "_jobs_max", 20)
    monkeypatch.setattr(_watcher, "_SMALL_JOBS_MAX", 15)
    monkeypatch.setattr(_watcher, "REQUESTS_MAX", 5)
    monkeypatch.setattr(_watcher, "_HOLDS", (600, 600, 600, 0.05))
    job_type = jobs.job(double)

    async def run():
        tasks = []
        for handle in jobs.enqueue_many([job_type.using(delay="1h").job(0)] * waiting):
            tasks.append(asyncio.create_task(handle.aresult()))
            await asyncio.sleep(0.005)
        async with jobs.worker():
            for n in range(3):
                assert await asyncio.wait_for((await job_type.aenqueue(n)).aresult(), DEADLINE) == 2 * n

    asyncio.run(run())


@pytest.mark.parametrize("fault", [(405, {"code": "method_not_allowed", "detail": ""}), (404, b""), (200, b"[]")])
def test_results_are_polled_if_the_server_cannot_wait_for_many(proxy, peak_connections, fault):
    jobs = Windlass(proxy.url, timeout=DEADLINE)
    handles = jobs.enqueue_many(map(jobs.job(double).job, range(70)))
    proxy.fault = lambda path, body: fault if path == "/jobs/wait" else None
    with running_worker(jobs):
        assert gather(handle.aresult(DEADLINE) for handle in handles) == list(range(0, 140, 2))
    assert 1 <= len(proxy.bodies("/jobs/wait")) <= _watcher.REQUESTS_MAX
    assert peak_connections(jobs) <= 64


def test_waits_continue_after_a_restart_of_the_server(start_server, tmp_path):
    server = start_server(store=("--data-dir", tmp_path / "data"))
    jobs = Windlass(server.url, timeout=DEADLINE)
    handles = jobs.enqueue_many(map(jobs.job(retention="1h")(double).job, range(10)))
    with ThreadPoolExecutor(1) as thread:
        results = thread.submit(gather, [handle.aresult(2 * DEADLINE) for handle in handles])
        until(lambda: jobs.server._watcher._requests)
        server.kill()
        server.start()
        with running_worker(jobs):
            assert results.result() == list(range(0, 20, 2))


def test_ending_a_call_takes_linear_time_in_its_jobs(jobs, monkeypatch):
    checks = []
    monkeypatch.setattr("windlass_queue._core.RunningJob.can_notice_stop", lambda job: checks.append(job) or False)

    @jobs.many(max_jobs=100, max_wait="1m", retention="1h")
    def ignore(numbers: list[int]) -> None: ...

    handles = jobs.enqueue_many(map(ignore.job, range(100)))
    with running_worker(jobs):
        handles[-1].result(DEADLINE)
    assert len(checks) == 100


def test_blocking_result_on_the_loop_of_a_worker_gets_one_warning(jobs, caplog):
    job_type = jobs.job(retention="1h")(double)

    async def main():
        async with jobs.worker():
            handle = await job_type.aenqueue(1)
            await handle.aresult(DEADLINE)
            await asyncio.to_thread(handle.result)
            assert "blocks the event loop" not in caplog.text
            assert [handle.result(), handle.result()] == [2, 2]

    asyncio.run(main())
    assert caplog.text.count("blocks the event loop") == 1
