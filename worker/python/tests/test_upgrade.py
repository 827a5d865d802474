"""Enqueues on an upgraded connection have the same outcomes as over HTTP, whatever happens to that connection."""

import asyncio
import contextlib
import dataclasses
import gc
import itertools
import multiprocessing
import subprocess
import sys
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import trustme
from hypothesis import given, settings
from hypothesis import strategies as st
from support import DEADLINE, until
from transports import Tunnel, reverse_proxy

from windlass_queue import QueueFull, Unique, Unreachable, Windlass, WindlassError
from windlass_queue._transport import race, upgrade

ADMIN_TOKEN = "the-admin-token-of-this-test-server"


def store(value: Any) -> None: ...


@pytest.fixture(params=["enqueue", "aenqueue"])
def enqueue(request):
    def call(job_type, value):
        return asyncio.run(job_type.aenqueue(value)) if request.param == "aenqueue" else job_type.enqueue(value)

    return call


@pytest.fixture
def connect(transports):
    """Returns the job type of a new client that has an upgraded connection."""
    return lambda url, timeout=DEADLINE, **options: transports.upgrade(Windlass(url, timeout=timeout, **options)).job(
        store
    )


@pytest.fixture
def tunnel(server):
    with contextlib.closing(Tunnel(server)) as tunnel:
        yield tunnel


def values_in(jobs, queue="default"):
    return sorted(
        job["payload"]["value"] for job in jobs.server.request("GET", f"/jobs?queue={queue}&limit=1000")["jobs"]
    )


def error_of(call, *arguments):
    with pytest.raises(WindlassError) as caught:
        call(*arguments)
    return caught.value


NAMES = st.text("ab-é 订", min_size=1, max_size=4).filter(str.strip)
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(),
    lambda values: st.lists(values, max_size=3) | st.dictionaries(st.text(), values, max_size=3),
    max_leaves=5,
)
OPTIONS = st.fixed_dictionaries(
    {},
    optional={
        "queue": st.sampled_from(["mail", "a/b", "full", "not plain"]),
        "priority": st.integers(-128, 127),
        "delay": st.just("1h"),
        "timeout": st.integers(1, 1000),
        "max_attempts": st.integers(1, 10_000),
        "backoff": st.sampled_from(["fixed:5s", "exp:1s:2:1h~20"]),
        "group": NAMES,
        "tags": st.lists(NAMES, max_size=2),
        "needs": st.just(["gpu"]),
        "headers": st.dictionaries(st.sampled_from(["a", "B", "windlass-unique"]), st.text(max_size=3)),
        "idempotency_key": st.sampled_from("abc"),
        "unique": st.builds(Unique, key=st.sampled_from("ab"), on_conflict=st.sampled_from(["skip", "refuse"])),
    },
)


def test_generated_jobs_have_the_same_outcomes_on_both_transports(server, transports, monkeypatch):
    clients, kinds_of_outcomes = {}, set()
    for name in "upgraded", "http":
        server.request("PUT", f"/namespaces/{name}")
        jobs = clients[name] = Windlass(f"{server.url}/n/{name}", timeout=DEADLINE)
        jobs.limit_length("full", max_length=0)
        jobs.apply()
    transports.upgrade(clients["upgraded"])
    transports.use_only_http()
    types = {(name, kind): jobs.job(kind=kind)(store) for name, jobs in clients.items() for kind in "ab"}

    def outcome(name, kind, value, options):
        try:
            handle = types[name, kind].using(**options).enqueue(value)
        except WindlassError as error:
            return type(error), str(error), {key: it for key, it in vars(error).items() if key != "handle"}
        finally:
            assert transports.used.pop() == name
        job = clients[name].server.request("GET", f"/jobs/{handle.id}?queue={handle.queue}")
        return "duplicate" if handle.duplicate else "new", {key: it for key, it in job.items() if key[-3:] != "_at"}

    @given(st.sampled_from("ab"), VALUES, OPTIONS)
    @settings(max_examples=150)
    def compare(kind, value, options):
        options = options if "idempotency_key" in options else {"id": uuid.uuid4(), **options}
        first, second = (outcome(name, kind, value, options) for name in clients)
        assert first == second
        kinds_of_outcomes.add(first[0] if len(first) == 2 else first[2]["code"])

    compare()
    assert kinds_of_outcomes >= {"new", "duplicate", "queue_full", "conflict", "idempotency_key_reused"}


