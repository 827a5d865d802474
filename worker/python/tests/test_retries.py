"""The meaning of errors, and connections that stay silent."""

import json
import threading
from pathlib import Path

import pytest
from support import DEADLINE, running_worker, until

from windlass_queue import StoreFull, Unreachable, Windlass
from windlass_queue._transport import connection
from windlass_queue._transport.failures import response_error
from windlass_queue._transport.retries import Retries

VECTORS = json.loads((Path(__file__).parents[2] / "conformance/errors.json").read_text())


@pytest.mark.parametrize("vector", VECTORS, ids=lambda it: it["name"])
def test_error_has_the_shared_meaning(vector):
    body = vector["body"] if isinstance(vector["body"], str) else json.dumps(vector["body"])
    error = response_error("url", vector["status"], body.encode())
    assert {name: getattr(error, name) for name in vector["expect"]} == vector["expect"]


@pytest.fixture
def echo(proxy, monkeypatch):
    monkeypatch.setattr(connection, "SILENCE", 0.2)
    return Windlass(proxy.url, timeout=DEADLINE).job(kind="echo", max_attempts=1)(lambda text: text)


@pytest.mark.parametrize("silent", ["/jobs", "/fetch", "/reports"])
def test_request_on_a_silent_connection_is_sent_on_another(proxy, server, echo, silent):
    ended = threading.Event()
    proxy.fault = lambda path, _: path == silent and len(proxy.bodies(path)) == 1 and ended.wait() and (502, b"")
    with running_worker(echo.app):
        handle = echo.enqueue("x")
        assert (handle.result(25), handle.duplicate, len(server.jobs())) == ("x", False, 1)
    ended.set()


@pytest.mark.parametrize(
    "answer", [(502, b""), (200, {"id": "a", "duplicate_of": "a"}), (409, {"code": "conflict", "detail": ""})]
)
def test_slow_response_takes_precedence_over_the_error_or_duplicate_of_a_copy(proxy, echo, answer, monkeypatch):
    def respond(path, _):
        if len(proxy.requests) > 1:
            return answer
        until(lambda: len(proxy.requests) > 1)

    monkeypatch.setattr("windlass_queue._transport.race.SILENCE", DEADLINE)
    proxy.fault = respond
    assert not echo.using(idempotency_key="k").enqueue("x").duplicate


def test_request_without_an_id_is_not_copied(proxy, echo):
    proxy.fault = lambda *_: threading.Event().wait(0.6)
    echo.app.server.request("POST", "/jobs", {"kind": "echo"})
    assert len(proxy.requests) == 1


def test_refusal_of_every_copy_leaves_no_doubt(proxy, echo, monkeypatch):
    monkeypatch.setattr("windlass_queue._transport.race.SILENCE", DEADLINE)
    proxy.fault = lambda *_: until(lambda: len(proxy.requests) > 1) and (503, {"code": "store_full", "detail": ""})
    with pytest.raises(StoreFull):
        Windlass(proxy.url, timeout=DEADLINE).enqueue_many([echo.job("x")])


@pytest.mark.parametrize("status", range(520, 525))
def test_outage_behind_cloudflare_is_retried_and_ends_as_unreachable(proxy, echo, status):
    proxy.fail_once("/jobs", (status, b"origin is down"))
    echo.enqueue("x")
    proxy.fault = lambda *_: (status, b"origin is down")
    with pytest.raises(Unreachable) as raised:
        Windlass(proxy.url, timeout=0.1).enqueue_many([echo.job("x")])
    assert raised.value.retry == "after_outage"


def test_hand_over_is_not_awaited_for_the_whole_second_of_retry_after():
    retries = Retries(nodes=3)
    assert sum(retries.pause_after(Unreachable("no owner", "unavailable", 503, 1)) for _ in range(4)) <= 0.1
    assert retries.pause_after(Unreachable("a proxy's page", "http", 503, 1)) == 1
