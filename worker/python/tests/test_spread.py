"""Namespaces, and jobs that are spread over several. Separate servers play the namespaces, so that one can fail."""

import json
import threading
import time
from pathlib import Path

import pytest
from proxy import Proxy
from support import DEADLINE, running_worker, until

from windlass_queue import Unique, Unreachable, Windlass, WindlassError, current_job
from windlass_queue._client.rendezvous import Rendezvous, job_bytes

NAMES = ["orders-0", "orders-1"]
#: A group of each namespace.
GROUPS = ["globex", "acme"]


@pytest.fixture
def servers(start_server):
    return [start_server() for _ in NAMES]


@pytest.fixture
def proxy(servers):
    proxy = Proxy(servers[0], dict(zip(NAMES, servers, strict=True)))
    yield proxy
    proxy.close()


@pytest.fixture
def jobs(proxy):
    return Windlass(proxy.url, spread=NAMES, timeout=DEADLINE)


def take_away(proxy, name):
    problem = {"code": "unavailable", "detail": "injected"}
    proxy.fault = lambda path, body: (503, problem) if path.startswith(f"/n/{name}/") else None


def test_jobs_get_the_namespaces_of_the_shared_test_vectors():
    vectors = json.loads((Path(__file__).parent / "../../spread-vectors.json").read_text("utf-8"))
    for names in vectors["namespaces"], vectors["namespaces"][::-1]:
        chosen = [Rendezvous(names).ranking(job_bytes(it["job"], it["job"]["id"]))[0] for it in vectors["cases"]]
        assert chosen == [case["namespace"] for case in vectors["cases"]]


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ({"spread": []}, "1 to 64"),
        ({"spread": [f"n{n}" for n in range(65)]}, "1 to 64"),
        ({"spread": 4}, "a list of namespaces"),
        ({"spread": "a, b, a"}, "a twice"),
        ({"spread": ["a", "../b"]}, "'../b'"),
        ({"spread": ["商店"]}, "商店"),
        ({"spread": "a,b", "url": "http://127.0.0.1:7420/n/shop/"}, "cannot be combined"),
        ({"spread": "a,b", "token": "wl_1_x.a, wl_2_y.c"}, "for the namespace b"),
    ],
)
def test_invalid_spread_is_refused(options, cause):
    with pytest.raises((TypeError, ValueError), match=cause):
        _ = Windlass(**options)._backend


def test_each_namespace_gets_its_own_token_and_all_nodes():
    jobs = Windlass("a:1, b:1/", spread="\ufeffx, y.x ,default,\n", token="wl_1_s.y.x, wl_2_s, wl_3_s.x")
    settings = [server.settings for server in jobs._servers()]
    assert [it.token for it in settings] == ["wl_3_s.x", "wl_1_s.y.x", "wl_2_s"]
    assert settings[1].urls == ("http://a:1/n/y.x", "http://b:1/n/y.x")
    assert Windlass(spread="x", token="pass, word").server.settings.token == "pass, word"


def test_url_with_a_namespace_is_used_for_every_request_and_node(proxy, servers):
    # Only this prefix reaches the second server, and the first node is away.
    jobs = Windlass(f"{proxy.url}/n/orders-0/, {proxy.url}/n/orders-1/api/v1", timeout=DEADLINE)
    take_away(proxy, "orders-0")

    @jobs.job
    def double(n: int) -> int:
        return 2 * n

    jobs.limit("default", at_once=3)
    with running_worker(jobs):
        assert double.enqueue(4).result(DEADLINE) == 8
    assert (servers[0].request("GET", "/queues"), len(servers[1].jobs())) == ([], 1)
    assert all(path.startswith("/n/") for path, _ in proxy.requests)


def test_unknown_route_is_not_taken_for_a_missing_job(jobs, proxy):
    problem = {
        "code": "not_found",
        "detail": "there is nothing at /n/orders-0/api/v1/jobs/find",
        "reason": "unknown_route",
    }
    proxy.fault = lambda path, body: (404, problem)
    with pytest.raises(WindlassError, match="check the URL"):
        jobs.job(kind="ship")(lambda: None).find_by_key("a")


def test_enqueue_many_keeps_groups_together_and_handles_in_order(jobs, servers):
    @jobs.job
    def ship(n: int) -> None: ...

    handles = jobs.enqueue_many(ship.using(group=GROUPS[n % 2]).job(n) for n in range(40))
    assert [servers[n % 2].job(handle)["payload"] for n, handle in enumerate(handles)] == [{"n": n} for n in range(40)]
    jobs.enqueue_many(ship.using(queue="free").job(n) for n in range(100))
    assert all(len(server.jobs("free")) > 10 for server in servers)
    assert jobs.purge("free") == 100
    ship.using(queue="rare").enqueue(1)
    assert jobs.purge("rare") == 1


