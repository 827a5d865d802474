"""Length limits, retention and backups."""

import asyncio
import os
import pickle
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from support import DEADLINE

from windlass_queue import QueueFull, Unreachable, Windlass, WindlassError


def test_full_queue_raises_at_once_and_names_the_limit(proxy):
    jobs = Windlass(proxy.url, timeout=DEADLINE)
    send = jobs.job(kind="send", queue="mail")(lambda text: None)
    jobs.subscribe("news", queue="mail")(lambda message: None)
    jobs.limit_length("mail", max_length=1)
    jobs.apply()
    send.enqueue("fits")
    for call in (lambda: send.enqueue("a"), lambda: asyncio.run(send.aenqueue("b")), lambda: jobs.publish("news")):
        proxy.requests.clear()
        with pytest.raises(QueueFull, match="mail") as refusal:
            call()
        full = pickle.loads(pickle.dumps(refusal.value))
        assert (full.code, full.queue, full.limit, full.max) == ("queue_full", "mail", "max_length", 1)
        assert (full.handles, len(proxy.requests)) == ([None], 1)


def test_full_queue_reports_the_jobs_that_were_enqueued_before(jobs, server):
    send = jobs.job(kind="send", queue="mail")(lambda text: None)
    jobs.limit_length("mail", max_bytes="2 KiB")
    jobs.apply()
    large, free = send.job("x" * 800), send.using(queue="free").job("")
    send.enqueue("x" * 800)
    with pytest.raises(QueueFull) as refusal:
        jobs.enqueue_many([free, large, free, large])
    full = refusal.value
    assert (full.limit, full.max, full.retry_after > 0) == ("max_bytes", 2048, True)
    assert [handle and handle.queue for handle in full.handles] == ["free", None, "free", None]
    assert {job["id"] for job in server.jobs("free")} == {handle.id for handle in full.handles if handle}
    assert len(server.jobs("mail")) == 1


@pytest.mark.parametrize("is_async", [False, True])
def test_batch_that_exceeds_the_limit_is_split_and_the_rest_can_follow(server, is_async):
    outcomes = []
    jobs = Windlass(server.url, timeout=DEADLINE, after_enqueue=lambda job, outcome: outcomes.append(outcome))
    send = jobs.job(kind="send", queue="mail")(lambda number: None)
    jobs.limit_length("mail", max_length=6, max_bytes=1000)
    jobs.apply()
    enqueue_many = (lambda batch: asyncio.run(jobs.aenqueue_many(batch))) if is_async else jobs.enqueue_many
    waiting, stored = [send.job(number) for number in range(20)], []
    for _ in range(3):
        outcomes.clear()
        with pytest.raises(QueueFull) as refusal:
            enqueue_many(waiting)
        handles = refusal.value.handles
        assert outcomes == [handle or refusal.value for handle in handles]
        stored += [server.job(handle)["payload"]["number"] for handle in handles if handle]
        assert jobs.purge("mail") == sum(map(bool, handles)) > 0
        waiting = [job for job, handle in zip(waiting, handles, strict=True) if handle is None]
    assert stored == list(range(20 - len(waiting)))
    with pytest.raises(WindlassError, match="max_bytes of queue mail is 1000") as refusal:
        enqueue_many([send.job("x" * 1000), send.job(0)])
    assert (refusal.value.code, server.jobs("mail")) == ("too_large", [])


