"""The declarations that a starting worker stores later or not at all."""

import pytest
from support import DEADLINE, running_worker, until

from windlass_queue import Windlass

FULL = {"code": "store_full", "detail": "the quota is used"}


@pytest.fixture
def app(proxy):
    app = Windlass(proxy.url, timeout=DEADLINE)
    app.job(kind="send", queue="mail")(lambda: None)
    return app


def start(app):
    with running_worker(app):
        pass


def test_worker_takes_jobs_while_a_declaration_has_no_room(app, proxy, server, monkeypatch, caplog):
    monkeypatch.setattr("windlass_queue._worker.declarer.DECLARE_PAUSE", 0.02)
    report = app.job(kind="report")(lambda: 7)
    app.schedule("nightly", report.job(), every="1d")
    app.limit("mail", at_once=3)
    proxy.fault = lambda path, body: (503, FULL) if path == "/schedules/nightly" else None
    with running_worker(app):
        assert report.enqueue().result(DEADLINE) == 7
        assert server.request("GET", "/queues/mail/limits")["at_once"] == 3
        until(lambda: len(proxy.bodies("/schedules/nightly")) > 2)
        proxy.fault = lambda path, body: None
        until(lambda: server.request("GET", "/schedules"))
    assert caplog.text.count("no room for the schedule nightly") == 1
    assert proxy.bodies("/queues/mail/limits") == [None, {"at_once": 3}]


def test_worker_waits_for_its_declarations_while_the_database_is_away(proxy):
    app = Windlass(proxy.url, timeout=0.1)
    app.subscribe("news")(lambda message: None)
    proxy.fault = lambda path, body: (
        (503, FULL | {"reason": "database_unavailable"}) if path.startswith("/subscriptions") else None
    )
    with running_worker(app):
        until(lambda: len(proxy.bodies("/subscriptions/default/topics")) > 8)
        assert not proxy.bodies("/fetch")


@pytest.mark.parametrize(
    ("declared", "expected"),
    [
        ({"succeeded": 1, "cancelled": None, "dead": 1, "max_bytes": "1MiB"}, [5_000, 5_000, 5_000, 2**30]),
        ({"succeeded": 9, "cancelled": 1, "dead": None, "max_bytes": None}, [9_000, 5_000, None, None]),
    ],
)
def test_only_apply_lowers_a_retention(app, server, caplog, declared, expected):
    def stored():
        retention = server.request("GET", "/queues/mail/retention")
        return [retention[name] for name in names]

    names = ["succeeded_ms", "cancelled_ms", "dead_ms", "max_bytes"]
    server.request("PUT", "/queues/mail/retention", dict.fromkeys(names, 5_000) | {"max_bytes": 2**30})
    app.retain("mail", **declared)
    start(app)
    assert stored() == expected
    assert "does not store cancelled_ms in the retention of the queue mail" in caplog.text
    app.apply()
    assert stored()[1] != 5_000


def test_only_apply_limits_an_unlimited_retention_with_jobs(app, server, caplog):
    def stored():
        retentions = [server.request("GET", f"/queues/{queue}/retention") for queue in queues]
        return [(it["dead_ms"], it["max_bytes"]) for it in retentions]

    queues = ["dead", "stored", "empty"]
    for queue in queues:
        server.request("PUT", f"/queues/{queue}/retention", {"succeeded_ms": 900_000})
    dies = app.job(kind="dies", queue="dead", max_attempts=1)(lambda: 1 / 0).enqueue()
    succeeds = app.job(kind="succeeds", queue="stored")(lambda: None).enqueue()
    with running_worker(app):
        until(lambda: (dies.status().state, succeeds.status().state) == ("dead", "succeeded"))
    for queue in queues:
        app.retain(queue, dead=900, max_bytes=2**30)
    start(app)
    assert stored() == [(None, 2**30), (900_000, None), (900_000, 2**30)]
    assert caplog.text.count("the stored value is unlimited") == 2
    app.apply()
    assert stored() == [(900_000, 2**30)] * 3


@pytest.mark.parametrize(("old", "declared", "expected"), [(0, 5, 0), (0, None, 0), (0, 0, 0), (1, 5, 5)])
def test_only_apply_ends_a_drain(app, server, caplog, old, declared, expected):
    server.request("PUT", "/queues/mail/length", {"max_length": old})
    app.limit_length("mail", max_length=declared)
    start(app)
    assert server.request("GET", "/queues/mail/length")["max_length"] == expected
    assert ("draining queue" in caplog.text) == (declared != expected)
    app.apply()
    assert server.request("GET", "/queues/mail/length")["max_length"] == declared


