"""Checks the Python client in unusual situations. Arguments: address, directory of the client."""

import asyncio
import hashlib
import http.server
import json
import logging
import multiprocessing
import sys
import threading
import time
import uuid

sys.path.insert(0, sys.argv[2])
import windlass

url = sys.argv[1]
client = windlass.Client(url)
logged = []
handler = logging.Handler()
handler.emit = lambda record: logged.append(record.getMessage())
logging.basicConfig(level=logging.INFO, handlers=[handler])


def until(condition):
    end = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < end, logged
        time.sleep(0.02)


def raised(kind, call):
    try:
        call()
    except kind as error:
        return error
    raise AssertionError(f"no {kind.__name__}")


def start(worker):
    thread = threading.Thread(target=worker.run, kwargs={"signals": False}, daemon=True)
    thread.start()
    return thread


# Forked processes get the ids of their own jobs.
def enqueue_and_check(child):
    for n in range(30):
        assert client.job(client.enqueue("k", [child, n], queue="fork"))["payload"] == [child, n]


enqueue_and_check(0)
children = [multiprocessing.get_context("fork").Process(target=enqueue_and_check, args=(n,)) for n in (1, 2, 3)]
for child in children:
    child.start()
for child in children:
    child.join(60)
    assert child.exitcode == 0

# Any text can be used as a key.
keys = ["jürgen", "订单-7", "订单-8", "two\nlines", "x" * 300, "x" * 301, " "]
ids = [client.enqueue("k", queue="keys", key=key) for key in keys]
assert len(set(ids)) == len(keys) and ids == [client.enqueue("k", queue="keys", key=key) for key in keys]
assert ids[0] == client.enqueue("k", queue="keys", key="sha256:" + hashlib.sha256("jürgen".encode()).hexdigest())
assert "Authorization" in str(raised(ValueError, lambda: windlass.Client(url, headers={"Authorization": "wl_…"})))
assert raised(windlass.WindlassError, lambda: client.wait(ids[0], 0.05)).code == "timeout"

# A call that would change or drop something is refused.
raised(TypeError, lambda: client.enqueue("k", [{1: "a"}]))
raised(TypeError, lambda: client.enqueue_many([{"kind": "k", "payload": {None: 1}}]))
raised(TypeError, lambda: client.publish("news", {1: "a"}))
raised(ValueError, lambda: client.enqueue("k", key=""))
raised(ValueError, lambda: client.enqueue("k", key="a", id=str(uuid.uuid4())))
taken = client.enqueue("k", id=str(uuid.uuid4()))
assert raised(windlass.WindlassError, lambda: client.enqueue("other", id=taken)).code == "idempotency_key_reused"
batch = [{"kind": "k", "id": taken}, {"kind": "k"}]
assert client.enqueue_many(batch, key="batch") == client.enqueue_many(batch, key="batch")


