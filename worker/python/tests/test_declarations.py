"""Messages, schedules and limits."""

import asyncio
import queue
from dataclasses import dataclass
from datetime import datetime, timezone
from zoneinfo import ZoneInfo

import pytest
from support import DEADLINE, running_worker, until

from windlass_queue import Throttle, Windlass, WindlassError, current_job

APP = """
from windlass_queue import Windlass
jobs = Windlass()
report = jobs.job(kind="report")(lambda day: day)
jobs.subscribe("orders.#", queue="billing")(lambda order: None)
jobs.schedule("nightly", report.job("yesterday"), cron="30 3 * * *", zone="Europe/Berlin")
jobs.limit("default", at_once=5)
"""


@dataclass
class Order:
    total: int


def test_each_queue_gets_a_message_through_its_most_specific_subscriber(jobs):
    received = queue.SimpleQueue()

    def subscribe(name, *topics, **options):
        @jobs.subscribe(*topics, **options)
        def subscriber(order: Order):
            received.put((name, current_job().kind, order))

    subscribe("created", "orders.*.created", queue="billing")
    subscribe("any", "orders.#", "退款", queue="billing")
    subscribe("large", "orders.*.created", queue="audit", filter="args.total>100")
    with running_worker(jobs):
        assert jobs.publish("orders.eu.created", Order(500)).queues == 2
        assert jobs.publish("orders.us.created", Order(5)).queues == 1
        assert jobs.publish("退款", {"total": 7}).queues == 1
        assert sorted((received.get(timeout=DEADLINE) for _ in range(4)), key=str) == [
            ("any", "退款", Order(7)),
            ("created", "orders.eu.created", Order(500)),
            ("created", "orders.us.created", Order(5)),
            ("large", "orders.eu.created", Order(500)),
        ]
    with pytest.raises(WindlassError) as refusal:
        jobs.publish("unheard/of?", must_route=True)
    assert refusal.value.code == "not_found"


def test_job_without_a_handler_in_its_queue_uses_no_attempt(jobs, server):
    jobs.subscribe("a.*", queue="one")(lambda message: None)
    jobs.subscribe("b.*", queue="two")(lambda message: None)
    id = server.request("POST", "/jobs", {"kind": "a.x", "queue": "two"})["id"]
    with running_worker(jobs):
        until(lambda: server.request("GET", f"/jobs/{id}")["state"] == "scheduled")
    assert server.request("GET", f"/jobs/{id}")["attempt"] == 0


def test_schedule_is_stored_with_its_options(jobs, server):
    report = jobs.job(kind="report")(lambda: None)
    start, end = (datetime(year, 1, 1, tzinfo=timezone.utc) for year in (2090, 2091))
    policies = {"catch_up": "all", "catch_up_max": 7, "overlap": "queue"}
    jobs.schedule("monthly", report.job(), cron="0 6 L * *", spread=600, from_=start, until=end, **policies)
    jobs.apply()
    expected = policies | {"spread_ms": 600_000, "from": start.timestamp() * 1000, "until": end.timestamp() * 1000}
    stored = server.request("GET", "/schedules/monthly")
    assert {key: stored[key] for key in expected} == expected


def test_starting_worker_stores_schedules_and_limits(jobs, server):
    fired = queue.SimpleQueue()
    tick = jobs.job(kind="tick", queue="mail")(lambda n: fired.put(n))
    jobs.schedule("each-second", tick.job(7), every=1, catch_up="skip")
    jobs.limit("mail", at_once=9, rate="100/min", burst=50)
    jobs.limit("mail", kind=tick, at_once=3)
    jobs.limit("mail", group="gold/*", weight=2, in_order=True)
    with running_worker(jobs):
        assert fired.get(timeout=DEADLINE) == 7
    limits, groups = server.request("GET", "/queues/mail/limits"), server.request("GET", "/queues/mail/groups")
    assert (limits["at_once"], limits["rate"]) == (9, {"starts": 100, "per_ms": 60_000, "burst": 50})
    assert [(it["kind"], it["at_once"]) for it in groups["kinds"]] == [("tick", 3)]
    assert [(it["groups"], it["weight"], it["in_order"]) for it in groups["limits"]] == [("gold/*", 2, True)]


def test_refused_declaration_keeps_the_worker_from_starting(jobs):
    jobs.schedule("nightly", jobs.job(kind="k")(lambda: None).job(), cron="at night")
    with pytest.raises(WindlassError, match="cannot store the schedule nightly"), running_worker(jobs):
        pass


def test_declarations_are_stored_once_the_server_is_back(proxy):
    jobs = Windlass(proxy.url, timeout=0.5)
    jobs.subscribe("news")(lambda message: None)
    proxy.fault = lambda path, body: (503, {})
    with running_worker(jobs):
        proxy.fault = lambda path, body: None
        until(lambda: proxy.bodies("/fetch"))
        assert Windlass(proxy.url, timeout=DEADLINE).publish("news").queues == 1


