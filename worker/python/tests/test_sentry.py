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
