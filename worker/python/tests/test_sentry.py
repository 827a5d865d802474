"""Sentry gets one event for each failed attempt, with the scope of that attempt."""

import json

import pytest
from apps import watched
from support import until


@pytest.mark.usefixtures("sample_uses_the_server")
def test_each_failed_attempt_has_one_event_with_its_own_scope(server, start_worker, tmp_path):
    events = tmp_path / "events"
    worker = start_worker(server, "apps.watched:jobs", "--concurrency", "1", SENTRY_EVENTS=str(events))
    timeout = "the job ran longer than its timeout of 500 ms"
    cancelled = watched.wait.enqueue("eve")
    until(lambda: cancelled.status().state == "running")
    cancelled.cancel()
    watched.shared.enqueue("ada", "")
    watched.shared.enqueue("bob", "snooze")
    cases = [
        (watched.shared.using(max_attempts=2).enqueue("", "error"), 2, "broken", None),
        (watched.shared.enqueue("cy", "dead"), 1, "no shop", "cy"),
        (watched.shared.using(timeout=0.5).enqueue("di", "timeout"), 1, timeout, "di"),
        (watched.wait.using(timeout=0.5).enqueue("ed"), 1, timeout, "ed"),
        (watched.isolated.enqueue("fay", "error"), 1, "broken", "fay"),
        (watched.isolated.enqueue("gus", "exit"), 1, "its process exited with status 3", None),
    ]
    until(lambda: all(handle.status().state == "dead" for handle, *_ in cases))
    worker.process.terminate()
    assert worker.wait() == 0
    expected = [
        [handle.id, attempt + 1, error, user, [user] if user else [], error == "no shop"]
        for handle, attempts, error, user in cases
        for attempt in range(attempts)
    ]
    sent = list(map(json.loads, events.read_text().splitlines()))
    traces = {event.pop() for event in sent}
    assert sorted(sent, key=str) == sorted(expected, key=str)
    assert len(traces) == len(sent)
    assert "ValueError: broken" in worker.log(), "dictConfig must not silence the log"


PRIVATE = """
import json, logging, os, sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration
from windlass_queue import Windlass

class NoTransport(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        pass

def keep(event, _hint):
    with open("trace", "a") as file:
        file.write(json.dumps(event, default=str) + "\\n")

options = json.loads(os.environ["OPTIONS"]) | {"integrations": [LoggingIntegration(event_level=logging.ERROR)]}
sentry_sdk.init(transport=NoTransport(), before_send=keep, attach_stacktrace=True, **options)
jobs = Windlass()

@jobs.job
def reset(link: str) -> None:
    sentry_sdk.capture_message("sending")
    try:
        raise OSError("no route")
    except OSError as error:
        logging.exception("cannot send")
        raise ValueError("broken") from error
"""


@pytest.mark.parametrize("options", [{}, {"data_collection": {"stack_frame_variables": {"mode": "denylist"}}}])
def test_events_have_the_arguments_of_a_job_only_on_request(server, start_worker, tmp_path, trace, options):
    (tmp_path / "app.py").write_text(PRIVATE)
    worker = start_worker(server, "app:jobs", cwd=tmp_path, OPTIONS=json.dumps(options))
    job = server.request("POST", "/jobs", {"kind": "reset", "payload": {"link": "/reset/4711"}, "max_attempts": 1})
    until(lambda: server.request("GET", f"/jobs/{job['id']}")["state"] == "dead")
    worker.process.terminate()
    assert worker.wait() == 0
    assert ["/reset/4711" in event for event in trace.read_text().splitlines()] == [bool(options)] * 3
