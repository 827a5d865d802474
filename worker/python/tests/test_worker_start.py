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
    assert proxy.bodies("/queues/mail/declarations") == [{"limits": {"at_once": 3}}]


def test_worker_waits_for_its_declarations_while_the_database_is_away(proxy):
    app = Windlass(proxy.url, timeout=0.1)
    app.subscribe("news")(lambda message: None)
    proxy.fault = lambda path, body: (
        (503, FULL | {"reason": "database_unavailable"}) if path.startswith("/subscriptions") else None
    )
    with running_worker(app):
        until(lambda: len(proxy.bodies("/subscriptions/default/topics")) > 8)
        assert not proxy.bodies("/fetch")


def test_only_apply_undoes_the_settings_that_protect_jobs(app, server, caplog):
    def stored():
        settings, groups = (server.request("GET", f"/queues/mail/{it}") for it in ("settings", "groups"))
        limits = groups["kinds"][0]["at_once"], bool(groups["limits"][0].get("in_order"))
        return settings["retention"]["succeeded_ms"], settings["max_length"], *limits

    server.request("PUT", "/queues/mail/retention", {"succeeded_ms": 5_000})
    server.request("PUT", "/queues/mail/length", {"max_length": 0})
    server.request("PUT", "/queues/mail/kinds", {"kind": "send", "at_once": 0})
    server.request("PUT", "/queues/mail/groups", {"groups": "a", "in_order": True})
    app.retain("mail", succeeded=1)
    app.limit_length("mail", max_length=5)
    app.limit("mail", kind="send", at_once=2)
    app.limit("mail", group="a", weight=2)
    start(app)
    assert (stored(), caplog.text.count("a starting worker does not store")) == ((5_000, 0, 0, True), 4)
    assert len(app.apply()) == 4
    assert stored() == (1_000, 5, 2, False)


def test_queue_with_limits_waits_while_they_have_no_room(app, proxy, monkeypatch):
    monkeypatch.setattr("windlass_queue._worker.declarer.DECLARE_PAUSE", 0.02)
    limited, other = app.job(kind="limited", queue="mail")(lambda: 1), app.job(kind="other")(lambda: 2)
    app.limit("mail", group="*", in_order=True)
    proxy.fault = lambda path, body: (503, FULL) if path.endswith("/declarations") else None
    waiting = limited.enqueue()
    with running_worker(app):
        assert other.enqueue().result(DEADLINE) == 2
        assert {queue for body in proxy.bodies("/fetch") for queue in body["queues"]} == {"default"}
        proxy.fault = lambda path, body: None
        assert waiting.result(DEADLINE) == 1


LIMITED = """
from windlass_queue import Windlass
jobs = Windlass()
jobs.job(kind="send", queue="mail")(lambda: None)
jobs.job(kind="report")(lambda: None)
jobs.limit("mail", at_once=5)
"""


def test_no_process_takes_jobs_of_a_queue_until_its_limit_is_stored(start_server, start_worker, tmp_path):
    def state(job):
        return server.request("GET", f"/jobs/{job['id']}")["state"]

    server = start_server(env={"WINDLASS_ADMIN_TOKEN": "the-admin-token-of-this-test-server"})
    token = server.request("POST", "/tokens", {"name": "worker", "role": "worker"})["secret"]
    (tmp_path / "app.py").write_text(LIMITED)
    held = server.request("POST", "/jobs", {"kind": "send", "queue": "mail", "payload": {}})
    worker = start_worker(server, "app:jobs", "--processes", "2", cwd=tmp_path, WINDLASS_ACCESS_TOKEN=token)
    until(lambda: len(server.request("GET", "/workers")) == 2)
    other = server.request("POST", "/jobs", {"kind": "report", "payload": {}})
    until(lambda: state(other) == "succeeded")
    assert (state(held), worker.log().count("takes no jobs of that queue")) == ("ready", 1)
    assert "the limit of the queue mail" in str(server.request("GET", "/alerts"))
    server.request("PUT", "/queues/mail/limits", {"at_once": 1})
    until(lambda: state(held) == "succeeded")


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
