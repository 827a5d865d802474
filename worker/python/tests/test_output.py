"""The output and progress of jobs. The conformance scenarios cover retries and replays."""

import asyncio
import contextlib
import json
import math
import threading
import uuid
from datetime import date

import pytest
from proxy import CUT
from support import DEADLINE, running_worker, until

from windlass_queue import (
    DroppedEvent,
    EndEvent,
    OutputEvent,
    Progress,
    Status,
    StepFailed,
    Windlass,
    WindlassError,
    current_job,
)
from windlass_queue._client import handle as handle_module
from windlass_queue._client import output_sender

UNAVAILABLE = 503, {"code": "unavailable", "detail": "injected"}


def summary(events):
    names = {OutputEvent: "value", EndEvent: "state"}
    return [getattr(it, names[type(it)]) if type(it) in names else type(it) for it in events]


@pytest.fixture
def proxied(proxy):
    return Windlass(proxy.url, timeout=DEADLINE)


def test_events_arrive_in_order_and_continue_at_an_offset(runner):
    app = Windlass()

    @app.job(live_log=True, group="acme", retention="1h")
    def report(pages: int) -> list[str]:
        job = current_job()
        job.emit({"day": date(2030, 1, 2)})
        job.log("loading")
        job.progress(50, "half", data={"page": 1})
        job.step("write", job.emit, "字\n")
        job.emit(None)
        return list(job.headers)

    handle = report.enqueue(2)
    runner.run_all(app)
    day, line, progress, text, nothing, end = events = list(handle.follow(None))
    assert (day.value, day.step, text.value, text.step) == ({"day": "2030-01-02"}, None, "字\n", "write")
    assert (line.text.split()[1:], progress.data, end.state) == (["INFO", "loading"], {"page": 1}, "succeeded")
    assert handle.output() == [day.value, text.value, None]
    assert summary(it for it in handle.follow(str(text.offset)) if it.offset >= nothing.offset) == [None, "succeeded"]
    assert text not in handle.follow(text.offset)
    for event, message in zip(events, handle.sse(), strict=True):
        id, data, *rest = message.split("\n")
        assert (id, json.loads(data[6:])["offset"], rest) == (f"id: {event.offset}", event.offset, ["", ""])
    assert (status := handle.status()) == Status("succeeded", 1, None, "")
    assert (status.last_progress, status.payload) == (Progress(50, "half", {"page": 1}), {"pages": 2})
    assert (status.group, [it.outcome for it in status.attempts]) == ("acme", ["succeeded"])
    assert handle.result() == ["windlass-group"]
    with pytest.raises(ValueError, match="offset must be"):
        handle.sse("-1")
    with pytest.raises(WindlassError) as unknown:
        next(report.handle(uuid.uuid4()).follow())
    assert unknown.value.code == "not_found"
    assert '"deleted"' in "".join(report.handle(uuid.uuid4()).sse())


def test_invalid_value_is_a_gap_and_does_not_fail_the_job(runner, caplog):
    app = Windlass()

    @app.job(kind=uuid.uuid4().hex, retention="1h")
    def wrong() -> None:
        current_job().progress(10, None, data="x" * 1024)
        for number, value in enumerate([object(), math.nan, "x" * 65536]):
            current_job().emit(number)
            current_job().emit(value)

    handle = wrong.enqueue()
    runner.run_all(app)
    assert summary(handle.follow())[1:] == [*(it for n in range(3) for it in (n, DroppedEvent)), "succeeded"]
    assert handle.status().last_progress == Progress(10, "", None)
    assert (caplog.text.count("emit is dropped"), caplog.text.count("progress is left out")) == (1, 1)


def test_step_that_has_timed_out_emits_nothing(windlass_fake):
    app, turns = Windlass(), threading.Barrier(2, timeout=DEADLINE)

    def slow() -> None:
        turns.wait()
        current_job().emit("late")
        turns.wait()

    @app.job
    def impatient() -> None:
        with contextlib.suppress(StepFailed):
            current_job().try_step("slow", slow, timeout="1ms")
        turns.wait()
        turns.wait()
        current_job().emit("gave up")

    handle = impatient.enqueue()
    windlass_fake.run_all(app)
    assert handle.output() == ["gave up"]


def test_output_is_stored_once_before_the_step_and_the_report(proxied, proxy):
    faults = [None, UNAVAILABLE, UNAVAILABLE, None, (404, b"no backend"), CUT]
    proxy.fault = lambda path, _: faults.pop() if path == "/output" and faults else None

    @proxied.job(max_attempts=1)
    def write() -> None:
        current_job().step("first", current_job().emit, 1)
        current_job().emit(2)
        raise OSError

    with running_worker(proxied):
        assert summary(write.enqueue().follow()) == [1, 2, "dead"]
    names = [name for path, _ in proxy.requests if (name := path.split("/")[-1]) in ("output", "first", "reports")]
    assert names.index("first") >= 3