def test_one_enqueue_asks_for_no_upgrade_and_a_lone_call_needs_no_thread(tunnel, transports, enqueue, monkeypatch):
    job_type = Windlass(tunnel.url, timeout=DEADLINE).job(store)
    job_type.enqueue(0)
    job_type.app.server.request("GET", "/queues")
    assert tunnel.upgrades == 0
    transports.upgrade(job_type.app)
    with monkeypatch.context() as patch:
        patch.setattr("windlass_queue._transport.frames.QUICK_WAIT", DEADLINE)
        patch.setattr(threading.Thread, "start", None)
        handles = [enqueue(job_type, n) for n in range(3)]
    assert (transports.used, tunnel.upgrades) == (["http"] + ["upgraded"] * 3, 1)
    assert [handle.status().payload["value"] for handle in handles] == [0, 1, 2]


def test_largest_frame_is_sent_and_a_larger_job_uses_http(server, connect, transports, enqueue):
    job_type = connect(server.url)
    enqueue(job_type, "")
    room = 16_384 - len(transports.frames[0])
    for size in room, room + 1:
        assert len(enqueue(job_type, "x" * size).status().payload["value"]) == size
    assert transports.used == ["upgraded", "upgraded", "http"]


@pytest.mark.parametrize("in_threads", [False, True])
def test_merged_jobs_share_a_frame_and_keep_their_own_outcomes(server, connect, transports, in_threads):
    job_type, values = connect(server.url), itertools.count()
    job_type.using(unique=Unique(key="a")).enqueue(-1)
    types = [job_type] * 20 + [job_type.using(unique=Unique(key="a", on_conflict="refuse"))]
    stored = {}

    async def gather(calls):
        return await asyncio.gather(*(it.aenqueue(value) for it, value in calls), return_exceptions=True)

    def has_merged():
        calls = list(zip(types, values, strict=False))
        if in_threads:
            with ThreadPoolExecutor(len(calls)) as threads:
                outcomes = [it.exception() or it.result() for it in [threads.submit(it.enqueue, n) for it, n in calls]]
        else:
            outcomes = asyncio.run(gather(calls))
        assert outcomes.pop().code == "conflict"
        stored.update({handle.id: value for handle, (_, value) in zip(outcomes, calls, strict=False)})
        return any(frame.startswith(b"[") for frame in transports.frames)

    until(has_merged)
    assert {it["id"]: it["payload"]["value"] for it in server.jobs() if it["payload"]["value"] >= 0} == stored


def test_responses_may_arrive_byte_by_byte(tunnel, connect, transports, enqueue):
    def bytewise(data):
        for byte in data:
            time.sleep(0.0005)
            yield bytes([byte])

    tunnel.respond = bytewise
    job_type = connect(tunnel.url).using(idempotency_key="a")
    assert [enqueue(job_type, 1).duplicate for _ in range(2)] == [False, True]
    assert (transports.used, tunnel.upgrades) == (["upgraded"] * 2, 1)