def test_declarations_of_a_queue_do_not_replace_each_other(jobs, server):
    jobs.retain("a/b", succeeded="7d", cancelled=60, expired="1h", max_bytes="1GiB")
    jobs.limit_length("a/b", max_length=0, max_bytes=5000)
    jobs.limit("a/b", at_once=3)
    jobs.apply()

    def stored(setting, *names):
        response = server.request("GET", f"/queues/a%2Fb/{setting}")
        return [response[name] for name in names]

    assert stored("length", "max_length", "max_bytes") == [0, 5000]
    later = Windlass(server.url, timeout=DEADLINE)
    later.retain("a/b", dead="90d", expired=None)
    later.limit_length("a/b", max_length=9)
    assert later.apply() == ["the retention of the queue a/b", "the length limit of the queue a/b"]
    ages = stored("retention", "succeeded_ms", "cancelled_ms", "expired_ms", "dead_ms")
    assert ages == [7 * 86_400_000, 60_000, None, 90 * 86_400_000]
    assert stored("retention", "max_bytes") == [1 << 30]
    assert stored("length", "max_length", "max_bytes") + stored("limits", "at_once") == [9, None, 3]


@pytest.mark.parametrize(
    ("method", "arguments", "message"),
    [
        ("limit_length", {"max_length": -1}, "max_length must be from 0"),
        ("limit_length", {"max_length": "10"}, "max_length must be a whole number"),
        ("limit_length", {"max_bytes": True}, "max_bytes is True"),
        ("retain", {"max_bytes": "1,5GiB"}, "write it as 512MiB"),
        ("retain", {"failed": "1d"}, "use cancelled, dead, expired"),
        ("retain", {"dead": "3M"}, "dead is '3M'"),
        ("retain", {}, "at least one of"),
    ],
)
def test_invalid_setting_is_refused_where_it_is_declared(method, arguments, message):
    with pytest.raises((TypeError, ValueError), match=message):
        getattr(Windlass(), method)("mail", **arguments)


def test_server_starts_on_a_backup(jobs, start_server, tmp_path):
    text = os.urandom(400_000).hex()
    handle = jobs.job(kind="keep")(lambda text: None).enqueue(text)
    file = tmp_path / "备份 1"
    file.write_text("an earlier backup")
    assert asyncio.run(jobs.abackup(file)) == file.stat().st_size
    assert (list(tmp_path.iterdir()), file.stat().st_mode & 0o777) == ([file], 0o600)
    subprocess.run([os.environ["WINDLASS_BINARY"], "backup", tmp_path / "data", "--from", file], check=True)
    assert start_server(store=("--data-dir", tmp_path / "data")).job(handle)["payload"] == {"text": text}


@pytest.fixture
def serve():
    """Starts an HTTP server that sends these raw responses in turn, and returns a client for it."""
    responses = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.wfile.write(responses.pop(0))

    with HTTPServer(("127.0.0.1", 0), Handler) as http:
        threading.Thread(target=http.serve_forever, args=(0.05,), daemon=True).start()
        yield lambda *given: responses.extend(given) or Windlass(f"127.0.0.1:{http.server_port}", timeout=DEADLINE)
        http.shutdown()


BEGUN = b"HTTP/1.1 200 OK\r\nContent-Type: application/octet-stream\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nnew\r\n"


@pytest.mark.parametrize(
    ("response", "error", "message"),
    [
        (BEGUN, Unreachable, "before it was complete"),
        (b"HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n<p>Log in", WindlassError, "is not a download"),
        (b'HTTP/1.0 403 Forbidden\r\n\r\n{"code":"denied","detail":"admins only"}', WindlassError, "admins only"),
    ],
)
def test_failed_backup_keeps_the_earlier_file(serve, tmp_path, response, error, message):
    file = tmp_path / "backup"
    file.write_text("old")
    with pytest.raises(error, match=message):
        serve(response).backup(file)
    assert (list(tmp_path.iterdir()), file.read_text()) == ([file], "old")


def test_backup_is_retried_until_it_begins(serve, tmp_path):
    jobs = serve(b"HTTP/1.0 503 Unavailable\r\n\r\n", BEGUN + b"0\r\n\r\n")
    for directory in (tmp_path, f"{tmp_path}/new/"):
        with pytest.raises(IsADirectoryError, match="name a file"):
            jobs.backup(directory)
    assert (jobs.backup(tmp_path / "backup"), (tmp_path / "backup").read_text()) == (3, "new")