def test_full_buffer_drops_values_and_keeps_the_last_progress(proxied, proxy, monkeypatch, caplog):
    monkeypatch.setattr(output_sender, "BUFFER_BYTES_MAX", 10_000)
    has_emitted = threading.Event()
    proxy.fault = lambda path, _: UNAVAILABLE if path == "/output" and not has_emitted.is_set() else None

    @proxied.job(retention="1h")
    def flood() -> None:
        for number in range(1001):
            current_job().emit(number)
            current_job().progress(number / 10)
        has_emitted.set()

    with running_worker(proxied):
        assert DroppedEvent in summary((handle := flood.enqueue()).follow())
    assert 0 < len(handle.output()) < 100
    assert "has a gap" in caplog.text
    assert handle.status().last_progress.percent == 100


def test_output_larger_than_a_request_and_a_page_is_complete(windlass_server):
    app = Windlass()
    handle = app.job(kind="count")(lambda: any(map(current_job().emit, range(12_000)))).enqueue()
    windlass_server.run_all(app)
    assert handle.output() == list(range(12_000))


def test_refused_output_is_dropped_and_the_job_succeeds(proxied, proxy, caplog):
    proxy.fault = lambda path, _: (413, b"too large") if path == "/output" else None

    @proxied.job
    def work() -> None:
        current_job().emit("lost")
        current_job().progress(30, "busy", data=1)

    with running_worker(proxied):
        work.enqueue().result(DEADLINE)
    assert caplog.text.count("the output of jobs is dropped") == 1


def test_async_readers_share_polls_and_threads(proxied, proxy, jobs):
    @jobs.job
    async def echo(number: int) -> None:
        current_job().emit(number)

    def polled():
        return [body["jobs"] for body in proxy.bodies("/jobs/follow") if body["timeout_ms"]]

    async def read(handle):
        return summary([event async for event in remote.handle(handle.id).afollow()])

    async def main():
        threads = threading.active_count()
        readers = asyncio.gather(*map(read, handles))
        await asyncio.to_thread(until, lambda: len({it["id"] for poll in polled() for it in poll}) == 300)
        assert threading.active_count() < threads + 150  # The proxy has one for each connection.
        async with jobs.worker():
            return await asyncio.wait_for(readers, DEADLINE)

    remote, handles = proxied.job(kind="echo")(echo.function), jobs.enqueue_many(map(echo.job, range(300)))
    assert asyncio.run(main()) == [[number, "succeeded"] for number in range(300)]
    assert 1 < max(map(len, polled())) <= 256


def test_reader_outlasts_a_restart_and_sends_comments_meanwhile(start_server, tmp_path, monkeypatch):
    monkeypatch.setattr(handle_module, "KEEP_ALIVE", 0.05)
    server = start_server(store=("--data-dir", tmp_path / "data"))
    app = Windlass(server.url, timeout=DEADLINE)

    @app.job
    def ask() -> None:
        current_job().emit("question")
        current_job().emit(current_job().wait_for("answer"))

    with running_worker(app):
        handle = ask.enqueue()
        texts = Windlass(server.url, timeout=0.1).job(kind="ask")(ask.function).handle(handle.id).sse()
        events = (json.loads(it.partition("data: ")[2]) for it in texts if it[0] != ":")
        assert next(events)["value"] == "question"
        until(lambda: handle.status().state == "scheduled")
        server.kill()
        assert [next(texts) for _ in range(4)] == [": waiting\n\n"] * 4
        server.start()
        handle.signal("answer", 42)
        assert [it.get("value") or it["state"] for it in events] == [42, "succeeded"]


def test_reader_waits_for_the_job_of_a_transaction(jobs, monkeypatch):
    monkeypatch.setattr(handle_module, "_ARRIVAL_WAIT", -1)
    work, id = jobs.job(kind="work")(lambda: None), str(uuid.uuid4())
    handle = work.handle(id)
    handle._deferred = True

    async def main():
        first = asyncio.ensure_future(anext(handle.afollow()))
        assert not (await asyncio.wait([first], timeout=0.2))[0]
        work.using(id=id).enqueue().cancel()
        return await asyncio.wait_for(first, DEADLINE)

    assert asyncio.run(main()).state == "cancelled"


def test_malformed_id_ends_like_an_unknown_job(server):
    work = Windlass(server.url, timeout=DEADLINE).job(kind="work")(lambda: None)
    assert '"deleted"' in "".join(work.handle("undefined").sse())


@pytest.mark.parametrize(
    ("value", "stored"), [({"day": date(2030, 1, 2)}, {"day": "2030-01-02"}), ("ok \ud83d", "ok \ufffd")]
)
def test_result_and_output_are_converted_despite_strict_values(windlass_fake, caplog, value, stored):
    app = Windlass()
    handle = app.job(kind=uuid.uuid4().hex)(lambda: current_job().emit(value) or value).enqueue()
    windlass_fake.run_all(app)
    assert (handle.result(), handle.output(), caplog.text.count("result was converted")) == (stored, [stored], 1)