# Cloudflare's statuses for an outage, and the page of a proxy, are retried.
class Proxy(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        status, body = responses.pop(0)
        self.send_response(status)
        self.end_headers()
        self.wfile.write(body)


responses = [(520, b""), (524, b""), (200, b"<html>"), (201, b'{"id":"stored"}')]
with http.server.HTTPServer(("127.0.0.1", 0), Proxy) as proxy:
    threading.Thread(target=proxy.serve_forever, daemon=True).start()
    assert windlass.Client(f"http://127.0.0.1:{proxy.server_port}").enqueue("k") == "stored"
    proxy.shutdown()

worker = windlass.Worker(url, queues="mail")
loops, order = set(), []


@worker.handle("async")
async def on_the_loop(payload, job):
    loops.add(asyncio.get_running_loop())
    if payload == "exit":
        sys.exit("gone")
    return 42


@worker.handle("slow")
def slow(payload, job):
    order.append(f"start {payload}")
    if payload == 1:
        job.stop.wait(60)
        time.sleep(0.3)
    order.append(f"end {payload}")


worker.handle("unfinished")(lambda payload, job: {"sent": [asyncio.sleep(0)]})
worker.handle("returns error")(lambda payload, job: ValueError("returned"))
worker.handle("no json")(lambda payload, job: {1, 2})
worker.handle("large")(lambda payload, job: "x" * 1_100_000)
thread = start(worker)

# Async handlers share an event loop, which must survive a handler that exits. The failure is logged.
ends = [client.wait(client.enqueue("async", it, queue="mail", max_attempts=1)) for it in (1, "exit", 2)]
assert [job["state"] for job in ends] == ["succeeded", "dead", "succeeded"] and len(loops) == 1, ends
assert "queues: mail;" in logged[0] and any("Traceback" in line and "gone" in line for line in logged), logged

# A job does not succeed with work that has not run, and a result that cannot be stored is not taken for `None`.
assert "coroutine" in client.wait(client.enqueue("unfinished", queue="mail", max_attempts=1))["reason"]
assert "ValueError" in client.wait(client.enqueue("returns error", queue="mail", max_attempts=1))["reason"]
unstored = client.wait(client.enqueue("no json", queue="mail"))
assert "not kept" in str(raised(windlass.ResultLost, lambda: unstored["result"]))
client.request("POST", "/workflows", {"name": "w", "nodes": {"a": {"kind": "large", "queue": "mail"}}})
until(lambda: list(client.jobs('state:dead error:"not kept"')))

# A result that is no longer kept is an error only for callers that read it.
client.request("PUT", "/queues/mail/retention", {"finished_max": 1, "succeeded_ms": 0})
client.wait(client.enqueue("async", queue="mail"))
until(lambda: not client.job(ends[0]["id"])["kind"])
forgotten = client.wait(ends[0]["id"])
assert forgotten["state"] == "succeeded" and json.dumps(forgotten)
assert "retention_ms" in str(raised(windlass.ResultLost, lambda: forgotten["result"]))
raised(windlass.ResultLost, lambda: forgotten.get("result"))

# The next job of an ordered group waits until the handler of a timed-out job has returned.
client.request("PUT", "/queues/mail/groups", {"groups": "*", "in_order": True})
first = client.enqueue("slow", 1, queue="mail", group="g", timeout_ms=200, max_attempts=1)
client.wait(client.enqueue("slow", 2, queue="mail", group="g"))
assert order == ["start 1", "end 1", "start 2", "end 2"] and client.job(first)["state"] == "dead", order
worker.stop()
thread.join(60)


# A stop cancels async handlers, and repeats a job with one attempt only if it has `redeliver`.
worker, cancelled = windlass.Worker(url, queues="once", stop_timeout=0), []


@worker.handle("endless")
async def endless(payload, job):
    order.append(job.id)
    try:
        await asyncio.sleep(600)
    finally:
        cancelled.append(job.id)


ids = [client.enqueue("endless", queue="once", max_attempts=1, headers=it) for it in ({}, {"windlass-redeliver": "1"})]
thread = start(worker)
until(lambda: set(ids) <= set(order))
worker.stop()
thread.join(60)
assert [client.job(id)["state"] for id in ids] == ["dead", "ready"]
until(lambda: len(cancelled) == 2)
del order[4:]


# A job that arrives after the stop is released without being started.
class StopsDuringFetch(windlass.Client):
    def request(self, method, path, *args, **options):
        if path == "/fetch":
            worker.stop()
        return super().request(method, path, *args, **options)


late = client.enqueue("slow", 3, queue="late")
worker = windlass.Worker(url, queues="late")
worker.client = StopsDuringFetch(url)
worker.handle("slow")(slow)
worker.run(signals=False)
assert len(order) == 4 and (client.job(late)["state"], client.job(late)["attempt"]) == ("ready", 0), order


# An unreachable server is logged once.
class Unreachable(windlass.Client):
    calls = 0

    def request(self, *args, **options):
        self.calls += 1
        if self.calls == 3:
            worker.stop()
        raise windlass.WindlassError(0, "unreachable", "connection refused", 0.01)


worker = windlass.Worker(url)
worker.client = Unreachable(url)
worker.run(signals=False)
assert sum("connection refused" in line for line in logged) == 1, logged
print("all checks passed")