def test_worker_token_warns_once_and_apply_stores_with_an_operator_token(start_server, start_worker, tmp_path):
    server = start_server(env={"WINDLASS_ADMIN_TOKEN": "the-admin-token-of-this-test-server"})
    (tmp_path / "app.py").write_text(APP)

    def start(role, *flags):
        token = server.request("POST", "/tokens", {"name": f"{role}{len(flags)}", "role": role})["secret"]
        return start_worker(server, "app:jobs", *flags, cwd=tmp_path, WINDLASS_ACCESS_TOKEN=token)

    worker = start("worker", "--processes", "2")
    until(lambda: worker.log().count("started; server") == 2)
    assert worker.log().count("may not store the schedule nightly; run") == 1
    denied, applied, refused = start("worker", "--apply"), start("operator", "--apply"), start("operator")
    assert (denied.wait(), applied.wait(), refused.wait()) == (1, 0, 1)
    assert "cannot store the schedule nightly" in denied.log()
    assert applied.log().splitlines()[1] == "stored the schedule nightly"
    assert "cannot fetch jobs" in refused.log()
    assert server.request("GET", "/schedules/nightly")["zone"] == "Europe/Berlin"


def test_schedule_of_another_application_is_not_replaced(server):
    own, again, other = apps = [Windlass(server.url, name=name) for name in "aab"]
    for app in apps:
        app.schedule("cleanup", app.job(kind="clean")(lambda: None).job(), every="1d")
    assert own.apply() == again.apply() == ["the schedule cleanup"]
    with pytest.raises(WindlassError, match="belongs to the application a"):
        other.apply()
    with pytest.raises(WindlassError, match="belongs to the application a"), running_worker(other):
        pass


def test_list_yields_each_job_once_although_the_loop_postpones_them(server):
    app = Windlass(server.url)
    send = app.job(kind="send")(lambda: None)
    app.enqueue_many([send.using(delay="1h").job() for _ in range(120)])
    listed = [send.handle(job.id).update(delay="2h") for job, _ in zip(app.list_jobs(), range(200), strict=False)]
    assert len(listed) == 120


def test_prune_deletes_only_the_schedules_that_the_application_no_longer_declares(server, start_worker, tmp_path):
    def apply(name, schedules, **options):
        app = Windlass(server.url, name=name)
        report = app.job(kind="report")(lambda: None)
        for schedule in schedules:
            app.schedule(schedule, app.chain(report.job()) if "flow" in schedule else report.job(), every="1d")
        app.apply(**options)
        return sorted(schedule["name"] for schedule in server.request("GET", "/schedules"))

    apply(None, ["unmarked"])
    apply("other", ["foreign"])
    apply("shop", ["nightly", "old", "old/flow", "flow"])
    assert len(apply("shop", ["nightly"])) == 6
    assert apply("shop", ["nightly", "flow"], prune=True) == ["flow", "foreign", "nightly", "unmarked"]
    with pytest.raises(ValueError, match="pruning needs a name"):
        apply(None, [], prune=True)

    (tmp_path / "app.py").write_text(
        APP.replace("Windlass()", 'Windlass(name="shop")') + 'part = Windlass(name="shop")'
    )
    assert start_worker(server, "app:jobs", "--prune", cwd=tmp_path).wait() == 2
    command = start_worker(server, "app:part", "app:jobs", "--apply", "--prune", cwd=tmp_path)
    assert (command.wait(), command.log().count("deleted")) == (0, 1)
    assert "deleted the schedule flow" in command.log()


def test_prune_keeps_the_schedules_of_another_object_with_the_same_name(server):
    server.request("PUT", "/namespaces/other")
    apps = {name: Windlass(server.url, name="parts") for name in ("first", "second", "gone")}
    for name in list(apps):
        apps[name].schedule(name, apps[name].job(kind="report")(lambda: None).job(), every="1d")
        apps[name].apply()
    apps["gone"] = Windlass(f"{server.url}/n/other", name="parts")
    apps["gone"].schedule("gone", apps["gone"].job(kind="report")(lambda: None).job(), every="1d")
    apps["first"].apply(prune=True)
    assert sorted(it["name"] for it in server.request("GET", "/schedules")) == ["first", "second"]


def test_put_schedule_stores_one_schedule_that_apply_leaves_alone(server):
    jobs = Windlass(server.url, name="shop", timeout=DEADLINE)
    report = jobs.job(kind="report")(lambda customer: None)
    jobs.put_schedule("acme", report.job("acme"), every="1h")
    with pytest.raises(WindlassError):
        jobs.put_schedule("invalid", report.job("x"), cron="never")
    with pytest.raises(ValueError, match="either cron or every"):
        jobs.put_schedule("untimed", report.job("x"))
    with pytest.raises(TypeError, match="'tx' is not an option"):
        jobs.put_schedule("in-tx", report.job("x"), every="1h", tx=object())
    asyncio.run(jobs.aput_schedule("acme", report.job("renamed"), cron="0 3 * * *"))
    jobs.put_schedule("flow/1", jobs.chain(report.job("a"), report), every="1h")
    assert jobs.apply(prune=True) == []
    assert sorted(it["name"] for it in server.request("GET", "/schedules")) == ["acme", "flow/1"]
    assert server.request("GET", "/schedules/acme")["payload"] == {"customer": "renamed"}
    assert jobs.delete_schedule("acme")
    jobs.apply()
    assert not jobs.delete_schedule("acme")


def test_zone_of_a_schedule_may_be_a_zoneinfo(jobs, server):
    report = jobs.job(kind="report")(lambda: None)
    jobs.put_schedule("morning", report.job(), cron="0 8 * * *", zone=ZoneInfo("Europe/Berlin"))
    assert server.request("GET", "/schedules/morning")["zone"] == "Europe/Berlin"


def test_throttle_without_a_delay_lasts_a_second():
    assert [Throttle(delay).delay_ms for delay in (None, 0, -5, "10ms")] == [1_000, 1_000, 1_000, 10]