REFUSALS = {
    "silence": lambda data: [],
    "close": lambda data: [None],
    "error": lambda data: [b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n"],
    "no greeting": lambda data: [data.removesuffix(b"\2\0\0\0e\0")],
    "other greeting": lambda data: [data.replace(b"\2\0\0\0e\0", b"\2\0\0\0\x91\1")],
    "endless head": lambda data: [b"HTTP/1.1 101 OK\r\n" + b"A: b\r\n" * 20_000],
}


@pytest.mark.parametrize("refusal", REFUSALS)
def test_refused_upgrade_is_silent_and_is_tried_again_only_later(tunnel, transports, refusal, monkeypatch, caplog):
    tunnel.respond = REFUSALS[refusal]
    job_type = Windlass(tunnel.url, timeout=DEADLINE).job(store)
    until(lambda: job_type.enqueue(0) and tunnel.upgrades)
    for n in range(20):
        job_type.enqueue(n)
    assert (set(transports.used), tunnel.upgrades, caplog.messages) == ({"http"}, 1, [])
    tunnel.respond = lambda data: [data]
    monkeypatch.setattr(upgrade, "_REFUSAL_SECONDS", 1)
    transports.upgrade(job_type.app)


LOSSES = {
    "close": lambda data: [None],
    "half": lambda data: [data[:20], None],
    "silence": lambda data: [],
    "surplus": lambda data: [data + b"x"],
    "no frame": lambda data: [b"HTTP/1.1 400 Bad Request\r\n\r\n"],
}


@pytest.mark.parametrize("loss", LOSSES)
def test_job_whose_response_is_lost_is_stored_once(tunnel, connect, transports, enqueue, loss, monkeypatch):
    job_type = connect(tunnel.url)
    tunnel.respond = LOSSES[loss]
    transports.send_copies_after(0.1)
    monkeypatch.setattr(race, "SILENCE", 0.1)
    handle = enqueue(job_type, 1)
    assert (transports.used, handle.duplicate, values_in(job_type.app)) == (["upgraded"], False, [1])


def test_refusal_after_a_lost_response_is_in_doubt(tunnel, connect, enqueue):
    job_type = connect(tunnel.url)
    job_type.app.limit_length("default", max_length=0)
    job_type.app.apply()
    assert error_of(enqueue, job_type, 1).effect == "none"
    tunnel.respond = LOSSES["close"]
    error = error_of(enqueue, job_type, 1)
    assert (type(error), error.effect) == (QueueFull, "unknown")


def test_upgrade_that_carries_no_response_counts_as_refused(tunnel, transports):
    tunnel.respond = lambda data: [data] if b'"id"' not in data else [None]
    job_type = transports.upgrade(Windlass(tunnel.url, timeout=DEADLINE)).job(store)
    for n in range(10):
        job_type.enqueue(n)
    assert (set(transports.used), tunnel.upgrades) == ({"http"}, 1)


def test_late_response_counts_although_a_copy_has_found_a_duplicate(tunnel, connect, transports, enqueue, monkeypatch):
    job_type, copied = connect(tunnel.url), threading.Event()
    connection = job_type.app.server
    begin = connection._begin

    def send_copy(request):
        exchange = begin(request)
        exchange.responds_within(DEADLINE)
        copied.set()
        return exchange

    monkeypatch.setattr(connection, "_begin", send_copy)
    monkeypatch.setattr(race, "SILENCE", DEADLINE)
    transports.send_copies_after(0.1)
    tunnel.respond = lambda data: [copied.wait(DEADLINE) and data]
    assert not enqueue(job_type.using(idempotency_key="a"), 1).duplicate
    assert copied.is_set()


def test_server_that_has_ended_leaves_no_doubt(server, connect, enqueue):
    job_type = connect(server.url)
    job_type.app.server.settings = dataclasses.replace(job_type.app.server.settings, timeout=0.2)
    server.kill()
    error = error_of(enqueue, job_type, 1)
    assert (type(error), error.effect) == (Unreachable, "none")


def test_old_connection_is_replaced(tunnel, connect, transports, monkeypatch):
    job_type = connect(tunnel.url)
    (upgrades,) = job_type.app.server._upgrades
    with monkeypatch.context() as patch:
        patch.setattr(upgrades._idle, "_seconds_max", 0)
        job_type.enqueue(1)
    transports.upgrade(job_type.app)
    assert (transports.used, tunnel.upgrades) == (["http"], 2)


def test_busy_connection_is_replaced_so_that_a_proxy_can_end_its_old_process(tunnel, connect, transports, monkeypatch):
    job_type = connect(tunnel.url)
    with monkeypatch.context() as patch:
        patch.setattr(upgrade, "_AGE_SECONDS_MAX", 0)
        job_type.enqueue(1)
    job_type.enqueue(2)
    assert transports.used == ["upgraded", "http"]
    transports.upgrade(job_type.app)
    assert tunnel.upgrades == 2


def test_number_of_connections_is_limited(tunnel, connect):
    job_type = connect(tunnel.url)
    tunnel.respond = lambda data: [time.sleep(0.01) or data]
    with ThreadPoolExecutor(8) as threads:

        def enqueue_in_8_queues():
            return list(threads.map(lambda n: job_type.using(queue=f"q{n % 8}").enqueue(n), range(80)))

        until(lambda: enqueue_in_8_queues() and tunnel.upgrades >= upgrade.UPGRADED_MAX)
        enqueue_in_8_queues()
    (upgrades,) = job_type.app.server._upgrades
    assert sum(it.fileno() >= 0 for it in upgrades._all) <= upgrade.UPGRADED_MAX


@pytest.mark.parametrize("name", ["nginx", "nginx without upgrades", "haproxy"])
def test_enqueues_pass_a_reverse_proxy(start_server, transports, tmp_path, name):
    server = start_server(env={"WINDLASS_ADMIN_TOKEN": ADMIN_TOKEN})
    server.request("PUT", "/namespaces/acme")
    with reverse_proxy(name, server, tmp_path) as url:
        jobs = Windlass(f"{url}/n/acme", token=ADMIN_TOKEN, timeout=DEADLINE)
        # The proxy then has a connection to the server that it can reuse for the upgrade.
        jobs.server.request("GET", "/queues")
        job_type = (jobs if name == "nginx without upgrades" else transports.upgrade(jobs)).job(store)
        for n in range(20):
            assert (job_type.enqueue(n) if n % 2 else asyncio.run(job_type.aenqueue(n))).status().state == "ready"
        assert set(transports.used) == {"http" if name == "nginx without upgrades" else "upgraded"}
        assert values_in(jobs) == list(range(20))


def test_upgrade_works_with_tls(start_server, connect, transports, enqueue, tmp_path):
    authority, pair = trustme.CA(), tmp_path / "pair.pem"
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pair)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    server = start_server("--tls-cert", pair, "--tls-key", pair)
    job_type = connect(f"https://{server.address}", tls_ca=tmp_path / "ca.pem")
    enqueue(job_type, "")
    # The largest frame needs two records, and the response for a duplicate takes another path.
    large = "b" * (16_384 - len(transports.frames[0]))
    for text in large, "c":
        enqueue(job_type, text)
    assert [enqueue(job_type.using(idempotency_key="a"), "d").duplicate for _ in range(2)] == [False, True]
    assert (set(transports.used), values_in(job_type.app)) == ({"upgraded"}, ["", large, "c", "d"])