def test_only_apply_turns_off_the_order_of_a_group(app, proxy, server, caplog):
    def sent():
        return [body["groups"] for body in proxy.bodies("/queues/mail/groups") if body]

    for group in "abc":
        server.request("PUT", "/queues/mail/groups", {"groups": group, "in_order": True, "dead_blocks": group != "a"})
    app.limit("mail", group="a", at_once=5)
    app.limit("mail", group="b", in_order=True)
    app.limit("mail", group="c", in_order=True, dead_blocks=True, weight=2)
    start(app)
    assert sent() == ["c"]
    assert "would turn off in_order;" in caplog.text
    assert "would turn off dead_blocks;" in caplog.text
    app.apply()
    assert sent() == ["c", "a", "b"]


def test_only_apply_ends_a_pause(app, proxy, server, caplog):
    def stored():
        groups = server.request("GET", "/queues/mail/groups")
        return [it["at_once"] for it in groups["kinds"] + groups["limits"]]

    server.request("PUT", "/queues/mail/kinds", {"kind": "send", "at_once": 0})
    for group in "ab":
        server.request("PUT", "/queues/mail/groups", {"groups": group, "at_once": 0})
    app.limit("mail", kind="send", rate="5/s")
    app.limit("mail", group="a", at_once=2)
    app.limit("mail", group="b", at_once=0, weight=2)
    start(app)
    assert (stored(), caplog.text.count("would end a pause")) == ([0, 0, 0], 2)
    assert proxy.bodies("/queues/mail/groups") == [None, {"groups": "b", "at_once": 0, "weight": 2}]
    app.apply()
    assert stored() == [None, 2, 0]


def test_unchanged_group_limit_is_not_stored_again(app, proxy, caplog):
    app.limit("mail", group="a", rate="100/min", in_order=True)
    app.limit("mail", group="b", rate="100/min", burst=3, at_once=2, weight=1)
    start(app)
    start(app)
    assert [body and body["groups"] for body in proxy.bodies("/queues/mail/groups")] == [None, "a", "b", None]
    assert "does not store" not in caplog.text


@pytest.mark.parametrize("status", [403, 404, 405])
def test_settings_that_cannot_be_read_are_stored(app, proxy, server, status):
    app.retain("mail", dead=1)
    proxy.fail_once("/queues/mail/retention", (status, {"code": "other", "detail": ""}))
    start(app)
    assert server.request("GET", "/queues/mail/retention")["dead_ms"] == 1_000


def test_only_apply_removes_a_topic(app, server, caplog):
    def topics():
        return [topic for topic in ("paid", "refunded") if app.publish(topic).queues]

    server.request("PUT", "/subscriptions/billing", {"topics": ["refunded"]})
    app.subscribe("paid", queue="billing")(lambda message: None)
    start(app)
    assert topics() == ["paid", "refunded"]
    assert "apply() removes them" in caplog.text
    app.apply()
    assert topics() == ["paid"]


def test_subscribers_with_overlapping_topics_in_one_queue_get_a_warning(caplog):
    app = Windlass()
    app.subscribe("orders.created", "orders.*")(lambda message: None)
    app.subscribe("refunds.#")(lambda message: None)
    app.subscribe("#", queue="audit")(lambda message: None)
    assert not caplog.text
    app.subscribe("*.paid.#")(lambda message: None)
    assert caplog.text.count("can match the same message in the queue default") == 2


@pytest.mark.parametrize("setting", [{"at_once": 0}, {"in_order": True}])
def test_new_pattern_does_not_end_the_pause_or_order_of_a_wider_one(app, proxy, server, caplog, setting):
    server.request("PUT", "/queues/mail/groups", {"groups": "*", **setting})
    server.request("PUT", "/queues/mail/groups", {"groups": "free/*", "at_once": 9})
    for group in ("gold/*", "acme", "free/a"):
        app.limit("mail", group=group, at_once=5)
    app.limit("mail", group="same", weight=2, **setting)
    start(app)
    assert [body["groups"] for body in proxy.bodies("/queues/mail/groups") if body] == ["free/a", "same"]
    assert caplog.text.count("does not store") == 2


def test_removed_member_of_a_limit_is_logged(app, server, caplog):
    old = {"at_once": 2, "rate": {"starts": 10, "per_ms": 1_000}}
    for resource, key in {"limits": {}, "kinds": {"kind": "send"}, "groups": {"groups": "a"}}.items():
        server.request("PUT", f"/queues/mail/{resource}", key | old)
    server.request("PUT", "/queues/mail/length", {"max_length": 1, "max_bytes": 4_096})
    for key in ({}, {"kind": "send"}, {"group": "a"}):
        app.limit("mail", at_once=5, **key)
    app.limit_length("mail", max_length=7)
    start(app)
    start(app)
    assert caplog.text.count("it was at_once=2, rate=10/1000ms and is now at_once=5") == 3
    assert "it was max_length=1, max_bytes=4096 and is now max_length=7" in caplog.text
    assert caplog.text.count("has removed") == 4
