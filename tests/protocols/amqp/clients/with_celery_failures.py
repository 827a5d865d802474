"""Tests that a Celery task which raises becomes a dead job with its traceback, and runs again after a retry."""

import json
import os
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

from shop import app, charge, note

HTTP, DONE = os.environ["HTTP"], Path(os.environ["DONE"])


def text(path, method="GET"):
    with urllib.request.urlopen(urllib.request.Request(HTTP + path, method=method), timeout=60) as answer:
        return answer.read().decode()


def api(path, method="GET"):
    return json.loads(text("/api/v1" + path, method))


def until(probe):
    deadline = time.monotonic() + 90
    while not (found := probe()):
        assert time.monotonic() < deadline
        time.sleep(0.1)
    return found


command = [sys.executable, "-m", "celery", "-A", "shop", "worker", "-E", "-c", "1", "-n", "cashier@shop", "-l", "critical"]
worker = subprocess.Popen(command, env=os.environ | {"C_FORCE_ROOT": "1"}, start_new_session=True)
try:
    assert note.delay(1).get(timeout=90) == 1
    task = charge.delay(4711, cents=-500)
    [job] = until(lambda: api(f"/jobs?filter=state:dead+{task.id}")["jobs"])
    until(lambda: not api(f"/jobs?queue=celery&filter=state:succeeded+{task.id}")["jobs"])
    assert "Traceback" in job["attempts"][0]["error"], job
    [failure] = api("/failures")["failures"]
    assert (failure["error"], failure["dead"]) == ("ValueError: order # has a negative amount", 1), failure
    assert "shop.charge(4711, **{&#39;cents&#39;: -500})" in text(f"/jobs/{job['id']}")
    assert any(one["name"] == "cashier@shop" and one["free_slots"] <= 4 for one in api("/workers")), api("/workers")
    assert {alert["code"] for alert in api("/alerts")} <= {"failure"}, api("/alerts")
    (DONE / "fixed").touch()
    api(f"/jobs/{job['id']}/retry", "POST")
    until((DONE / "-500").exists)
    # A worker rejects a task that it does not know, and also reports it as failed.
    unknown = app.send_task("shop.unknown")
    until(lambda: [job["state"] for job in api(f"/jobs?queue=celery&filter={unknown.id}")["jobs"]] == ["dead"])
    app.conf.event_exchange = "shop.events"
    with app.events.default_dispatcher(hostname="web") as events:
        events.send("task-sent", uuid="none")
    note.delay(2).get(timeout=90)
    assert "shop.events" not in text("/api/v1/alerts")
finally:
    os.killpg(worker.pid, 9)