def test_unique_and_idempotency_keys_hold_across_namespaces(jobs, servers):
    @jobs.job(unique=Unique(by=["shop"]))
    def reindex(shop: int, reason: str = "") -> None: ...

    for shop in range(20):
        first, second = reindex.enqueue(shop, "a"), reindex.enqueue(shop, "b")
        assert (second.duplicate, second.id, reindex.find(shop).id) == (True, first.id, first.id)
        once = reindex.using(unique=None, idempotency_key=f"shop-{shop}")
        assert [once.enqueue(shop).duplicate for _ in range(2)] == [False, True]
    assert all(server.jobs() for server in servers)
    assert reindex.find(99) is None


def test_handle_by_id_finds_a_job_in_any_namespace(jobs, servers):
    @jobs.job(delay="1h")
    def ship() -> None: ...

    for n in range(12):
        handle = ship.using(group=GROUPS[n % 2], unique=Unique(key=str(n))).enqueue()
        assert ship.find_by_key(str(n)).id == handle.id
        found = ship.handle(handle.id)
        found.update(priority=3)
        found.cancel()
        with pytest.raises(WindlassError) as error:
            found.cancel()
        assert error.value.code == "conflict"
        found.retry()
        assert (found.status().state, servers[n % 2].job(handle)["priority"]) == ("ready", 3)


def test_job_is_not_reported_as_unknown_while_its_namespace_is_away(proxy, jobs):
    handles = [jobs.job(kind=group)(lambda: None).using(group=group).enqueue() for group in GROUPS]
    impatient = Windlass(proxy.url, spread=NAMES, timeout=2).job(kind="ship")(lambda: None)
    take_away(proxy, NAMES[0])
    with pytest.raises(Unreachable):
        impatient.handle(handles[0].id).status()
    assert impatient.handle(handles[1].id).status().state == "ready"


def test_schedules_are_stored_once_and_other_declarations_everywhere(jobs, servers, tmp_path):
    received = []
    jobs.subscribe("orders.*", queue="billing")(lambda order: received.append(order))
    jobs.schedule("nightly", jobs.job(kind="report")(lambda: None).job(), cron="0 3 1 1 *")
    jobs.apply()
    assert [jobs.publish("orders.paid", n, group=GROUPS[n]).queues for n in range(2)] == [1, 1]
    with running_worker(jobs):
        until(lambda: sorted(received) == [0, 1])
    assert [len(server.request("GET", "/schedules")) for server in servers] == [1, 0]
    with pytest.raises(TypeError, match="/n/orders-0"):
        jobs.backup(tmp_path / "backup")


def test_namespaces_with_a_backlog_take_turns(jobs):
    order = []

    @jobs.job
    def ship() -> None:
        order.append(current_job().group)
        time.sleep(0.02)

    jobs.enqueue_many(ship.using(group=group).job() for group in GROUPS for _ in range(30))
    with running_worker(jobs, concurrency=1):
        until(lambda: len(order) == 60)
    assert all(order[:30].count(group) >= 8 for group in GROUPS), order


def test_one_namespace_can_use_all_slots_and_a_job_without_a_slot_is_released(jobs, proxy, servers):
    gate, started = threading.Event(), []

    @jobs.job
    def hold() -> int:
        started.append(current_job().group)
        gate.wait(DEADLINE)
        return current_job().attempt

    def hold_back_idle_fetch(path, body):
        if path == "/n/orders-1/fetch" and body["wait_ms"] > 0:
            is_waiting.set()
            is_full.wait(DEADLINE)

    is_waiting, is_full = threading.Event(), threading.Event()
    proxy.fault = hold_back_idle_fetch
    with running_worker(jobs, concurrency=4):
        assert is_waiting.wait(DEADLINE)
        handles = jobs.enqueue_many(hold.using(group=GROUPS[0]).job() for _ in range(6))
        until(lambda: len(started) == 4)
        handles.append(hold.using(group=GROUPS[1]).enqueue())
        is_full.set()
        until(lambda: any("release" in body["reports"][0] for body in proxy.bodies("/n/orders-1/reports")))
        assert started == [GROUPS[0]] * 4
        gate.set()
        assert [handle.result(DEADLINE) for handle in handles] == [1] * 7
    assert [server.request("GET", "/workers") for server in servers] == [[], []]