def test_url_or_token_selects_the_namespace(start_server, connect, transports):
    server = start_server(env={"WINDLASS_ADMIN_TOKEN": ADMIN_TOKEN})
    server.request("PUT", "/namespaces/acme")
    by_url = connect(f"{server.url}/n/acme", token=ADMIN_TOKEN)
    token = by_url.app.server.request("POST", "/tokens", {"name": "web", "role": "producer"})["secret"]
    by_url.enqueue(1)
    connect(server.url, token=token).enqueue(2)
    assert (transports.used, values_in(by_url.app)) == (["upgraded"] * 2, [1, 2])
    assert not server.request("GET", "/jobs")["jobs"]


def test_revoked_token_is_refused_and_its_replacement_is_used(
    start_server, connect, transports, enqueue, tmp_path, monkeypatch
):
    server = start_server(env={"WINDLASS_ADMIN_TOKEN": ADMIN_TOKEN})
    old, new = (server.request("POST", "/tokens", {"name": it, "role": "producer"})["secret"] for it in ("old", "new"))
    (file := tmp_path / "token").write_text(old)
    monkeypatch.setenv("WINDLASS_ACCESS_TOKEN_FILE", str(file))
    fixed, rotated = connect(server.url, token=old), connect(server.url)
    file.write_text(new)
    server.request("DELETE", "/tokens/old")
    assert error_of(enqueue, fixed, 1).status == 401
    enqueue(rotated, 2)
    transports.upgrade(rotated.app)
    enqueue(rotated, 3)
    assert (transports.used[-1], sorted(it["payload"]["value"] for it in server.jobs())) == ("upgraded", [2, 3])


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_forked_process_opens_its_own_connection(server, connect, transports):
    job_type = connect(server.url)

    def enqueue_and_check(base, is_child):
        job_type.enqueue(-1)
        assert transports.used[-1] == ("http" if is_child else "upgraded")
        transports.upgrade(job_type.app)
        for n in range(base, base + 30):
            assert server.job(job_type.enqueue(n))["payload"] == {"value": n}

    child = multiprocessing.get_context("fork").Process(target=enqueue_and_check, args=(100, True), daemon=True)
    child.start()
    enqueue_and_check(200, False)
    child.join(DEADLINE)
    job_type.enqueue(0)
    assert (child.exitcode, set(transports.used)) == (0, {"upgraded"})


GREENLETS = """
from gevent import monkey
monkey.patch_all()
import sys, gevent
from windlass_queue import Windlass
from windlass_queue._transport import frames

job_type, waits = Windlass(sys.argv[1], timeout=60).job(kind="store")(lambda value: None), []
confirmation = frames.FrameExchange.confirmation

def observed(exchange):
    other = gevent.spawn(lambda: None)
    id = confirmation(exchange)
    waits.append(other.dead)
    return id

frames.FrameExchange.confirmation = observed
while not any(waits):
    job_type.using(queue="first").enqueue(0)
for n, call in enumerate([gevent.spawn(job_type.enqueue, n) for n in range(100)]):
    assert call.get().status().payload == {"value": n}
"""


