"""The behaviour of a client that sets no option."""

import pytest
from support import DEADLINE, running_worker, until

from windlass_queue import StoreFull, Windlass, WindlassError, current_job


@pytest.fixture
def app(proxy):
    return Windlass(proxy.url, timeout=DEADLINE)


@pytest.fixture
def work(app):
    return app.job(kind="work")(lambda: current_job().stop.wait(DEADLINE))


@pytest.mark.parametrize("year", [None, 2027, 2028])
def test_argument_defaults_is_accepted_and_changes_nothing(year):
    assert Windlass(defaults=year).strict_values


def test_redeliver_is_sent_only_if_the_job_has_chosen(work, proxy):
    for options in {}, {"max_attempts": 1}, {"redeliver": False}, {"redeliver": True}:
        work.using(**options).enqueue()
    bodies = proxy.bodies("/jobs")
    assert [(it.get("redeliver"), it.get("headers")) for it in bodies] == [
        (it, None) for it in (None, None, False, True)
    ]


def test_stop_is_announced_and_releases_a_job_with_redeliver(app, proxy):
    headers = []
    work = app.job(kind="once", max_attempts=1, redeliver=True)(
        lambda: headers.append(current_job().headers) or current_job().stop.wait(DEADLINE)
    )
    handle = work.enqueue()
    with running_worker(app, stop_timeout=0) as worker:
        until(lambda: headers)
    assert (handle.status().state, "windlass-redeliver" in headers[0]) == ("ready", False)
    until(lambda: proxy.bodies(f"/workers/{worker.id}/stopping"))


def test_quota_raises_at_once_and_an_outage_is_retried(work, proxy):
    proxy.fail_once("/jobs", (503, {"code": "store_full", "detail": "quota"}))
    with pytest.raises(StoreFull):
        work.enqueue()
    proxy.fail_once("/jobs", (503, {"code": "store_full", "detail": "no database", "reason": "database_unavailable"}))
    work.enqueue()


def test_limit_of_a_group_inherits(app, server):
    app.limit("mail", group="acme", weight=3)
    app.limit("mail", group="fast", in_order=False)
    app.limit("mail", group="*", in_order=True, rate="10/s")
    app.limit("mail", group="free", weight=2, inherit=False)
    app.apply()
    limits = server.request("GET", "/queues/mail/groups")["limits"]
    found = {it["groups"]: (bool(it.get("in_order")), bool(it["rate"])) for it in limits}
    assert found == {"*": (True, True), "acme": (True, True), "free": (False, False), "fast": (False, True)}


def test_limit_that_is_set_at_run_time_keeps_no_copy_of_a_pause(app, server):
    def stored():
        view = server.request("GET", "/queues/hooks/groups")
        return {it.get("groups") or it["kind"]: it["at_once"] for it in view["limits"] + view["kinds"]}

    app.put_limit("hooks", group="acme/*", at_once=0)
    app.put_limit("hooks", group="acme/1", rate="5/s")
    app.put_limit("hooks", kind="send", at_once=2)
    assert stored() == {"acme/*": 0, "acme/1": 0, "send": 2}
    app.delete_limit("hooks", group="acme/*")
    app.delete_limit("hooks", kind="send")
    assert stored() == {"acme/1": None}
    app.limit("hooks", at_once=9)
    with pytest.raises(ValueError, match="is declared"):
        app.delete_limit("hooks")


def test_worker_keeps_the_limit_of_an_operator(app, work, server, caplog):
    server.request("PUT", "/queues/mail/limits", {"at_once": 1})
    app.limit("mail", at_once=5, rate="10/s")
    app.limit_length("mail", max_length=9)
    app.retain("mail", succeeded=60)
    with running_worker(app):
        stored = server.request("GET", "/queues/mail/settings")
    assert (stored["at_once"], stored["rate"]["starts"], stored["max_length"]) == (1, 10, 9)
    assert stored["retention"]["succeeded_ms"] == 60_000 and "an operator has set another value" in caplog.text


def test_handle_from_an_id_waits_for_the_outbox(work, proxy):
    id = work.using(idempotency_key="row").enqueue().id
    handle = work.handle(id)
    # A request that fails does not use up the wait.
    proxy.fault = lambda *_: (403, {"code": "denied", "detail": "injected"})
    with pytest.raises(WindlassError, match="injected"):
        handle.status()
    missing = [(404, {"code": "not_found", "detail": "there is no such job"})] * 2
    proxy.fault = lambda *_: missing and missing.pop()
    assert handle.status().state == "ready"