def test_handler_for_many_jobs_gets_the_jobs_of_all_namespaces(jobs):
    sizes = []

    @jobs.many(max_jobs=10)
    def double(items: list[int]) -> list[int]:
        sizes.append(len(items))
        return [2 * item for item in items]

    handles = jobs.enqueue_many(double.using(group=GROUPS[n % 2]).job(n) for n in range(40))
    with running_worker(jobs, concurrency=1):
        assert [handle.result(DEADLINE) for handle in handles] == [2 * n for n in range(40)]
    assert max(sizes) == 10


def test_worker_serves_the_other_namespaces_while_one_is_away(proxy, jobs):
    impatient = Windlass(proxy.url, spread=NAMES, timeout=1)
    impatient.job(kind="ship")(lambda: "done")
    impatient.limit("default", at_once=5)
    ship = jobs.job(kind="ship")(lambda: None)
    handles = [ship.using(group=group).enqueue() for group in GROUPS]
    take_away(proxy, NAMES[0])
    with running_worker(impatient, concurrency=1):
        assert handles[1].result(DEADLINE) == "done"
        proxy.fault = lambda path, body: None
        assert handles[0].result(DEADLINE) == "done"


def test_supervisor_renews_the_leases_of_every_namespace(jobs, proxy, start_worker, tmp_path):
    @jobs.job
    def hold_gil(seconds: int, trace: Path) -> int: ...

    start_worker(proxy, "apps.sample:jobs", "--lease", "4s", SAMPLE_SPREAD=",".join(NAMES))
    handle = hold_gil.using(group=GROUPS[1]).enqueue(10, tmp_path / "trace")
    assert handle.result(DEADLINE) == 1
    assert len((tmp_path / "trace").read_text().split()) == 1


def test_max_jobs_counts_the_jobs_of_all_namespaces(jobs, proxy, start_worker):
    @jobs.job
    def pid() -> int: ...

    handles = jobs.enqueue_many(pid.using(group=GROUPS[n % 2]).job() for n in range(4))
    start_worker(proxy, "apps.sample:jobs", "--max-jobs", "1", SAMPLE_SPREAD=",".join(NAMES))
    assert len({handle.result(DEADLINE) for handle in handles}) == 4


def test_real_namespaces_with_a_token_for_each(start_server):
    admin = "the-admin-token-of-this-test-server"
    server = start_server(env={"WINDLASS_ADMIN_TOKEN": admin})
    for name in NAMES:
        server.request("PUT", f"/namespaces/{name}")
    admins = [Windlass(f"{server.url}/n/{name}", token=admin, timeout=DEADLINE).server for name in NAMES]
    tokens = [it.request("POST", "/tokens", {"name": "app", "role": "admin"})["secret"] for it in admins]
    jobs = Windlass(server.url, spread=NAMES, token=", ".join(tokens), timeout=DEADLINE)

    @jobs.job
    def double(n: int) -> int:
        return 2 * n

    handles = jobs.enqueue_many(double.using(group=GROUPS[n % 2]).job(n) for n in range(5))
    assert [len(it.request("GET", "/jobs")["jobs"]) for it in admins] == [3, 2]
    with running_worker(jobs):
        assert [double.handle(handle.id).result(DEADLINE) for handle in handles] == [0, 2, 4, 6, 8]

    mistyped = Windlass(server.url, spread=[NAMES[0], "ordres-1"], token=admin, timeout=DEADLINE)
    mistyped.job(kind="ship")(lambda: None)
    with pytest.raises(WindlassError, match="no namespace ordres-1"), running_worker(mistyped) as worker:
        assert worker.finished.wait(DEADLINE)


def test_workflow_and_its_children_stay_in_the_namespace_of_its_name(jobs, servers):
    @jobs.job
    def double(number: int) -> int:
        return 2 * number

    @jobs.job
    def parent() -> list[int]:
        job = current_job()
        return job.run_all("all", [double.job(job.wait_for("number", int))])

    for name in GROUPS:
        jobs.chain(parent, name=name).start().job("parent").signal("number", len(name))
    with running_worker(jobs):
        assert [jobs.workflow_handle(name).result(timeout=DEADLINE) for name in GROUPS] == [[12], [8]]
    for server, name in zip(servers, GROUPS, strict=True):
        assert [it["name"] for it in server.request("GET", "/workflows")["workflows"]][1:] == [name]


def test_output_is_sent_to_and_read_from_the_namespace_of_its_job(jobs):
    echo = jobs.job(kind="echo")(lambda: current_job().emit(current_job().group))
    with running_worker(jobs):
        assert [next(echo.using(group=group).enqueue().follow()).value for group in GROUPS] == GROUPS