def test_other_greenlets_run_during_an_enqueue(server):
    subprocess.run([sys.executable, "-c", GREENLETS, server.url], check=True, timeout=DEADLINE)
    assert len(server.jobs()) == 100


@contextlib.contextmanager
def held_responses(tunnel):
    gate = threading.Event()
    tunnel.respond = lambda data: [gate.wait(DEADLINE) and data]
    yield
    gate.set()


def test_cancelled_call_does_not_give_its_response_to_the_next(tunnel, connect, transports):
    job_type = connect(tunnel.url)

    async def run():
        with held_responses(tunnel):
            task = asyncio.create_task(job_type.aenqueue(0))
            await asyncio.sleep(0)
            task.cancel()
            await asyncio.wait([task])
        assert task.cancelled()
        return [await job_type.aenqueue(n) for n in range(1, 6)]

    assert [handle.status().payload["value"] for handle in asyncio.run(run())] == [1, 2, 3, 4, 5]
    assert transports.used[0] == "upgraded"
    until(lambda: values_in(job_type.app) == list(range(6)))


def test_loop_that_is_blocked_or_closed_during_a_call_stops_no_other_call(tunnel, connect, transports):
    job_type, loop = connect(tunnel.url), asyncio.new_event_loop()
    with held_responses(tunnel):
        task = loop.create_task(job_type.aenqueue(0))
        loop.call_soon(loop.stop)
        loop.run_forever()
    assert (transports.used, task.done()) == (["upgraded"], False)
    job_type.enqueue(1)
    loop.close()
    asyncio.run(job_type.aenqueue(2))
    del task
    gc.collect()
    transports.upgrade(job_type.app)
    assert asyncio.run(job_type.aenqueue(3)).status().payload == {"value": 3}
    assert (transports.used[-1], values_in(job_type.app)) == ("upgraded", [0, 1, 2, 3])


def test_loop_that_cannot_watch_sockets_uses_a_thread(server, connect, transports, monkeypatch):
    monkeypatch.setattr(asyncio.SelectorEventLoop, "add_reader", asyncio.AbstractEventLoop.add_reader)
    assert asyncio.run(connect(server.url).aenqueue(1)).status().payload == {"value": 1}
    assert transports.used == ["upgraded"]


@pytest.mark.parametrize("loss", ["close", "silence"])
def test_enqueues_continue_on_the_next_node(tunnel, start_server, connect, transports, enqueue, loss):
    other = start_server()
    job_type = connect([tunnel.url, other.url])
    tunnel.respond = LOSSES[loss]
    transports.send_copies_after(0.1)
    enqueue(job_type, 1)
    transports.send_copies_after(DEADLINE)
    transports.upgrade(job_type.app)
    enqueue(job_type, 2)
    assert (transports.used, sorted(it["payload"]["value"] for it in other.jobs())) == (["upgraded"] * 2, [1, 2])


@pytest.mark.parametrize("transport", ["upgraded", "http"])
def test_killed_server_loses_and_doubles_no_confirmed_job(start_server, transports, tmp_path, monkeypatch, transport):
    server = start_server(store=("--data-dir", tmp_path / "data"))
    monkeypatch.setattr(upgrade, "_REFUSAL_SECONDS", 0.5)
    if transport == "http":
        transports.use_only_http()
    job_type, values, confirmed, stop = (
        Windlass(server.url, timeout=DEADLINE).job(store),
        itertools.count(),
        {},
        threading.Event(),
    )

    def produce():
        while not stop.is_set():
            handle = job_type.enqueue(value := next(values))
            confirmed[value] = handle.id

    async def aproduce():
        while not stop.is_set():
            handle = await job_type.aenqueue(value := next(values))
            confirmed[value] = handle.id

    def wait_for_requests():
        start = len(transports.used)
        until(lambda: transports.used[start:].count(transport) > 30)

    with ThreadPoolExecutor(4) as threads:
        producers = [*(threads.submit(produce) for _ in range(3)), threads.submit(asyncio.run, aproduce())]
        try:
            for _ in range(3):
                wait_for_requests()
                server.kill()
                server.start()
            wait_for_requests()
        finally:
            stop.set()
        for producer in producers:
            producer.result()
    stored = [(job.payload["value"], job.id) for job in job_type.app.list_jobs(queue="default")]
    assert sorted(stored) == sorted(confirmed.items())
